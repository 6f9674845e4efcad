"""Costs that grow with the store: memory, restart, verification, snapshots and scans."""

import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from subprocess import DEVNULL

from testbed.processes import RunError, finish, spawn

from .. import host
from ..load import Load
from ..report import Table
from ..resp import pipeline
from ..run import TAIL, Run
from ..systems.base import System
from ..systems.etcd import RaftkvGrpc
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp

NO_SNAPSHOTS = "--snapshot-log-bytes=-1"


def memory(run: Run) -> None:
    """Resident memory after writing every key once and after a restart, which is timed from
    SIGKILL of all nodes to the first write. Three nodes restart on the CPUs that Redis has alone.

    The page cache is warm. Memory is the nodes' mean `VmRSS` once all have caught up and been idle
    for 2 s, so no kill interrupts a snapshot.
    """
    keys = run.options.keys
    if run.wants("restart"):
        restarts_against_redis(run)
        for etcd in run.etcd():
            caption = "Against etcd: etcd-load writes the same value to all keys, in order."
            restarts(run, caption, [keys], RaftkvGrpc(), etcd)
    caption = "raftkv alone. CPU is that of all three nodes, in percent of one core."
    table = run.table("memory_mib", "cpu_percent", caption=caption)
    for _ in range(run.options.rounds):
        leased_and_idle(run, table)


def leased_and_idle(run: Run, table: Table) -> None:
    keys = run.options.keys
    if run.wants("leased") and run.has("leases_and_watches"):
        with run.started(Raftkv()) as cluster:
            cluster.fill_leased(keys)
            table.add(f"{keys:,} leased keys", cluster.name, {"memory_mib": cluster.memory_mib()})
    if run.wants("idle"):
        with run.started(Raftkv()) as idle:
            time.sleep(1)
            before = host.counters(idle.pids(), idle.data)["cpu_us"]
            time.sleep(run.options.seconds)
            used = host.counters(idle.pids(), idle.data)["cpu_us"] - before
            percent = used / run.options.seconds / 1e4
            table.add("idle", idle.name, {"memory_mib": idle.memory_mib(), "cpu_percent": percent})


def restarts_against_redis(run: Run) -> None:
    caption = "Against Redis: a Redis client writes random values in random order."
    counts = sorted({run.options.keys, *[10**7] * run.options.huge})
    restarts(run, caption, counts, RaftkvResp(), *run.redis())


def restarts(run: Run, caption: str, counts: Sequence[int], *systems: System) -> None:
    """In each round, fills, kills and restarts one system at a time."""
    sizes = run.table("memory_mib", caption=caption)
    times = run.table("restart_ms")

    def record_size(state: str, system: System, keys: int) -> None:
        # A write needs only a majority; the remaining node may not hold all keys yet.
        system.settle()
        system.await_idle()
        sizes.add(f"{keys:,} keys, {state}", system.name, {"memory_mib": system.memory_mib()})

    for keys, system in product(counts, run.turns(systems)):
        with run.started(system, keys):
            record_size("loaded", system, keys)
            times.add(f"{keys:,} keys", system.name, {"restart_ms": system.restart_ms()})
            record_size("restarted", system, keys)


def interference(run: Run, cluster: Raftkv, load: Load, name: str, lines: Sequence[str]) -> None:
    """Alternates `load` with and without background clients, each repeating one of `lines`."""
    table = run.table("throughput", *TAIL, "elections", subject="condition")
    # Many background clients would take the nodes' CPUs. With `nice`, a node still waits for the
    # end of a client's time slice; only a process of the idle class is preempted at once.
    client = ["chrt", "--idle", 0] if len(lines) > cluster.size else []
    client += cluster.kvcli()
    for busy in run.turns([True, False]):
        term = int(cluster.status(1, "term"))
        with ExitStack() as stack:
            for line in lines if busy else []:
                stack.enter_context(host.repeating(line, client))
            figures = cluster.load(load, run.options.seconds)
        figures["elections"] = int(cluster.status(1, "term")) - term
        table.add(f"{load.label}, {load.keys:,} keys", name if busy else "alone", figures)
        if busy:
            # Work that the nodes have begun must not spill into the next measurement.
            for line in set(lines):
                with spawn(cluster.kvcli(*line.split()), DEVNULL) as child:
                    finish(child)


