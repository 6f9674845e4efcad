"""Redis collections: speed, growth with size, and memory."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import islice

from testbed.processes import RunError, call
from testbed.resp import Connection

from ..builds import tool
from ..host import repeating, say
from ..load import KEYS
from ..report import Figures, Table, parse_redis_csv
from ..run import Run
from ..systems.base import System
from ..systems.redis import RaftkvResp

ROWS = ("default", "commands", "growth", "memory")
VALUE = "v" * 128
# redis-benchmark replaces __rand_int__ by twelve digits.
COMMANDS = {
    "INCR": "INCR counter:__rand_int__",
    "LPUSH": f"LPUSH list {VALUE}",
    "LPOP": "LPOP list",
    "HSET": f"HSET hash field:__rand_int__ {VALUE}",
    "SADD": "SADD set member:__rand_int__",
    "ZADD": "ZADD zset __rand_int__ member:__rand_int__",
}
# What fills a key with one element, and a write that leaves its size as it is.
TYPES = {
    "list": ("RPUSH {key} element:{n:012}", "LSET {key} {middle} element:__rand_int__"),
    "hash": ("HSET {key} field:{n:012} {n}", "HSET {key} field:__rand_int__ __rand_int__"),
    "set": ("SADD {key} member:{n:012}", "SADD {key} member:__rand_int__"),
    "zset": ("ZADD {key} {n} member:{n:012}", "ZINCRBY {key} 1000 member:__rand_int__"),
    "stream": ("XADD {key} * field {n:012}", "XADD {key} MAXLEN {size} * field __rand_int__"),
}
SMALL = 10
COLUMNS = ("throughput", "p50_us", "p99_us", "cpu_us")


def collections(run: Run) -> None:
    """Lists, hashes, sets, sorted sets and streams under `redis-benchmark`, on three nodes of
    raftkv and on one Redis with `appendfsync always`.
    """
    if not run.has("redis-benchmark"):
        return
    if run.wants("default"):
        default_run(run)
    if run.wants("commands"):
        commands(run)
    if run.wants("growth"):
        growth(run)
    if run.wants("memory"):
        memory(run)


def leader_port(system: System) -> int:
    return system.port(system.leader())


def benchmark(system: System, words: Sequence[str], requests: int, keys: int = KEYS) -> Figures:
    before = system.counters()
    options = ["--csv", "-p", leader_port(system), "-c", 64, "-n", requests, "-r", keys]
    figures = parse_redis_csv(call(tool("redis-benchmark"), *options, *words))
    return figures | {"cpu_us": (system.counters()["cpu_us"] - before["cpu_us"]) / requests}


def default_run(run: Run) -> None:
    table = run.table("throughput", "p50_us", "p99_us", caption="The tool's default run.")
    for system in (RaftkvResp(), *run.redis()):
        with run.started(system):
            text = call(tool("redis-benchmark"), "--csv", "-p", leader_port(system))
        header, *lines = (line for line in text.splitlines() if line.startswith('"'))
        for line in lines:
            table.add(line.split('"')[1], system.name, parse_redis_csv(f"{header}\n{line}"))


def commands(run: Run) -> None:
    table = run.table(*COLUMNS, caption="Writes from 64 connections.")
    with ExitStack() as stack:
        systems = [RaftkvResp(), *run.redis()]
        for system in systems:
            stack.enter_context(run.started(system, KEYS, run_in=True))
        # In a fixed order, so that each LPOP finds an element.
        for name, line in COMMANDS.items():
            for system in run.turns(systems):
                figures = benchmark(system, line.split(), 20_000 * run.options.seconds)
                table.add(name, system.name, figures)


def send(system: System, lines: Iterable[str]) -> None:
    """Sends inline commands, 1,000 at a time. Each must have a number or an id as its reply."""
    rest: Iterator[str] = iter(lines)
    with closing(Connection(leader_port(system))) as connection:
        while batch := list(islice(rest, 1000)):
            for reply in connection.exchange([f"{line}\r\n".encode() for line in batch]):
                if not reply.startswith((b"$", b":")):
                    raise RunError(f"unexpected Redis reply: {reply!r}")


def growth(run: Run) -> None:
    caption = "raftkv by collection size, also while all nodes take snapshots back to back."
    table = run.table(*COLUMNS, caption=caption, subject="size")
    sizes = (1000, run.options.keys)
    with run.started(RaftkvResp(), KEYS, run_in=True) as cluster:
        for kind, (fill, _) in TYPES.items():
            for size in sizes:
                send(cluster, (fill.format(key=f"{kind}{size}", n=n) for n in range(size)))
        cluster.await_idle()
        compare_sizes(run, table, cluster, "")
        with ExitStack() as stack:
            for node in cluster.nodes:
                stack.enter_context(repeating(f"snapshot {node}", cluster.kvcli()))
            compare_sizes(run, table, cluster, ", snapshotting")


def compare_sizes(run: Run, table: Table, cluster: System, state: str) -> None:
    for kind, (_, write) in TYPES.items():
        say(f"  {kind}{state}")
        for size in run.turns((1000, run.options.keys)):
            words = write.format(key=f"{kind}{size}", middle=size // 2, size=size).split()
            figures = benchmark(cluster, words, 10_000 * run.options.seconds, size)
            table.add(words[0] + state, f"{size:,} elements", figures)


def memory(run: Run) -> None:
    table, count = run.table("memory_mib", caption="Growth of resident memory."), run.options.keys
    for size in (SMALL, count):
        row = f"{count // size:,} of each type, with {size:,} elements"
        for system in (RaftkvResp(), *run.redis()):
            with run.started(system):
                empty = system.memory_mib()
                for kind, (fill, _) in TYPES.items():
                    send(system, (fill.format(key=f"{kind}{n // size}", n=n) for n in range(count)))
                for state in ("loaded", "restarted"):
                    if state == "restarted":
                        system.restart_ms()
                    system.settle()
                    system.await_idle()
                    used = system.memory_mib() - empty
                    table.add(f"{row}, {state}", system.name, {"memory_mib": used})
