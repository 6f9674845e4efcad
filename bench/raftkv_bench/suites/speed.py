"""Throughput and latency of healthy clusters."""

import os
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from testbed.processes import call, spawn, wait_for

from .. import builds
from ..host import pinned, say
from ..load import BASIC, COORDINATION, COSTED, GRPC, KEYS, NATIVE, REDIS, RESP, Load, counted
from ..report import parse_figures
from ..run import SPEED, TAIL, Run
from ..systems.etcd import RaftkvGrpc
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp, prepare_commands

KINDS = ("put", "get")
FLOORS = {
    "allocated_512": "sync of 512 bytes, allocated file",
    "growing_512": "sync of 512 bytes, growing file",
    "allocated_65536": "sync of 64 KiB, allocated file",
    "growing_65536": "sync of 64 KiB, growing file",
    "three_512": "sync of 512 bytes, three files at once",
    "trip": "round trip",
}


def throughput(run: Run) -> None:
    """`kvcli bench` against three nodes. One event loop drives all clients, except where each is a
    blocking thread. An append adds 128 bytes, so the values grow during its rounds.
    """
    run.contest(run.table(*SPEED), NATIVE, Raftkv())


def redis(run: Run) -> None:
    """`redis-benchmark` against the leader of three raftkv nodes, and against one Redis with
    `appendfsync always`.
    """
    against_redis(run, list(run.select(REDIS)))


def against_redis(run: Run, rows: Sequence[str]) -> None:
    if not run.has("redis-benchmark"):
        return
    keys = min(100_000, run.options.keys)
    columns = (name for name in SPEED if name != "cpu_us")
    speed = run.table(*columns, caption=f"Throughput and latency, with {keys:,} keys.")
    caption = "CPU time per request, in the same runs."
    cpu = run.table("leader_cpu_us", "cpu_us", "elections", caption=caption)
    with ExitStack() as stack:
        systems = [RaftkvResp(), *run.redis()]
        for system in systems:
            prepare_commands(stack.enter_context(run.started(system, keys, run_in=True)))
        for row in rows:
            load = replace(REDIS[row], keys=keys)
            say(f"  {load.redis_label}")
            for system in run.turns(systems):
                term, leader = system.term(), system.leader()
                figures = system.measure(load, run.options.seconds)
                figures["leader_cpu_us"] = figures[f"node{leader}_cpu_us"]
                figures["elections"] = system.term() - term
                for table in (speed, cpu) if row in COSTED else (speed,):
                    table.add(load.redis_label, system.name, figures)


def grpc(run: Run) -> None:
    """etcd-load over gRPC against three nodes of raftkv and three of etcd. It uses a minimal HTTP/2
    client or, where stated, tonic, which needs more of the shared CPUs. Clients connect to the
    leader, unless the row names other nodes. A transaction has four puts. Leased keys share 100
    leases. The 1,000 watchers are at all nodes; their notifications are counted, and latency runs
    from sending the put. Two puts in a row and the event of the second count as one request. A
    list reads all keys and values in one response.
    """
    if not run.has("etcd-load"):
        return
    speed = run.table(*SPEED, "generator_us")
    if run.select(GRPC):
        run.contest(speed, GRPC, RaftkvGrpc(), *run.etcd(), label=lambda load: load.grpc_label)
    if run.wants("list"):
        load = Load("list", 1, keys=min(100_000, run.options.keys))
        with ExitStack() as stack:
            systems = [RaftkvGrpc(), *run.etcd()]
            for system in systems:
                stack.enter_context(run.started(system, load.keys))
            run.measure(speed, f"list of {load.keys:,} keys (tonic)", load, *systems)
    if run.wants("memory"):
        sizes, keys = run.table("memory_mib"), run.options.keys
        for system in (RaftkvGrpc(), *run.etcd()):
            with run.started(system, keys):
                system.settle()
                system.await_idle()
                sizes.add(f"{keys:,} keys", system.name, {"memory_mib": system.memory_mib()})


def forwarding(run: Run) -> None:
    """`redis-benchmark` at a follower, spread over all three nodes, and at a cluster of one node,
    relative to the same load at the leader of three.
    """
    if run.has("redis-benchmark"):
        routes = [
            RaftkvResp(name="the leader"),
            RaftkvResp("follower", name="a follower"),
            RaftkvResp("all", name="all nodes"),
            RaftkvResp(size=1, name="a single node"),
        ]
        table = run.table(*SPEED, subject="clients at", control="the leader")
        run.contest(table, RESP, *routes, label=lambda load: load.redis_label)


def coordination(run: Run) -> None:
    """Transactions of four puts, lease renewals, and watchers of one key spread over all nodes.
    For watches, notifications are counted, and latency runs from the put's reply.
    """
    run.contest(run.table(*SPEED), COORDINATION, Raftkv())


