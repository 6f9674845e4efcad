"""Features besides plain reads and writes, each beside the cheapest thing to compare it with."""

import os
import random
import re
import resource
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import count
from typing import NamedTuple

from testbed.processes import RunError, call
from testbed.resp import Connection

from ..builds import tool
from ..grpc import Channel, field
from ..host import elapsed_ms, process_cpu_us
from ..report import Figures, Table, parse_fields
from ..resp import checked, command
from ..run import Run
from ..systems.base import System
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp
from .overhead import repeat

# A store with this many keys has an export of one hash, and a range of all.
KEYS = 100_000
ELEMENTS = 1000
DAYS = [f"day:{n}" for n in range(30)]
FORMAT = "for i = 1, 1000 do string.format('%s:%d', 'key', i) end"
LOOP = "local sum = 0 for i = 1, 100000 do sum = sum + i % 7 end return sum"


class Request(NamedTuple):
    words: Sequence[object]
    # The commands in one pipeline, and the pipelines in one round.
    depth: int = 1
    times: int = 100


COMMANDS = {
    "unchanged": {
        "GET of a missing key": Request(["GET", "missing"], times=2000),
        "RPOP of an empty queue": Request(["RPOP", "missing"], times=2000),
        "SET NX of a held lock": Request(["SET", "lock", "other", "NX", "PX", 9000], times=2000),
    },
    "replies": {
        "XRANGE of 1,000": Request(["XRANGE", "stream", "-", "+"]),
        "ZRANGE WITHSCORES of 1,000": Request(["ZRANGE", "zset", 0, -1, "WITHSCORES"]),
        "HSCAN of 100": Request(["HSCAN", "hash", 0, "COUNT", 100], depth=32),
    },
    "hget": {"HGET among 100 fields": Request(["HGET", "hash", "field:0000050"], 32, 1000)},
    "sketches": {
        "PFCOUNT of 30 keys": Request(["PFCOUNT", *DAYS]),
        "PFMERGE of 30 keys": Request(["PFMERGE", "month", *DAYS]),
    },
    "bits": {
        "BITCOUNT of 1 MB": Request(["BITCOUNT", "bits"]),
        "BITPOS of 1 MB": Request(["BITPOS", "zeros", 1]),
    },
    "lua": {
        "1,000 calls of string.format": Request(["EVAL", FORMAT, 0]),
        "a loop of 100,000": Request(["EVAL", LOOP, 0], times=20),
    },
}
ROWS = (*COMMANDS, "awaited", "du", "export", "local", "range", "undo")


def features(run: Run) -> None:
    """The CPU time of one node for features that plain loads do not reach. Redis has
    `appendfsync always`. The [method](../docs/internals/benchmarking.md#single-features) describes
    the loads.
    """
    if rows := run.select(COMMANDS):
        commands(run, {label: it for requests in rows.values() for label, it in requests.items()})
    others = {
        "awaited": awaited,
        "du": du,
        "export": export,
        "local": local,
        "range": ranges,
        "undo": undo,
    }
    for measure in run.select(others).values():
        measure(run)


def single(run: Run) -> list[RaftkvResp]:
    # A snapshot or a verification that came by itself would count as the cost of a request.
    flags = ["--snapshot-log-bytes=-1", "--verify-interval=0"]
    return run.builds(partial(RaftkvResp, size=1, flags=flags))


def setup() -> Iterator[bytes]:
    yield command("SET", "lock", "holder")
    yield command("SET", "bits", random.randbytes(1_000_000))
    yield command("SETBIT", "zeros", 8_000_000 - 1, 1)
    for n in range(ELEMENTS):
        yield command("XADD", "stream", "*", "kind", "order", "user", n, "body", "x" * 60)
        yield command("ZADD", "zset", n / 7, f"member:{n:07}")
    for n in range(100):
        yield command("HSET", "hash", f"field:{n:07}", f"value {n}")
    for day in DAYS:
        yield command("PFADD", day, *(f"{day}:{n}" for n in range(30_000)))


def send(system: System, requests: Sequence[bytes]) -> None:
    with closing(Connection(system.leader_port())) as client:
        checked(client, requests)


def commands(run: Run, requests: dict[str, Request]) -> None:
    table = run.table("leader_cpu_us", "syncs", caption="Per Redis command, on one connection.")
    with run.all_started([*single(run), *run.redis()]) as systems:
        for system in systems:
            send(system, list(setup()))
        for row, (words, depth, times) in requests.items():
            for system in run.turns(systems):
                figures = repeat(run, system, [command(*words)] * depth, times)
                table.add(row, system.name, {name: it / depth for name, it in figures.items()})


