"""Loads that reveal needless commits, log writes and repeated work."""

import random
import time
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from signal import SIGCONT, SIGSTOP
from statistics import median

from testbed.processes import RunError, wait_for
from testbed.resp import Connection

from ..grpc import Channel, field
from ..host import proc_field, process_cpu_us
from ..report import Figures
from ..resp import checked, command, hand_over_us
from ..run import Run
from ..systems.base import System
from ..systems.etcd import post
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp
from ..usage import per_operation
from .shapes import SCRIPT

ROWS = ("pipeline", "readonly", "uncommitted", "suspended", "pages")
SUSPENDED = 2000
OBJECTS = 30_000
PAGE = 500


def transaction(*commands: bytes) -> list[bytes]:
    return [command("MULTI"), *commands, command("EXEC")]


def limit(n: int) -> list[bytes]:
    return transaction(command("INCR", f"rate:{n}"), command("EXPIRE", f"rate:{n}", 600))


MIXES: dict[str, Callable[[int], list[bytes]]] = {
    "transactions alone": limit,
    "a GET after each": lambda n: [*limit(n), command("GET", f"session:{n}")],
    "a SET after each": lambda n: [*limit(n), command("SET", f"session:{n}", "seen")],
    "a transaction with DEL after each": lambda n: [
        *limit(n),
        *transaction(command("DEL", f"session:{n}")),
    ],
    "a script in each": lambda n: transaction(command("EVAL", SCRIPT, 1, f"rate:{n}")),
}


def overhead(run: Run) -> None:
    """Syncs, disk writes and CPU time that a request should not need. All but the scripts behind
    uncommitted writes use one node. Redis has `appendfsync always`. The
    [method](../docs/internals/benchmarking.md#extra-commits-and-repeated-work) describes the loads.
    """
    single = partial(RaftkvResp, size=1)
    for counts in run.select({"pipeline": pipelines, "readonly": reading_scripts}).values():
        with run.all_started([*run.builds(single), *run.redis()]) as systems:
            counts(run, systems)
    caption = "The leader's CPU time for the same requests, with and without the condition."
    table = run.table("slowdown", "with_us", "without_us", caption=caption, ratios=False)

    def measure(row: str, systems: Sequence[System], load: Callable[[System], Figures]) -> None:
        for system in run.turns(systems):
            with run.started(system):
                costs = load(system)
            costs["slowdown"] = costs["with_us"] / costs["without_us"]
            table.add(row, system.name, costs)

    if run.wants("uncommitted"):
        # The leader must not step down while its followers are stopped.
        patient = run.builds(partial(RaftkvResp, flags=["--election-ms=2000"]))
        measure("20 scripts behind 1,000 uncommitted writes", patient, uncommitted)
    if run.wants("suspended"):
        row = f"a job beside {SUSPENDED:,} suspended clients"
        measure(row, [*run.builds(single), *run.redis()], suspended)
    if run.wants("pages"):
        row = f"a paged list after {OBJECTS // 2:,} updates"
        measure(row, run.builds(partial(Raftkv, size=1)), pages)


def pipelines(run: Run, systems: Sequence[System]) -> None:
    caption = "Per pipeline of 100 transactions on one connection."
    table = run.table("syncs", "leader_cpu_us", caption=caption, ratios=False)
    for row, make in MIXES.items():
        commands = [it for n in range(100) for it in make(n)]
        for system in run.turns(systems):
            table.add(row, system.name, repeat(run, system, commands, 1))


def reading_scripts(run: Run, systems: Sequence[System]) -> None:
    caption = "Per call of a script that only reads a value of 20 KB."
    table = run.table("written_bytes", "syncs", "leader_cpu_us", caption=caption, ratios=False)
    script = "return redis.call('GET', KEYS[1])"
    setup = [command("SET", "report", random.randbytes(20_000)), command("SCRIPT", "LOAD", script)]
    for system in systems:
        with closing(Connection(system.leader_port())) as client:
            checked(client, setup)
    for verb in ("EVAL_RO", "EVAL"):
        for system in run.turns(systems):
            figures = repeat(run, system, [command(verb, script, 1, "report")], 100)
            table.add(verb, system.name, figures)


def repeat(run: Run, system: System, commands: Sequence[bytes], times: int) -> Figures:
    with (
        closing(Connection(system.leader_port())) as client,
        per_operation(run, system, times) as figures,
    ):
        for _ in range(times):
            checked(client, commands)
    return figures


