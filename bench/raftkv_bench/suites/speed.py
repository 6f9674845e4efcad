"""Throughput and latency of healthy clusters."""

import os
from contextlib import ExitStack
from functools import partial

from .. import builds
from ..host import call, pinned, spawn, wait_for
from ..load import BASIC, COORDINATION, GRPC, KEYS, RESP, Load
from ..report import parse_figures
from ..run import SPEED, TAIL, Run
from ..systems.etcd import RaftkvGrpc
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp

KINDS = ("put", "get")


def throughput(run: Run) -> None:
    """Each system under its own protocol: three nodes of raftkv, three of etcd, and one Redis with
    `appendfsync always`. The number counts clients. In put256x8 they share 8 connections; in the
    threads cases each client is a blocking thread that puts.
    """
    run.contest(run.table(*SPEED), BASIC, Raftkv(), *run.etcd(), *run.redis())


def redis(run: Run) -> None:
    """Redis clients (`redis-benchmark`) against three nodes of raftkv, and against one Redis with
    `appendfsync always`. The number counts connections; p16 is a pipeline of 16 commands.
    """
    if run.has("redis-benchmark"):
        run.contest(run.table(*SPEED), RESP, RaftkvResp(), *run.redis())


def grpc(run: Run) -> None:
    """etcd clients (the same gRPC load generator) against three nodes of raftkv and three of etcd.
    The number counts clients or watchers. Puts, gets and transactions of four puts use a minimal
    HTTP/2 client. The other rows use tonic, which needs more of the shared CPUs. Watch latency runs
    from the put's reply to the notification. A list reads all keys and values in one response.
    Memory is resident memory per node, after writing every key once.
    """
    if not run.has("etcd-load"):
        return
    speed = run.table(*SPEED, "generator_us")
    if run.select(GRPC):
        run.contest(speed, GRPC, RaftkvGrpc(), *run.etcd())
    if run.wants("list"):
        load = Load("list", 1, keys=min(100_000, run.options.keys))
        with ExitStack() as stack:
            systems = [RaftkvGrpc(), *run.etcd()]
            for system in systems:
                stack.enter_context(run.started(system, load.keys))
            run.measure(speed, f"list of {load.keys:,} keys", load, *systems)
    if run.wants("memory"):
        sizes, keys = run.table("memory_mib"), run.options.keys
        for system in (RaftkvGrpc(), *run.etcd()):
            with run.started(system, keys):
                system.settle()
                system.await_idle()
                sizes.add(f"{keys:,} keys", system.name, {"memory_mib": system.memory_mib()})


def forwarding(run: Run) -> None:
    """Redis clients at the leader, at a follower, spread over all nodes, and at a one-node cluster,
    compared with native clients and with Redis.
    """
    if run.has("redis-benchmark"):
        routes = [RaftkvResp(), RaftkvResp("follower"), RaftkvResp("all"), RaftkvResp(size=1)]
        run.contest(run.table(*SPEED), RESP, *routes, Raftkv(name="raftkv, native"), *run.redis())


def coordination(run: Run) -> None:
    """Transactions of four puts, lease renewals, and watchers of one key spread over all nodes.
    Watch latency runs from the put's reply to the notification.
    """
    run.contest(run.table(*SPEED), COORDINATION, Raftkv(), *run.etcd())


def tls(run: Run) -> None:
    """TLS on client and peer connections, compared with plain TCP."""
    certs = run.data / "certs"
    call(builds.current() / "kvcli", "tls", "init", certs, "--hosts", "127.0.0.1")
    trust = [f"--tls-ca={certs}/ca.pem"]
    identity = [f"--tls-cert={certs}/127.0.0.1.pem", f"--tls-key={certs}/127.0.0.1-key.pem"]
    secure = Raftkv(*trust, *identity, name="TLS", client_flags=trust)
    run.contest(run.table(*SPEED), BASIC, secure, Raftkv(name="plain"))


def compare(run: Run) -> None:
    """Two builds in interleaved runs, each loaded by its own kvcli. If the range of the ratio
    includes 1, these rounds show no difference.
    """
    old = Raftkv(name="old", binaries=builds.version(run.options.old))
    new = Raftkv(name="new", binaries=builds.version(run.options.new) if run.options.new else None)
    for build in (old, new):
        build.name += f" ({build.version()})"
    run.contest(run.table(*SPEED, "generator_us"), BASIC, new, old)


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
    """One parameter at a time, starting from three nodes, 64 clients and 10,000 keys."""
    table, many = run.table(*SPEED), run.options.keys

    def sweep(loads: dict[str, Load], keys: int = KEYS, size: int = 3) -> None:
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
            sweep({f"{k}, {size:,} B": Load(k, keys=keys, value_bytes=size) for k in KINDS}, keys)
    if run.wants("clients"):
        sweep({f"{kind}{2**n}": Load(kind, 2**n) for kind in KINDS for n in range(10)})
    if run.wants("nodes"):
        for size in (1, 3, 5, 7):
            sweep({f"{r}, {size} nodes": BASIC[r] for r in ("put1", "put64", "get64")}, size=size)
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
            table.add(case + suffix, "", {f"{percentile}_{unit}": value})

    for mode, amount in run.turns([("sync", 512), ("sync", 65536), ("logs", run.options.seconds)]):
        record(call(floor, mode, run.data, amount))
    cpus = sorted(os.sched_getaffinity(0))
    for cpu, suffix in run.turns(list(zip(cpus, (", one CPU", ", two CPUs")))):
        port = next(run.ports)
        client = ["taskset", "-c", cpu, floor, "trip", f"127.0.0.1:{port}"]
        with spawn(["taskset", "-c", cpus[0], floor, "echo", port]):
            record(wait_for("the echo server", partial(call, *client)), suffix)
