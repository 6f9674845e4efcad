"""What clients see when a follower fails or the membership changes."""

import time
from collections.abc import Callable
from functools import partial
from signal import SIGSTOP

from ..load import KEYS, Load
from ..run import SPEED, TAIL, Run
from ..systems.base import Cluster
from ..systems.etcd import RaftkvGrpc
from ..systems.raftkv import Raftkv

CHANGES = {
    "calm": "no change",
    "replace": "replace a dead follower",
    "wiped": "a follower returns without its data",
    "add": "add a fourth node",
    "remove": "remove a fourth node",
    "leader": "remove the leader",
}


def degraded(run: Run) -> None:
    """Native puts while one follower is dead, frozen, or takes 20 ms longer per sync."""
    table, load = run.table(*SPEED, subject="follower", control="healthy"), Load()

    def measure(state: str) -> None:
        for _ in range(run.options.rounds):
            table.add(load.label, state, cluster.measure(load, run.options.seconds))

    with run.started(Raftkv(), KEYS, run_in=True) as cluster:
        measure("healthy")
        node = cluster.follower()
        cluster.kill(node)
        measure("dead")
        # Relaunching also moves the node to the end of the clients' server list.
        cluster.catch_up(node)
        cluster.nodes[node].send_signal(SIGSTOP)
        measure("frozen")
        cluster.kill(node)
        if run.has("strace"):
            # With -D the node remains our child, and strace exits with it.
            strace = ["strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null"]
            delay = ["-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_exit=20000"]
            cluster.catch_up(node, [*strace, *delay, *cluster.server_command(node)])
            measure("slow disk")


def members(run: Run) -> None:
    """Membership changes while etcd-load sends puts at a fixed rate. The duration ends when the
    new node votes or the removal commits. etcd's nodes join as learners.
    The load lasts twice `--seconds`, and misses the end of a change that takes longer.
    """
    if not run.has("etcd-load"):
        return
    options, table = run.options, run.table("duration_ms", "throughput", *TAIL)
    load = Load(keys=options.keys, rate=options.rate or 5000)
    for change in filter(run.wants, CHANGES):
        clusters: list[Cluster] = [RaftkvGrpc(), *(run.etcd() if change != "wiped" else [])]
        for cluster in run.turns(clusters):
            with run.started(cluster, options.keys):
                action = prepare(change, cluster)
                time.sleep(cluster.settle_seconds)
                figures = cluster.disturb(load, 2 * options.seconds, action)
                if change == "calm":
                    del figures["duration_ms"]
                table.add(CHANGES[change], cluster.name, figures)


def prepare(change: str, cluster: Cluster) -> Callable[[], None]:
    """Sets up a membership change, and returns the part to be timed."""
    if change == "calm":
        return lambda: None
    if change == "add":
        return partial(cluster.add, 4)
    if change == "remove":
        cluster.add(4)
        return partial(cluster.remove, 4)
    if change == "leader":
        return partial(cluster.remove, cluster.leader())
    node = cluster.follower()
    cluster.kill(node)
    if change == "wiped" and isinstance(cluster, Raftkv):
        return partial(cluster.rejoin, node)
    return partial(cluster.replace, node)
