"""A small write's latency beside the expensive requests of other Redis clients."""

import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from statistics import median, quantiles
from subprocess import DEVNULL

from testbed.processes import HOST, RunError, spawn
from testbed.resp import Connection

from ..load import PATIENCE_SECONDS
from ..report import Figures
from ..resp import BATCH, OK, exchange
from ..run import Run
from ..systems.redis import RaftkvResp

ROWS = ("scan", "large", "expiry")
MEMBERS = 200_000
PAUSE_SECONDS = 0.002


def write_for(port: int, seconds: float) -> Figures:
    """Sends one SET at a time, with a pause in between."""
    times, end = [], time.monotonic() + seconds
    with closing(Connection(port, PATIENCE_SECONDS)) as connection:
        while (began := time.monotonic()) < end:
            if (replies := connection.exchange([b"SET probe x\r\n"])) != [OK]:
                raise RunError(f"a write failed: {replies!r}")
            times.append((time.monotonic() - began) * 1e6)
            time.sleep(PAUSE_SECONDS)
    p99 = quantiles(times, n=100, method="inclusive")[-1] if len(times) > 1 else times[0]
    return {"p50_us": median(times), "p99_us": p99, "max_us": max(times)}


def send_all(port: int, commands: Sequence[bytes]) -> None:
    for start in range(0, len(commands), BATCH):
        exchange(port, commands[start : start + BATCH])


@contextmanager
def repeating(port: int, clients: int, command: str) -> Iterator[None]:
    options = ["-h", HOST, "-p", port, "-c", clients, "-n", 10**9]
    with spawn(["redis-benchmark", *options, *command.split()], DEVNULL) as child:
        yield
        if child.poll() is not None:
            raise RunError(f"redis-benchmark has stopped sending {command}")


def expire_at_once(port: int, keys: int) -> float:
    """Waits until this many keys expire. Returns how long their deletion took in a trial."""
    took = 0.0
    for is_trial in (True, False):
        send_all(port, [b"SET expiring:%d v\r\n" % key for key in range(keys)])
        deadline = time.time() + 2 + keys / 50_000
        expire = b"PEXPIREAT expiring:%%d %d\r\n" % (deadline * 1000)
        remaining = int(exchange(port, [b"DBSIZE\r\n"])[0][1:]) - keys
        send_all(port, [expire % key for key in range(keys)])
        time.sleep(max(0, deadline - time.time()))
        while is_trial and int(exchange(port, [b"DBSIZE\r\n"])[0][1:]) > remaining:
            time.sleep(0.01)
            took = time.time() - deadline
    return took


def neighbours(run: Run) -> None:
    """One client's SET, with 2 ms between its requests, while other clients repeat a `SCAN` of
    1,000 keys or an intersection of two sorted sets, and while many keys expire at the same moment.
    """
    if not run.has("redis-benchmark"):
        return
    keys, clients, seconds = run.options.keys, run.options.scans, run.options.seconds
    table = run.table("p50_us", "p99_us", "max_us", subject="condition", control="alone")
    with run.started(RaftkvResp(), keys) as cluster:
        port = cluster.port(cluster.leader())
        send_all(port, [b"ZADD large %d %d\r\n" % (it, it) for it in range(MEMBERS)])
        reads = {
            "scan": (f"{clients} clients scan", "SCAN 0 COUNT 1000"),
            "large": (f"{clients} clients intersect {MEMBERS:,}", "ZINTERCARD 2 large large"),
        }
        for _ in range(run.options.rounds):
            for label, command in run.select(reads).values():
                for name, load in (
                    ("alone", nullcontext()),
                    ("busy", repeating(port, clients, command)),
                ):
                    with load:
                        table.add(label, name, write_for(port, seconds))
                # The reads of the closed connections end first.
                time.sleep(3)
            if run.wants("expiry"):
                label = f"{keys:,} keys expire"
                table.add(label, "alone", write_for(port, seconds))
                table.add(label, "busy", write_for(port, max(0.01, expire_at_once(port, keys))))
