"""CPU time and memory for data and requests as applications have them."""

import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from hashlib import sha1
from itertools import count
from typing import NamedTuple

from testbed.resp import Connection

from ..host import process_cpu_us, say
from ..load import PATIENCE_SECONDS
from ..resp import ClosedLoop, checked, command
from ..run import Run
from ..systems.base import System
from ..systems.redis import RaftkvResp

ROWS = ("requests", "entries")
SCRIPT = "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 9000) return n"
FIELDS = "sensor 1234 temperature 21 status ok"


def session(number: int) -> str:
    """Returns a key of 44 bytes. Consecutive numbers are far apart in the order of keys."""
    return "app:session:" + sha1(b"%d" % number).hexdigest()[:32]


class Requests(NamedTuple):
    # Returns the inline commands of a request for the key with this number.
    make: Callable[[int], Sequence[str]]
    loop: ClosedLoop = ClosedLoop()
    # For requests that change their data's shape: the commands that restore it before each round,
    # and the number of requests in a round.
    reset: Callable[[], Sequence[bytes]] = list
    total: int | None = None


def strings(prefix: str, keys: int, size: int) -> list[bytes]:
    return [command("SET", f"{prefix}:{key}", random.randbytes(size)) for key in range(keys)]


def visitors() -> list[bytes]:
    return [command("DEL", "visitors"), command("PFADD", "visitors", *range(20_000))]


def transaction(key: int) -> list[str]:
    return ["MULTI", f"INCR {session(key)}", f"EXPIRE {session(key)} 9000", "EXEC"]


REQUESTS = {
    "GET": Requests(lambda key: [f"GET {session(key)}"], ClosedLoop(lines=2)),
    "INCR": Requests(lambda key: [f"INCR {session(key)}"]),
    "SET with a TTL": Requests(lambda key: [f"SET {session(key)} 1 EX 9000"]),
    "APPEND to 3 KB": Requests(
        lambda key: [f"APPEND log:{key % 1000} {random.randbytes(16).hex()}"],
        reset=partial(strings, "log", 1000, 3000),
        total=8000,
    ),
    "SETBIT in 30 KB": Requests(
        lambda key: [f"SETBIT bits:{key % 200} {random.randrange(8 * 30_000)} 1"],
        reset=partial(strings, "bits", 200, 30_000),
        total=4000,
    ),
    "a transaction": Requests(transaction, ClosedLoop(64, depth=1, lines=6)),
    "the same as a script": Requests(
        lambda key: [f"EVALSHA {sha1(SCRIPT.encode()).hexdigest()} 1 {session(key)}"],
        ClosedLoop(64, depth=1),
    ),
    "transactions in one pipeline": Requests(transaction, ClosedLoop(1, depth=100, lines=6)),
    "PFADD": Requests(
        lambda _: [f"PFADD visitors {random.randrange(10**9)}"], reset=visitors, total=4000
    ),
    "PFCOUNT": Requests(lambda _: ["PFCOUNT visitors"]),
}
# The commands that add an entry, and the divisor of the number of entries.
ENTRIES: dict[str, tuple[Callable[[int], Sequence[str]], int]] = {
    "a counter": (lambda n: [f"SET key:{n * 7919 % 10**12:012} {n % 50_000}"], 1),
    "a counter with a long key and a TTL": (lambda n: [f"SET {session(n)} 1 EX 9000"], 1),
    "four appends of 1,100 bytes": (lambda n: [f"APPEND log:{n} {'a' * 1100}"] * 4, 50),
    "a stream entry": (lambda _: [f"XADD stream * {FIELDS}"], 1),
    "a set of 200 integers": (
        lambda n: [f"SADD set:{n} " + " ".join(str(10**7 + 991 * it) for it in range(200))],
        50,
    ),
}


def send(system: System, requests: Sequence[Sequence[str]], connections: int, depth: int) -> None:
    """Divides the requests among the connections. None may fail."""
    port = system.port(system.leader())

    def run(own: Sequence[Sequence[str]]) -> None:
        with closing(Connection(port, PATIENCE_SECONDS)) as connection:
            for start in range(0, len(own), depth):
                lines = [f"{it}\r\n".encode() for all_ in own[start : start + depth] for it in all_]
                checked(connection, lines)

    with ThreadPoolExecutor(connections) as pool:
        list(pool.map(run, (requests[first::connections] for first in range(connections))))


def shapes(run: Run) -> None:
    """The leader of three nodes against one Redis with `appendfsync always`, on keys of 44 bytes
    with a TTL. Unless stated, 16 connections send pipelines of 16. Single transactions and scripts
    come from 64 connections. Snapshots and rewrites of Redis's log run as by default.

    A load is a fixed number of requests, 3,000 times `--seconds`, instead of a duration. Those
    that change their data's shape start from new data in each round: 8,000 `APPEND`s of 32 bytes,
    4,000 `SETBIT`s, and 4,000 `PFADD`s to a count of 20,000.
    """
    if run.wants("requests"):
        cpu_time(run, max(1000, run.options.keys // 5))
    if run.wants("entries"):
        memory(run)


def cpu_time(run: Run, keys: int) -> None:
    table, fresh = run.table("serving_cpu_us", caption=f"With {keys:,} keys."), count(keys)

    def measure(name: str, load: Requests, number: Callable[[], int]) -> None:
        say(f"  {name}")
        for system in run.turns(systems):
            texts = (load.make(number()) for _ in range(load.total or 3000 * run.options.seconds))
            requests = [b"".join(command(*line.split()) for line in lines) for lines in texts]
            leader = system.leader()
            with closing(Connection(system.port(leader))) as connection:
                checked(connection, load.reset())
            with load.loop.connected(system.port(leader)) as drive:
                before = process_cpu_us(system.nodes[leader].pid)
                drive(requests)
                spent = process_cpu_us(system.nodes[leader].pid) - before
            table.add(name, system.name, {"serving_cpu_us": spent / len(requests)})

    with run.all_started([*run.builds(RaftkvResp), *run.redis()]) as systems:
        data = [[f"SET {session(key)} 1 EX 9000"] for key in range(keys)]
        for system in systems:
            send(system, [*data, [f'SCRIPT LOAD "{SCRIPT}"']], 2, 500)
        for name, load in REQUESTS.items():
            measure(name, load, lambda: random.randrange(keys))
        for system in systems:
            make_full_cache(system)
        new_key = Requests(lambda key: [f"SET {session(key)} 1 EX 9000"])
        measure("SET in a full cache", new_key, lambda: next(fresh))


def make_full_cache(system: System) -> None:
    with closing(Connection(system.port(system.leader()))) as connection:
        info = connection.exchange([b"INFO memory\r\n"])[0].decode()
    used = info.split("used_memory:")[1].split()[0]
    send(system, [[f"CONFIG SET maxmemory-policy allkeys-lru maxmemory {used}"]], 1, 1)


def memory(run: Run) -> None:
    caption = "Growth of resident memory, from the second half of the entries."
    table = run.table("entry_bytes", caption=caption)
    for name, (make, weight) in ENTRIES.items():
        half = max(1, run.options.keys // 2 // weight)
        for system in (*run.builds(partial(RaftkvResp, size=1)), *run.redis()):
            sizes = []
            with run.started(system):
                # The first half also fills the history and the buffers.
                for first in (0, half):
                    send(system, [make(n) for n in range(first, first + half)], 2, 500 // weight)
                    system.await_idle()
                    time.sleep(1)
                    sizes.append(system.memory_mib())
            table.add(name, system.name, {"entry_bytes": (sizes[1] - sizes[0]) * 2**20 / half})
