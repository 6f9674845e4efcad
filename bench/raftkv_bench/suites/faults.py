"""What clients see when nodes fail or the membership changes."""

import time
from collections.abc import Callable
from functools import partial
from signal import SIGKILL, SIGSTOP, SIGTERM

from ..load import KEYS, Load
from ..run import SPEED, TAIL, Run
from ..systems.base import Cluster
from ..systems.raftkv import Raftkv

CHANGES = ("calm", "replace", "wiped", "add", "remove", "leader")


def failover(run: Run) -> None:
    """The longest pause of one writing client when the leader fails. A killed process closes its
    sockets; a frozen one (SIGSTOP) stays silent, like a lost machine. 50/300 gives both systems
    that heartbeat interval and election timeout in ms. raftkv's client has its default attempt
    timeout; etcd's tries another node after 50 ms. An unrecovered pause outlasted the load.
    """
    table = run.table("gap_ms", "max_gap_ms", "failures", "unrecovered")

    def record(row: str, cluster: Cluster, fault: Callable[[], object], seconds: float = 2) -> None:
        figures = cluster.disturb(Load(clients=1, failover=True), seconds, fault)
        gap = figures["client_gap_ms"]
        figures |= {"gap_ms": gap, "max_gap_ms": gap, "unrecovered": gap > seconds * 980}
        table.add(row, cluster.name, figures)

    def signal_leaders(row: str, cluster: Cluster, signal: int, seconds: float = 2) -> None:
        with run.started(cluster):
            for _ in range(run.options.kills):
                leader = cluster.leader()
                record(row, cluster, partial(cluster.nodes[leader].send_signal, signal), seconds)
                cluster.kill(leader)
                cluster.catch_up(leader)

    for row, signal in run.select({"kill": SIGKILL, "freeze": SIGSTOP}).items():
        signal_leaders(f"{row}, defaults", Raftkv(), signal)
        for etcd in run.etcd():
            signal_leaders(f"{row}, defaults", etcd, signal, seconds=4)
        signal_leaders(f"{row}, 50/300", Raftkv("--heartbeat-ms=50", "--election-ms=300"), signal)
        for etcd in run.etcd("--heartbeat-interval=50", "--election-timeout=300"):
            signal_leaders(f"{row}, 50/300", etcd, signal)
    if run.wants("term"):
        signal_leaders("SIGTERM", Raftkv(), SIGTERM)
        with run.started(Raftkv()) as cluster:
            for _ in range(run.options.kills):
                record("leadership transfer", cluster, partial(cluster.ask, "transfer"))
                record("undisturbed", cluster, lambda: None)


def degraded(run: Run) -> None:
    """Puts of 64 clients while one follower is dead, frozen, or takes 20 ms longer per sync."""
    table = run.table(*SPEED)
    with run.started(Raftkv(), KEYS, run_in=True) as cluster:
        run.measure(table, "healthy", Load(), cluster)
        node = cluster.follower()
        cluster.kill(node)
        run.measure(table, "dead", Load(), cluster)
        # Relaunching also moves the node to the end of the clients' server list.
        cluster.catch_up(node)
        cluster.nodes[node].send_signal(SIGSTOP)
        run.measure(table, "frozen", Load(), cluster)
        cluster.kill(node)
        if run.has("strace"):
            # With -D the node remains our child, and strace exits with it.
            strace = ["strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null"]
            delay = ["-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_exit=20000"]
            cluster.catch_up(node, [*strace, *delay, *cluster.server_command(node)])
            run.measure(table, "slow disk", Load(), cluster)


def members(run: Run) -> None:
    """Membership changes under puts at a fixed rate: none (calm), replacing a dead follower, a
    follower that returns wiped, adding and removing a fourth node, and removing the leader. The
    duration ends when the new node votes or the removal commits. etcd's nodes join as learners.
    The load lasts twice `--seconds`, and misses the end of a change that takes longer.
    """
    options, table = run.options, run.table("duration_ms", "throughput", *TAIL)
    load = Load(keys=options.keys, rate=options.rate or 5000)
    for change in filter(run.wants, CHANGES):
        clusters: list[Cluster] = [Raftkv(), *(run.etcd() if change != "wiped" else [])]
        for cluster in run.turns(clusters):
            with run.started(cluster, options.keys):
                action = prepare(change, cluster)
                time.sleep(cluster.settle_seconds)
                figures = cluster.disturb(load, 2 * options.seconds, action)
                if change == "calm":
                    del figures["duration_ms"]
                table.add(change, cluster.name, figures)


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