def verify(run: Run) -> None:
    """Replica verification, with snapshots off: the duration of `kvcli verify` on an idle cluster,
    the CPU time of each node's verify thread, and puts while verifications run back to back.

    Verification computes SHA-256, so it depends on whether the CPU has instructions for that.
    """
    table, keys = run.table("duration_ms", "cpu_ms"), run.options.keys
    with run.started(Raftkv(NO_SNAPSHOTS), keys) as cluster:
        tasks = [task for pid in cluster.pids() for task in Path(f"/proc/{pid}/task").iterdir()]
        threads = [task for task in tasks if (task / "comm").read_text() == "verify\n"]
        if not threads:
            raise RunError(f"{cluster.version()} has no replica verification")
        for _ in range(run.options.rounds):
            before = sum(map(host.cpu_us, threads))
            duration = host.elapsed_ms(partial(cluster.ask, "verify"))
            cpu_ms = (sum(map(host.cpu_us, threads)) - before) / cluster.size / 1000
            table.add(f"{keys:,} keys", cluster.name, {"duration_ms": duration, "cpu_ms": cpu_ms})
        interference(run, cluster, Load(keys=keys), "verifying", ["verify"])


def scans(run: Run) -> None:
    """Puts at a fixed rate while many clients repeat `kvcli scan --all`. Those run in the idle
    scheduling class, as if they had machines of their own.
    """
    keys, count = run.options.keys, run.options.scans
    load = Load(clients=4, keys=keys, rate=run.options.rate or 500)
    with run.started(Raftkv(), keys) as cluster:
        interference(run, cluster, load, f"{count} scans", ["scan --all"] * count)


def snapshots(run: Run) -> None:
    """Snapshot time and size compared with Redis's RDB file; puts at a fixed rate while all nodes
    take snapshots back to back, and while a follower catches up from behind the leader's log.
    """
    load = Load(keys=min(run.options.keys, 100_000), rate=run.options.rate or 5000)
    if run.wants("keys"):
        snapshot_sizes(run)
    if run.wants("steady"):
        with run.started(Raftkv(NO_SNAPSHOTS), load.keys) as cluster:
            lines = [f"snapshot {node}" for node in cluster.nodes]
            interference(run, cluster, load, "snapshotting", lines)
    if run.wants("behind"):
        with run.started(Raftkv(f"--snapshot-log-bytes={4 << 20}"), load.keys) as cluster:
            node = cluster.follower()
            cluster.kill(node)
            # The log is kept back to the older of two snapshots.
            for _ in range(2):
                cluster.fill(100_000)
                cluster.ask("snapshot", cluster.leader())
            figures = cluster.disturb(load, run.options.seconds, partial(cluster.catch_up, node))
            figures["snapshots"] = cluster.snapshots_received(node)
            table = run.table("duration_ms", "snapshots", "throughput", *TAIL)
            table.add("follower catches up", cluster.name, figures)


def snapshot_sizes(run: Run) -> None:
    table = run.table("snapshot_ms", "snapshot_kib")

    def record(keys: int, system: System, duration_ms: float, size: int) -> None:
        figures = {"snapshot_ms": duration_ms, "snapshot_kib": size / 1024}
        table.add(f"{keys:,} keys", system.name, figures)

    for keys in run.options.key_counts():
        with run.started(RaftkvResp(), keys) as cluster:
            duration = host.elapsed_ms(partial(cluster.ask, "snapshot", 1))
            record(keys, cluster, duration, int(cluster.status(1, "snapshot_bytes")))
        for redis in run.redis("--appendonly", "no"):
            with run.started(redis, keys):
                duration = host.elapsed_ms(partial(pipeline, redis.port(1), [b"SAVE\r\n"]))
                record(keys, redis, duration, (redis.data / "dump.rdb").stat().st_size)