def uncommitted(system: System) -> Figures:
    leader = system.nodes[system.leader()]
    port, term = system.leader_port(), system.term()

    def cost(requests: Sequence[tuple[Connection, list[bytes]]]) -> float:
        before = process_cpu_us(leader.pid)
        with ExitStack() as stopped:
            for follower in set(system.nodes.values()) - {leader}:
                follower.send_signal(SIGSTOP)
                stopped.callback(follower.send_signal, SIGCONT)
            for client, commands in requests:
                send_and_await_log(client, commands, leader.pid)
        replies = [client.read() for client, commands in requests for _ in commands]
        if errors := [reply for reply in replies if not reply.startswith(b":")]:
            raise RunError(f"unexpected Redis reply: {errors[0]!r}")
        return process_cpu_us(leader.pid) - before

    def writes() -> list[bytes]:
        return [command("ZADD", "due", n, random.randbytes(16)) for n in range(1000)]

    with ExitStack() as stack:
        producer, *clients = (stack.enter_context(closing(Connection(port))) for _ in range(21))
        sha = checked(producer, [command("SCRIPT", "LOAD", SCRIPT)])[0].split()[1]
        scripts = [(it, [command("EVALSHA", sha, 1, f"rate:{n}")]) for n, it in enumerate(clients)]
        ahead, behind = [], []
        for _ in range(5):
            ahead.append(cost([*scripts, (producer, writes())]))
            behind.append(cost([(producer, writes()), *scripts]))
    if system.term() != term:
        raise RunError("the leader stepped down while its followers were stopped")
    return {"with_us": median(behind), "without_us": median(ahead)}


def send_and_await_log(client: Connection, commands: Sequence[bytes], pid: int) -> None:
    """Waits until the leader writes to disk, so that the next request cannot join this batch."""
    written = proc_field(f"{pid}/io", "write_bytes")
    client.socket.sendall(b"".join(commands))
    # A leader may hold a request back until earlier ones commit.
    for _ in range(60):
        time.sleep(0.001)
        if proc_field(f"{pid}/io", "write_bytes") != written:
            return


def suspended(system: System) -> Figures:
    port, pid = system.port(1), system.nodes[1].pid

    def cost() -> float:
        before = process_cpu_us(pid)
        times = [hand_over_us(producer, worker, 0.005) for _ in range(50)]
        return (process_cpu_us(pid) - before) / len(times)

    with ExitStack() as stack:
        producer, worker = (stack.enter_context(closing(Connection(port))) for _ in range(2))
        alone = cost()
        for n in range(SUSPENDED):
            client = stack.enter_context(closing(Connection(port)))
            client.socket.sendall(command("BRPOP", f"quiet:{n}", 0) + command("PING"))
        blocked = b"blocked_clients:%d" % SUSPENDED
        wait_for("blocked clients", lambda: blocked in checked(producer, [b"INFO clients\r\n"])[0])
        return {"with_us": cost(), "without_us": alone}


def pages(system: System) -> Figures:
    keys = [b"/registry/pods/default/web-%06d" % n for n in range(OBJECTS)]
    original, pid = b"a" * 200, system.nodes[1].pid

    def write(keys: Sequence[bytes], value: bytes) -> int:
        text = b64encode(value).decode()
        puts = [{"request_put": {"key": b64encode(key).decode(), "value": text}} for key in keys]
        for start in range(0, len(puts), 125):
            reply = post(system.address(1), "kv/txn", success=puts[start : start + 125])
        return int(reply["header"]["revision"])

    def cost(revision: int) -> float:
        # The fields of a RangeRequest are key, range_end, limit and revision.
        rest = field(2, b"/registry/pods0") + field(3, PAGE) + field(4, revision)
        with closing(Channel(system.port(1))) as channel:
            before = process_cpu_us(pid)
            for first in keys[::PAGE]:
                if channel.call(b"Range", field(1, first) + rest).count(original) != PAGE:
                    raise RunError(f"the page from {first!r} lacks values of revision {revision}")
            return process_cpu_us(pid) - before

    revision = write(keys, original)
    quiet = cost(revision)
    write(random.Random(0).sample(keys, OBJECTS // 2), b"b" * 200)
    return {"with_us": cost(revision), "without_us": quiet}