def tls(run: Run) -> None:
    """TLS on client and peer connections, compared with plain TCP."""
    certs = run.data / "certs"
    call(builds.current() / "kvcli", "tls", "init", certs, "--hosts", "127.0.0.1")
    trust = [f"--tls-ca={certs}/ca.pem"]
    identity = [f"--tls-cert={certs}/127.0.0.1.pem", f"--tls-key={certs}/127.0.0.1-key.pem"]
    secure = Raftkv(*trust, *identity, name="TLS", client_flags=trust)
    run.contest(run.table(*SPEED, control="plain TCP"), BASIC, secure, Raftkv(name="plain TCP"))


def tuning(run: Run) -> None:
    """Builds with one optimisation disabled. Shared: three nodes and the load on two CPUs. Alone:
    one node and the load on a CPU each. The fresh case starts from an empty log.
    """
    variants = {"raftkv": builds.current()}
    variants |= {f"no {name}": builds.without(name) for name in run.select(builds.OPTIMISATIONS)}
    loads = {row: BASIC[row] for row in ("put1", "put64", "put256x8")}
    loads["put1, 64 KiB"] = Load(clients=1, keys=100, value_bytes=65536)
    table, seconds = run.table("throughput", *TAIL), run.options.seconds
    placements = [("shared", 3, slice(2), slice(2)), ("alone", 1, slice(1), slice(-1, None))]
    for place, size, node_cpus, load_cpus in placements:
        for name, binaries in run.turns(list(variants.items())):
            with ExitStack() as stack:
                with pinned(node_cpus):
                    cluster = stack.enter_context(run.started(Raftkv(size=size, binaries=binaries)))
                stack.enter_context(pinned(load_cpus))
                table.add(f"{place}, fresh put64", name, cluster.load(Load(), seconds))
                run.run_in(cluster)
                for row, load in loads.items():
                    table.add(f"{place}, {row}", name, cluster.load(load, seconds))


def scaling(run: Run) -> None:
    """One parameter at a time, starting from three nodes, 64 clients and 10,000 keys with 128-byte
    values. Loads that [native clients](#native-clients) lists are left out.
    """
    table, many = run.table(*SPEED), run.options.keys

    def sweep(loads: dict[str, Load], keys: int = KEYS, size: int = 3) -> None:
        loads = {row: x for row, x in loads.items() if size != 3 or x not in BASIC.values()}
        if not loads:
            return
        with run.started(Raftkv(size=size), keys, run_in=True) as cluster:
            for row, load in loads.items():
                run.measure(table, row, load, cluster)

    if run.wants("half"):
        with run.started(Raftkv(), KEYS, run_in=True) as cluster:
            peak = cluster.load(Load(), run.options.seconds)["throughput"]
            run.measure(table, "put at half the peak rate", Load(rate=int(peak / 2)), cluster)
    if run.wants("mixed"):
        mixes = [Load(m, keys=many, distribution="zipfian") for m in (*KINDS, "put=50,get=50")]
        sweep({f"{load.kind}, zipfian, {many:,} keys": load for load in mixes}, many)
    if run.wants("sizes"):
        for size in (16, 128, 1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20):
            keys = KEYS if size <= 16 << 10 else 100
            loads = [Load(kind, keys=keys, value_bytes=size) for kind in KINDS]
            sweep({f"{load.kind}, {size:,}-byte values": load for load in loads}, keys)
    if run.wants("clients"):
        sweep({Load(kind, 2**n).label: Load(kind, 2**n) for kind in KINDS for n in range(10)})
    if run.wants("nodes"):
        for size in (1, 3, 5, 7):
            loads = [BASIC[row] for row in ("put1", "put64", "get64")]
            sweep({f"{load.label}, {counted(size, 'node')}": load for load in loads}, size=size)
    if run.wants("keys"):
        for keys in run.options.key_counts():
            sweep({f"{kind}, {keys:,} keys": Load(kind, keys=keys) for kind in KINDS}, keys)


def machine(run: Run) -> None:
    """Lower bounds on latency: `fdatasync` of 512 bytes and of 64 KiB in an allocated file, in a
    growing file and in three files at once, and a loopback round trip within and between CPUs.
    """
    if not run.has("floor"):
        return
    floor, table = builds.tool("floor"), run.table("p50_us", "p99_us", "p999_us", "max_us")

    def record(output: str, suffix: str = "") -> None:
        for name, value in parse_figures(output).items():
            case, percentile, unit = name.rsplit("_", 2)
            table.add(FLOORS.get(case, case) + suffix, "", {f"{percentile}_{unit}": value})

    for mode, amount in run.turns([("sync", 512), ("sync", 65536), ("logs", run.options.seconds)]):
        record(call(floor, mode, run.data, amount))
    cpus = sorted(os.sched_getaffinity(0))
    for cpu, suffix in run.turns(list(zip(cpus, (", one CPU", ", two CPUs")))):
        port = next(run.ports)
        client = ["taskset", "-c", cpu, floor, "trip", f"127.0.0.1:{port}"]
        with spawn(["taskset", "-c", cpus[0], floor, "echo", port]):
            record(wait_for("the echo server", partial(call, *client)), suffix)
