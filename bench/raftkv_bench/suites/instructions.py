"""Instructions per request, which show differences that are too small for timings."""

import re
import shutil
from functools import partial
from pathlib import Path

from testbed.processes import Command, RunError, call

from .. import builds, resp
from ..load import VALUE_BYTES
from ..report import Figures
from ..run import Run
from ..systems.raftkv import Raftkv
from .apps import bullmq_program

REQUESTS = 10_240
JOBS = 600
NATIVE_KEYS = 2000
REDIS_KEYS = 100_000
NATIVE = {"put": "Put", "append": "Append", "get": "Get"}
KEY, VALUE = "key:__rand_int__", "v" * VALUE_BYTES
# Each row's command, and how many of them a connection sends together.
REDIS: dict[str, tuple[Command, int]] = {
    "GETx32": (("GET", KEY), 32),
    "SETx32": (("SET", KEY, VALUE), 32),
    "GET": (("GET", KEY), 1),
    "SET": (("SET", KEY, VALUE), 1),
    "HSETx32": (("HSET", "hash", KEY, VALUE), 32),
    "ZADDx32": (("ZADD", "ranking", "__rand_int__", KEY), 32),
}
ROWS = {
    **NATIVE,
    **{
        row: f"{command[0]}, pipelines of {depth}" if depth > 1 else str(command[0])
        for row, (command, depth) in REDIS.items()
    },
    "bullmq": "BullMQ job",
}
# These run on timers, so their share of a request's instructions grows on a busy machine.
TIMERS = (
    "<raftkv::node::ticker::Ticker>::step::<raftkv::kv::replicated::Kv>",
    "raftkv::node::metrics::status::status::<raftkv::kv::replicated::Kv>",
)


class Counted(Raftkv):
    """Nodes under Callgrind."""

    def profile(self, node: int) -> Path:
        return self.data / f"callgrind.{node}"

    def server_command(self, node: int) -> Command:
        callgrind = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={self.profile(node)}"]
        callgrind += [f"--toggle-collect={name}" for name in TIMERS]
        # A toggle turns collection off at the start, unless this option follows it.
        callgrind += [
            "--collect-atstart=yes",
            "--instr-atstart=no",
            f"--vgdb-prefix={self.data}/vgdb",
        ]
        return [builds.c_program("without_auxv"), *callgrind, *super().server_command(node)]

    def control(self, command: str) -> None:
        for pid in self.pids():
            call("vgdb", f"--vgdb-prefix={self.data}/vgdb", f"--pid={pid}", command)

    def send(self, row: str, requests: int = REQUESTS) -> None:
        if row in REDIS:
            command, depth = REDIS[row]
            shape = ["-P", depth, "-c", 64, "-r", REDIS_KEYS, "-n", requests]
            server = ["-h", "127.0.0.1", "-p", self.leader_port()]
            call(builds.tool("redis-benchmark"), *server, *shape, *command)
        elif row == "bullmq":
            call(*bullmq_program(), self.leader_port(), JOBS)
        else:
            self.ask("bench", "-m", row, "-c", 64, "-w", 0, "-k", NATIVE_KEYS, "-n", requests)
        self.settle()

    def count(self, row: str) -> Figures:
        # Callgrind makes every request slow, and an entry in the slow log is not free.
        resp.exchange(self.leader_port(), [b"CONFIG SET slowlog-log-slower-than 60000000\r\n"])
        if row in REDIS:
            self.send("SETx32" if REDIS[row][0][0] in ("GET", "SET") else row, 2 * REDIS_KEYS)
        else:
            self.send("put" if row in NATIVE else row)
        self.control("instrumentation on")
        self.send(row)
        self.control("dump")
        dumps = {node: Path(f"{self.profile(node)}.1") for node in self.nodes}
        requests = JOBS if row == "bullmq" else REQUESTS
        counts = {node: total(dump.read_text()) / requests for node, dump in dumps.items()}
        kept = builds.TARGET / "profiles"
        kept.mkdir(parents=True, exist_ok=True)
        shutil.copy(dumps[self.leader()], kept / f"{self.name}.{row}")
        return {"instructions": sum(counts.values()), "leader_instructions": counts[self.leader()]}


def check_symbols(program: Path) -> None:
    """Callgrind ignores a toggle whose function it cannot find, and would count that timer."""
    symbols = call("nm", "--demangle", "--quiet", program)
    for name in TIMERS:
        if name not in symbols:
            raise RunError(
                f"{program} lacks the symbol {name}: build it with "
                "CARGO_PROFILE_RELEASE_STRIP=false, or delete it if it is a cached build"
            )


def total(dump: str) -> int:
    (count,) = re.findall(r"^totals: (\d+)$", dump, re.MULTILINE)
    return int(count)


def instructions(run: Run) -> None:
    """Instructions per request in three nodes, counted by Callgrind: 10,240 requests of 64 clients
    on a filled store, or 600 BullMQ jobs. Native requests use 2,000 keys, and Redis commands
    100,000 keys or members. The kernel's work, snapshots, ticks and status reports are not counted.
    Batches are larger than at full speed.
    """
    table = run.table("instructions", "leader_instructions")
    if not all(map(run.has, ("valgrind", "nm", "redis-benchmark"))):
        return
    # Callgrind slows a node enough to cause elections, and snapshots for a slow replay.
    flags = ("--election-ms=3000", "--snapshot-log-bytes=-1", "--memory-limit=2GiB")
    clusters = run.builds(partial(Counted, *flags))
    for cluster in clusters:
        check_symbols(cluster.binaries / "kvnode")
    for row, label in run.select(ROWS).items():
        if row == "bullmq" and not run.has("npm"):
            continue
        for cluster in run.turns(clusters):
            with run.started(cluster):
                table.add(label, cluster.name, cluster.count(row))
