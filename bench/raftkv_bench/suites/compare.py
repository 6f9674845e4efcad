"""Whether a change has slowed native requests, failover or restart."""

from functools import partial

from ..load import NATIVE
from ..run import SPEED, Run
from ..systems.raftkv import Raftkv
from .failover import FAULTS, PAUSE, fail_leader, one_client

ROWS = (*NATIVE, *FAULTS, "restart")
RECOVERY_SECONDS = 1.5


def compare(run: Run) -> None:
    """Two builds in alternating order, each loaded by its own kvcli. A few rounds cannot
    [tell a difference from noise](../docs/internals/benchmarking.md#comparing-two-builds). A
    restart is timed from SIGKILL of all nodes to the first write.
    """
    clusters = run.builds(Raftkv)
    if run.select(NATIVE):
        run.contest(run.table(*SPEED, "generator_us"), NATIVE, *clusters)
    pauses = run.table(*PAUSE)
    for row, signal in run.select(FAULTS).values():
        with run.all_started(clusters):
            for cluster in run.turns(clusters, run.options.kills):
                observe = partial(one_client, pauses, row, cluster, RECOVERY_SECONDS)
                fail_leader(cluster, signal, observe)
    if run.wants("restart"):
        times = run.table("restart_ms", "max_restart_ms")
        with run.all_started(clusters, run.options.keys):
            for cluster in clusters:
                cluster.await_idle()
            for cluster in run.turns(clusters):
                figures = dict.fromkeys(times.columns, cluster.restart_ms())
                times.add(f"{run.options.keys:,} keys", cluster.name, figures)
                cluster.settle()