def cost(system: System, action: Callable[[], object], times: int = 1) -> Figures:
    """Returns the elapsed time of an action, and the CPU time of the server and of programs."""

    def used_us() -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return sum(map(process_cpu_us, system.pids())) + (children[0] + children[1]) * 1e6

    before = used_us()
    duration_ms = sum(elapsed_ms(action) for _ in range(times))
    return {"total_cpu_us": (used_us() - before) / times, "duration_ms": duration_ms / times}


def costs(run: Run, caption: str) -> Table:
    return run.table("total_cpu_us", "duration_ms", caption=caption)


def awaited(run: Run) -> None:
    caption = f"An idle node with {run.options.keys:,} keys."
    table = run.table("elapsed_per_cpu", "duration_ms", caption=caption, ratios=False)
    names = count()
    with run.all_started(single(run), run.options.keys) as nodes:
        for verb in ("backup", "verify"):
            for node in run.turns(nodes):
                # Or else the last snapshot would do.
                send(node, [command("INCR", "changes")])
                words = [verb, *[node.data / f"{next(names)}.backup"] * (verb == "backup")]
                figures = cost(node, partial(node.ask, *words))
                figures["elapsed_per_cpu"] = figures["duration_ms"] * 1000 / figures["total_cpu_us"]
                table.add(f"kvcli {verb}", node.name, figures)


def du(run: Run) -> None:
    keys = run.options.keys
    table = costs(run, "`kvcli du`, beside `redis-cli --memkeys` on Redis.")
    peers = run.redis() if run.has("redis-cli") else []

    def measure(system: System) -> None:
        if isinstance(system, Raftkv):
            found = re.search(r" keys=(\d+)", system.ask("du"))
        else:
            report = call(tool("redis-cli"), "-p", system.port(1), "--memkeys")
            found = re.search(r"Sampled (\d+) keys", report)
        if not found or int(found[1]) < keys:
            raise RunError(f"{system.name} has not measured every key")

    with run.all_started([*single(run)[:1], *peers], keys) as systems:
        for system in run.turns(systems):
            table.add(f"{keys:,} keys", system.name, cost(system, partial(measure, system)))


def export(run: Run) -> None:
    table = costs(run, "`kvcli export --prefix` of one hash, beside `redis-cli DUMP`.")
    peers = run.redis() if run.has("redis-cli") else []
    for keys in (1000, KEYS):
        with run.all_started([*single(run), *peers], keys) as systems:
            for system in run.turns(systems):
                send(system, [command("HSET", "settings", "colour", os.urandom(8).hex())])
                if isinstance(system, Raftkv):
                    words = system.kvcli("export", "--prefix", "settings")
                else:
                    options = ["--no-raw", "-p", system.port(1)]
                    words = [tool("redis-cli"), *options, "DUMP", "settings"]
                figures = cost(system, partial(call, *words), 10)
                table.add(f"among {keys:,} keys", system.name, figures)


def range_cost(system: System, request: bytes, least_bytes: int, times: int) -> Figures:
    def read() -> None:
        if len(channel.call(b"Range", request)) < least_bytes:
            raise RunError(f"{system.name} has not returned the range")

    with closing(Channel(system.leader_port())) as channel:
        return cost(system, read, times)


def local(run: Run) -> None:
    table = costs(run, "A read of one key over gRPC, at a node with `--etcd-local-reads`.")
    key, serializable = field(1, b"setting"), field(7, 1)
    for node in run.builds(partial(Raftkv, "--etcd-local-reads", size=1)):
        with run.started(node):
            node.ask("put", "setting", "v" * 100)
            for kind, request in run.turns([("local", key + serializable), ("linearizable", key)]):
                table.add(node.name, kind, range_cost(node, request, 100, 2000))


def ranges(run: Run) -> None:
    table = costs(run, "etcd's `Range` over gRPC.")
    everything = field(1, b"\0") + field(2, b"\0")
    peers = run.etcd()
    for peer in peers:
        peer.size = 1
    with run.all_started([*single(run), *peers], KEYS) as systems:
        for system in run.turns(systems):
            table.add(f"{KEYS:,} keys", system.name, range_cost(system, everything, KEYS, 3))


def undo(run: Run) -> None:
    table = costs(run, "`kvcli undo` of a flush, which replays the log in the client.")
    for node in run.turns(single(run)[:1]):
        with run.started(node, KEYS):
            keys = node.ask("count")
            send(node, [command("FLUSHALL")])
            flush = parse_fields(node.ask("undo").splitlines()[-1])["id"]
            figures = cost(node, partial(node.ask, "undo", flush, "--yes"))
            if node.ask("count") != keys:
                raise RunError("kvcli undo has not restored every key")
            table.add(f"{KEYS:,} keys", node.name, figures)
