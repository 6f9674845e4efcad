"""A small write's latency beside the expensive requests of other Redis clients."""

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from statistics import median, quantiles
from subprocess import DEVNULL

from testbed.processes import HOST, RunError, spawn, wait_for
from testbed.resp import Connection

from ..load import PATIENCE_SECONDS
from ..report import Figures
from ..resp import BATCH, OK, ClosedLoop, exchange
from ..run import Run
from ..systems.redis import RaftkvResp
from .shapes import session

ROWS = ("scan", "large", "expiry")
MEMBERS = 200_000
PAUSE_SECONDS = 0.002


def write_for(port: int, seconds: float) -> Figures:
    end = time.monotonic() + seconds
    return write_until(port, lambda: time.monotonic() >= end)


def write_until(port: int, is_done: Callable[[], bool]) -> Figures:
    """Sends one SET at a time, with a pause in between."""
    times: list[float] = []
    with closing(Connection(port, PATIENCE_SECONDS)) as connection:
        while not times or not is_done():
            began = time.monotonic()
            if (replies := connection.exchange([b"SET probe x\r\n"])) != [OK]:
                raise RunError(f"a write failed: {replies!r}")
            times.append((time.monotonic() - began) * 1e6)
            time.sleep(PAUSE_SECONDS)
    p99 = quantiles(times, n=100, method="inclusive")[-1] if len(times) > 1 else times[0]
    return {"p50_us": median(times), "p99_us": p99, "max_us": max(times)}


def send_all(port: int, commands: Sequence[bytes]) -> None:
    with ClosedLoop(2, BATCH).connected(port) as send:
        send(commands)


@contextmanager
def repeating(port: int, clients: int, command: str) -> Iterator[None]:
    options = ["-h", HOST, "-p", port, "-c", clients, "-n", 10**9]
    with spawn(["redis-benchmark", *options, *command.split()], DEVNULL) as child:
        yield
        if child.poll() is not None:
            raise RunError(f"redis-benchmark has stopped sending {command}")


def write_during_expiry(port: int, keys: int) -> Figures:
    """Gives this many new keys one deadline, and writes from then until all are deleted."""

    def size() -> int:
        return int(exchange(port, [b"DBSIZE\r\n"])[0][1:])

    remaining, began = size(), time.time()
    names = [session(key).encode() for key in range(keys)]
    send_all(port, [b"SET %b %b\r\n" % (name, b"v" * 100) for name in names])
    deadline = time.time() + 2 * (time.time() - began) + 1
    send_all(port, [b"PEXPIREAT %b %d\r\n" % (name, deadline * 1000) for name in names])
    if (early := deadline - time.time()) < 0:
        raise RunError("keys expired before all had their deadline; is the machine idle?")
    time.sleep(early)
    with ThreadPoolExecutor(1) as pool:
        deleted = pool.submit(wait_for, "the keys to expire", lambda: size() <= remaining, 600)
        figures = write_until(port, deleted.done)
        deleted.result()
    return figures | {"duration_ms": (time.time() - deadline) * 1000}


def neighbours(run: Run) -> None:
    """One client's SET, with 2 ms between its requests, while other clients repeat a `SCAN` of
    1,000 keys or an intersection of two sorted sets, and while many keys expire at the same moment.
    Those have 44 bytes and values of 100 bytes, and the duration is that of their deletion.
    """
    if not run.has("redis-benchmark"):
        return
    keys, clients, seconds = run.options.keys, run.options.scans, run.options.seconds
    scans = {
        "scan": (f"{clients} clients scan", "SCAN 0 COUNT 1000"),
        "large": (f"{clients} clients intersect {MEMBERS:,}", "ZINTERCARD 2 large large"),
    }
    columns = ("p50_us", "p99_us", "max_us", "duration_ms")
    table = run.table(*columns, subject="condition", control="alone")
    with run.all_started(run.builds(RaftkvResp), keys) as clusters:
        for cluster in clusters if run.wants("large") else ():
            members = [b"ZADD large %d %d\r\n" % (it, it) for it in range(MEMBERS)]
            send_all(cluster.leader_port(), members)
        for cluster in run.turns(clusters):
            port = cluster.leader_port()
            build = "" if cluster is clusters[0] else f", {cluster.name}"
            for label, command in run.select(scans).values():
                table.add(label + build, "alone", write_for(port, seconds))
                with repeating(port, clients, command):
                    table.add(label + build, "busy", write_for(port, seconds))
                # The reads of the closed connections end first.
                time.sleep(3)
            if run.wants("expiry"):
                label = f"{keys:,} keys expire{build}"
                table.add(label, "alone", write_for(port, seconds))
                table.add(label, "busy", write_during_expiry(port, keys))
