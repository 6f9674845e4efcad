"""How long clients wait when the leader fails, and whether short timeouts keep a leader."""

import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from signal import SIGKILL, SIGSTOP, SIGTERM

from .. import writers
from ..load import Load
from ..report import Figures, Table
from ..run import Run
from ..systems.base import FAULT_DELAY_SECONDS, Cluster
from ..systems.etcd import RaftkvGrpc
from ..systems.raftkv import Raftkv
from .capacity import OVERLOAD_KEYS, attempt

ROWS = ("kill", "freeze", "term", "stable")
FAULTS = {"freeze": ("frozen leader", SIGSTOP), "kill": ("killed leader", SIGKILL)}
SHORT = ("--heartbeat-ms=20", "--election-ms=100")
# The flags of raftkv and of etcd, each with the seconds that clients get to recover.
TIMEOUTS = {
    "default timeouts": (((), 1.5), ((), 4.0)),
    "short timeouts": ((SHORT, 1.0), (("--heartbeat-interval=20", "--election-timeout=100"), 1.0)),
}
AT_FOLLOWERS = {"Redis": writers.redis, "HTTP": writers.http, "etcd JSON": writers.etcd_gateway}
HEAVY = (Load(clients=256), Load(clients=64, keys=OVERLOAD_KEYS, value_bytes=1 << 20))
PAUSE = ("gap_ms", "max_gap_ms", "failures", "unrecovered")
Fault = Callable[[], object]


def failover(run: Run) -> None:
    """The longest pause of a client that writes serially while the leader of three nodes fails. A
    killed process closes its sockets; a frozen one (SIGSTOP) stays silent, like a lost machine.
    Short timeouts, for one data centre, are a heartbeat of 20 ms and an election timeout of 100 ms.

    All of raftkv's clients see the same failures, and rest 2 ms between writes. The native client
    is `kvcli`. Redis, HTTP and JSON gateway clients connect to each follower, and the slower one
    counts. The comparison with etcd uses etcd-load, which starts at the leader. The election's time
    comes from the winner's log. Each failure is a round: nine, unless `--kills` is given.
    """
    protocols = run.table(
        *(*PAUSE[:2], "slow_rounds", "after_election_ms", *PAUSE[2:]),
        caption="raftkv by protocol. All but the native client stay connected to a follower. The "
        "election ends before the new leader's first commit, so the delay after that is shorter.",
        subject="client",
        ratios=False,
    )
    versus = run.table(
        *PAUSE,
        caption="Against etcd, with a gRPC client that tries the next node after 50 ms. Each such "
        "attempt counts as a failure.",
    )
    for fault, signal in run.select(FAULTS).values():
        for timeouts, ((flags, seconds), (etcd_flags, etcd_seconds)) in TIMEOUTS.items():
            row, ours = f"{fault}, {timeouts}", RaftkvGrpc(*flags)
            observe = partial(watch, seconds)
            if run.has("etcd-load"):
                observe = partial(one_client, versus, row, ours, seconds)
            fail_leaders(run, ours, signal, partial(all_protocols, protocols, row, ours, observe))
            for etcd in run.etcd(*etcd_flags):
                fail_leaders(
                    run, etcd, signal, partial(one_client, versus, row, etcd, etcd_seconds)
                )
    if run.wants("term"):
        handovers(run)
    if run.wants("stable"):
        caption = "Needless elections: native clients saturate healthy nodes with short timeouts."
        table = run.table("elections", "retries", "failures", "crashes", caption=caption)
        with run.started(Raftkv(*SHORT)) as cluster:
            for load in run.turns(HEAVY):
                row = f"{load.label}, {load.value_bytes:,}-byte values"
                table.add(row, "", attempt(cluster, load, run.options.seconds))


def handovers(run: Run) -> None:
    table, cluster = run.table(*PAUSE, caption="Planned changes, with a native client."), Raftkv()
    fail_leaders(run, cluster, SIGTERM, partial(one_client, table, "SIGTERM", cluster, 0.5))
    with run.started(cluster):
        for _ in range(run.options.kills):
            one_client(table, "leadership transfer", cluster, 0.5, partial(cluster.ask, "transfer"))
            one_client(table, "undisturbed", cluster, 0.5, lambda: None)


def fail_leaders(run: Run, cluster: Cluster, signal: int, observe: Callable[[Fault], None]) -> None:
    with run.started(cluster):
        for _ in range(run.options.kills):
            fail_leader(cluster, signal, observe)


def fail_leader(cluster: Cluster, signal: int, observe: Callable[[Fault], None]) -> None:
    leader = cluster.leader()
    observe(partial(cluster.nodes[leader].send_signal, signal))
    cluster.kill(leader)
    cluster.catch_up(leader)


def watch(seconds: float, fault: Fault) -> None:
    time.sleep(FAULT_DELAY_SECONDS)
    fault()
    time.sleep(seconds)


def one_client(table: Table, row: str, cluster: Cluster, seconds: float, fault: Fault) -> None:
    figures = cluster.disturb(Load(clients=1, failover=True), seconds, fault)
    gap = figures["client_gap_ms"]
    figures |= {"gap_ms": gap, "max_gap_ms": gap, "unrecovered": gap > seconds * 980}
    table.add(row, cluster.name, figures)


def all_protocols(
    table: Table, row: str, cluster: Raftkv, observe: Callable[[Fault], None], fault: Fault
) -> None:
    """Runs a writer of each protocol while `observe` injects the fault and waits."""
    # One follower becomes the leader, which favours its clients. So both get a writer.
    ports = [cluster.port(node) for node in cluster.nodes.keys() - {cluster.leader()}]
    clients = {"native": [writers.native(cluster.kvcli())]}
    clients |= {name: list(map(connect, ports)) for name, connect in AT_FOLLOWERS.items()}
    with ExitStack() as stack:
        timelines = {
            name: [stack.enter_context(writers.recording(stack.enter_context(c))) for c in each]
            for name, each in clients.items()
        }
        since = time.time()
        observe(fault)
        until = time.time()
    elected = min((t for t in cluster.election_times() if t > since), default=until)
    for name, each in timelines.items():
        gap, end = max(timeline.longest_pause(since, until) for timeline in each)
        figures: Figures = {"gap_ms": gap, "max_gap_ms": gap, "unrecovered": end == until}
        figures["slow_rounds"] = gap >= 100
        if end > elected:
            figures["after_election_ms"] = (end - elected) * 1000
        table.add(row, name, figures | {"failures": sum(timeline.failures for timeline in each)})
