"""A small request's latency beside the expensive requests of other Redis clients and users."""

import re
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from statistics import median, quantiles
from subprocess import DEVNULL

from testbed.processes import HOST, RunError, finish, spawn, wait_for
from testbed.resp import Connection

from ..load import PATIENCE_SECONDS
from ..report import Figures
from ..resp import BATCH, ClosedLoop, checked, exchange
from ..run import Run
from ..systems.redis import RaftkvResp
from .shapes import session

ROWS = ("scan", "large", "expiry", "flood", "values")
MEMBERS = 200_000
PAUSE_SECONDS = 0.002
SET, GET = b"SET probe x\r\n", b"GET probe\r\n"
PASSWORD = "only-for-this-benchmark"
FLOODS = {
    "flood": ("5,000 pipelined SETs", 50, "-P 100 -d 100 -r 100000"),
    "values": ("values of 4 MiB", 4, f"-d {4 << 20} -r 4"),
}
# A user counts as active for two seconds after its last request.
IDLE_SECONDS = 2.5


def login(user: str) -> list[bytes]:
    return [f"AUTH {user} {PASSWORD}\r\n".encode()] if user else []


def probe_for(port: int, seconds: float, request: bytes = SET, user: str = "") -> Figures:
    end = time.monotonic() + seconds
    return probe_until(port, lambda: time.monotonic() >= end, request, user)


def probe_until(
    port: int, is_done: Callable[[], bool], request: bytes = SET, user: str = ""
) -> Figures:
    """Sends one request at a time, with a pause in between."""
    times: list[float] = []
    with closing(Connection(port, PATIENCE_SECONDS)) as connection:
        checked(connection, login(user))
        while not times or not is_done():
            began = time.monotonic()
            checked(connection, [request])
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
        figures = probe_until(port, deleted.done)
        deleted.result()
    return figures | {"duration_ms": (time.time() - deadline) * 1000}


def add_users(cluster: RaftkvResp) -> None:
    variables = {"RAFTKV_NEW_PASSWORD": PASSWORD, "RAFTKV_PASSWORD": PASSWORD}
    for words in (
        ("user", "add", "admin", "--admin"),
        *(("--user", "admin", "user", "add", name, "--write", "") for name in ("probe", "flood")),
    ):
        with spawn(cluster.kvcli(*words), variables=variables) as child:
            finish(child)


def sets_so_far(port: int) -> int:
    """Asks as the flood's user, because another one would slow the flood down."""
    info = exchange(port, [*login("flood"), b"INFO commandstats\r\n"])[-1]
    return sum(map(int, re.findall(rb"cmdstat_set:calls=(\d+)", info)))


def between_users(run: Run) -> None:
    """The probe is a client of a follower, and the flood one of the leader."""
    seconds = run.options.seconds
    table = run.table("p50_us", "p99_us", "max_us", subject="condition", control="alone")
    rates = run.table("throughput", subject="condition", control="alone")
    with run.all_started(run.builds(RaftkvResp)) as clusters:
        ports = {it.name: (it.leader_port(), it.port(it.follower())) for it in clusters}
        for cluster in clusters:
            add_users(cluster)
        for cluster in run.turns(clusters):
            leader, follower = ports[cluster.name]
            build = "" if cluster is clusters[0] else f", {cluster.name}"
            for label, clients, shape in run.select(FLOODS).values():
                rows = {f"{it[:3].decode()} beside {label}{build}": it for it in (SET, GET)}
                for row, request in rows.items():
                    table.add(row, "alone", probe_for(follower, seconds, request, "probe"))
                with repeating(leader, clients, f"--user flood -a {PASSWORD} -t set {shape}"):
                    time.sleep(IDLE_SECONDS)
                    start = sets_so_far(leader)
                    time.sleep(seconds)
                    middle = sets_so_far(leader)
                    for row, request in rows.items():
                        table.add(row, "busy", probe_for(follower, seconds, request, "probe"))
                    beside = (sets_so_far(leader) - middle) / (len(rows) * seconds)
                rates.add(label + build, "alone", {"throughput": (middle - start) / seconds})
                rates.add(label + build, "beside", {"throughput": beside})


def within_one_user(run: Run) -> None:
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
                table.add(label + build, "alone", probe_for(port, seconds))
                with repeating(port, clients, command):
                    table.add(label + build, "busy", probe_for(port, seconds))
                # The reads of the closed connections end first.
                time.sleep(3)
            if run.wants("expiry"):
                label = f"{keys:,} keys expire{build}"
                table.add(label, "alone", probe_for(port, seconds))
                table.add(label, "busy", write_during_expiry(port, keys))


def neighbours(run: Run) -> None:
    """One client's SET, with 2 ms between its requests, while other clients repeat a `SCAN` of
    1,000 keys or an intersection of two sorted sets, and while many keys expire at the same moment.
    Those have 44 bytes and values of 100 bytes, and the duration is that of their deletion.
    Then a SET or a GET while another user floods the log, and the rate of that flood.
    """
    if not run.has("redis-benchmark"):
        return
    if any(run.wants(row) for row in ROWS if row not in FLOODS):
        within_one_user(run)
    if run.select(FLOODS):
        between_users(run)
