"""Whether a store at its automatic quota survives snapshots and restarts within its memory limit."""

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from threading import Event

from testbed.processes import Command, RunError, finish, spawn
from testbed.resp import Connection

from .. import cgroup, host, resp, writers
from ..host import say
from ..report import Figures, Table, parse_fields
from ..run import Run
from ..systems.raftkv import Raftkv
from ..writers import Timeline, recording

# The smallest node whose memory plan has room for everything.
SMALL_MIB = 512
VALUE_BYTES = 1024
# The sizes that replace each other in the cache. No two share a size class of the allocator.
CHANGING_SIZES = (400, 2500, 6000, 700, 15_000)
SLOW_READERS = 8
RETRY_SECONDS = 120
RETRYABLE = (b"-TRYAGAIN", b"-CLUSTERDOWN", b"-LOADING")


class Limited(Raftkv):
    """Each node runs in one of `groups`. Without groups, nodes are only told their limit."""

    def __init__(self, limit: int, groups: Sequence[Path]) -> None:
        super().__init__(*([] if groups else [f"--memory-limit={limit}"]))
        self.limit, self.groups = limit, groups

    def server_command(self, node: int) -> Command:
        command = super().server_command(node)
        return cgroup.inside(self.groups[node - 1], command) if self.groups else command

    def check(self) -> None:
        for node in self.exited():
            raise RunError(f"node {node} exited with {self.nodes[node].returncode}")


def quota(run: Run) -> None:
    """Three nodes with a memory limit are filled with random 1 KiB values until their automatic
    quota refuses more, and then go through the phases of the table. One client writes pipelines of
    1 MiB as fast as it can, and another single keys, whose longest pause is shown. With *everything
    at once*, the store is a full cache whose values change their size five times, snapshots run, a
    follower is down, and eight clients request large replies that they do not read.

    The filling client retries `-TRYAGAIN`, `-CLUSTERDOWN` and `-LOADING`. Any other error is a
    failure, except the final `-OOM`. Peak memory is the highest `VmHWM` of any node. The returning
    follower must install a snapshot, or its phase is marked as not completed.
    """
    for limit_mib in sorted({min(SMALL_MIB, run.options.limit_mib), run.options.limit_mib}):
        measure(run, limit_mib << 20)


def measure(run: Run, limit: int) -> None:
    with ExitStack() as stack:
        try:
            groups = stack.enter_context(cgroup.limited(Raftkv.size, limit))
            caption = "A cgroup without swap enforces each node's limit, page cache included."
        except OSError as error:
            say(f"  no cgroup: {error}")
            groups = []
            caption = "No cgroup could be made: the limit is `--memory-limit`, and is not enforced."
        sizes = run.table("quota_percent", "used_percent", "keys", caption=caption)
        times = ("duration_ms", "gap_ms", "pipeline_ms")
        phases = run.table("peak_percent", *times, "retries", "failures", "crashes", "snapshots")
        trial = Trial(stack.enter_context(run.started(Limited(limit, groups))))
        # A crash is a result, but leaves nothing for the later phases to measure.
        if trial.phase(phases, "fill to the quota", trial.fill):
            sizes.add(f"limit of {limit >> 20:,} MiB", "", trial.usage())
            for name, action in (
                ("kill a follower, start snapshots, overwrite every key", trial.overwrite),
                ("everything at once", trial.everything),
                ("restart the follower", trial.rejoin),
                ("kill and restart all nodes", trial.restart),
            ):
                if not trial.phase(phases, name, action):
                    break


@contextmanager
def peak_memory(cluster: Limited, figures: Figures) -> Iterator[None]:
    """Records the highest resident memory of any node. Polls, as the mark dies with its process."""
    done, peaks = Event(), [0]

    def sample() -> None:
        for child in list(cluster.nodes.values()):
            with suppress(OSError, ValueError):
                peaks.append(int(host.proc_field(f"{child.pid}/status", "VmHWM")) * 1024)

    def poll() -> None:
        while not done.wait(0.1):
            sample()

    for pid in cluster.pids():
        # Resets VmHWM.
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(poll)
        try:
            yield
        finally:
            done.set()
            sample()
            figures["peak_percent"] = 100 * max(peaks) / cluster.limit


class Trial:
    """The phases, and the one Redis client that writes in all of them."""

    def __init__(self, cluster: Limited) -> None:
        self.cluster, self.follower, self.keys = cluster, 0, 0
        self.port = cluster.port(cluster.leader())
        self.timeline, self.retries = Timeline(), 0

    def phase(self, table: Table, name: str, action: Callable[[], None]) -> bool:
        """Adds a row for `action`, and returns whether it completed."""
        say(f"  {name}")
        cluster, since, completed = self.cluster, time.time(), True
        self.timeline, self.retries = Timeline(), 0
        received = sum(map(cluster.snapshots_received, cluster.founders))
        figures: Figures = {}
        single = self.timeline
        try:
            with peak_memory(cluster, figures), ExitStack() as stack:
                # A restart of all nodes would close the connection.
                if action != self.restart:
                    write = stack.enter_context(writers.redis(self.port))
                    single = stack.enter_context(recording(write))
                action()
                figures["gap_ms"] = single.longest_pause(since, time.time())[0]
                cluster.check()
        except (RunError, OSError) as error:
            say(f"  not completed: {error}")
            name, completed = f"{name} (**not completed**)", False
        figures |= {
            "duration_ms": (time.time() - since) * 1000,
            "pipeline_ms": self.timeline.longest_pause(since, time.time())[0],
            "retries": self.retries,
            "failures": self.timeline.failures,
            "crashes": len(cluster.exited()),
            "snapshots": sum(map(cluster.snapshots_received, cluster.founders)) - received,
        }
        table.add(name, "", figures)
        return completed

    def write(self, keys: Sequence[int], may_be_full: bool = False, size: int = VALUE_BYTES) -> int:
        """Pipelines SETs, repeats those that the node asks for, and returns how many succeeded."""
        commands = [resp.random_set(key, size) for key in keys]
        deadline, written = time.monotonic() + RETRY_SECONDS, 0
        while time.monotonic() < deadline:
            self.cluster.check()
            replies = resp.exchange(self.port, commands)
            if succeeded := replies.count(resp.OK):
                self.timeline.successes.append(time.time())
            written += succeeded
            expected = (resp.OK, *RETRYABLE, *([b"-OOM"] if may_be_full else []))
            if errors := [reply for reply in replies if not reply.startswith(expected)]:
                say(f"  {len(errors)} writes failed: {errors[0]!r}")
                self.timeline.failures += len(errors)
            commands = [c for c, reply in zip(commands, replies) if reply.startswith(RETRYABLE)]
            if not commands:
                return written
            self.retries += len(commands)
            time.sleep(0.02)
        self.timeline.failures += len(commands)
        raise RunError(f"writes were refused for {RETRY_SECONDS} s")

    def write_until(self, what: str, reached: Callable[[], bool]) -> None:
        """Keeps writing slowly, so that a pause shows."""
        deadline = time.monotonic() + 600
        with ThreadPoolExecutor(1) as pool:
            while time.monotonic() < deadline:
                answer, next_poll = pool.submit(reached), time.monotonic() + 0.25
                while not answer.done() or time.monotonic() < next_poll:
                    self.write([0])
                    time.sleep(0.01)
                if answer.result():
                    return
        raise RunError(f"timed out waiting for {what}")

    def fill(self) -> None:
        while self.keys * VALUE_BYTES < self.cluster.limit:
            failures = self.timeline.failures
            written = self.write(range(self.keys, self.keys + resp.BATCH), may_be_full=True)
            if self.timeline.failures > failures:
                raise RunError("a write failed below the quota")
            self.keys += written
            if written < resp.BATCH:
                return self.await_followers()
        raise RunError("the store outgrew the limit without refusing a write")

    def usage(self) -> Figures:
        fields = parse_fields(self.cluster.ask("quota"))
        shares = {n: 100 * int(fields[n]) / self.cluster.limit for n in ("quota", "used")}
        return {"quota_percent": shares["quota"], "used_percent": shares["used"], "keys": self.keys}

    def overwrite(self) -> None:
        cluster = self.cluster
        self.follower = cluster.follower()
        self.port = cluster.port(cluster.leader())
        cluster.kill(self.follower)
        last = int(cluster.status(cluster.leader(), "last_index"))
        with self.snapshots(list(cluster.nodes)):
            for start in range(0, self.keys, resp.BATCH):
                # A prime stride visits each key once, and soon touches every leaf of the tree.
                batch = range(start, min(start + resp.BATCH, self.keys))
                self.write([n * 2_654_435_761 % self.keys for n in batch])
        # The log reaches back to the older of two snapshots, and must not reach the follower's.
        for _ in range(2):
            if int(cluster.status(leader := cluster.leader(), "first_index")) <= last + 1:
                with self.snapshots([leader]):
                    pass

    def everything(self) -> None:
        quota_bytes = int(parse_fields(self.cluster.ask("quota"))["quota"])
        resp.pipeline(self.port, [b"CONFIG SET maxmemory-policy allkeys-random\r\n"])
        for size in CHANGING_SIZES:
            batch = (1 << 20) // size
            with self.snapshots(list(self.cluster.nodes)), self.slow_readers():
                for _ in range(quota_bytes // 3 >> 20):
                    self.write(range(self.keys, self.keys + batch), size=size)
                    self.keys += batch

    @contextmanager
    def slow_readers(self) -> Iterator[None]:
        """One client lists all keys, which takes a copy of the store. The others fill buffers."""
        self.write([0], size=1 << 20)
        gets = b"GET key:%012d\r\n" % 0 * 64
        with ExitStack() as stack:
            for commands in [b"KEYS *\r\n", *[gets] * (SLOW_READERS - 1)]:
                stack.enter_context(closing(Connection(self.port))).socket.sendall(commands)
            yield

    @contextmanager
    def snapshots(self, nodes: Sequence[int]) -> Iterator[None]:
        """Starts a snapshot on each node, and waits for them after the block."""
        # A node whose snapshot is current would take none.
        self.write([0])
        with ExitStack() as stack:
            commands = [self.cluster.kvcli("snapshot", node) for node in nodes]
            children = [stack.enter_context(spawn(command)) for command in commands]
            yield
            self.write_until("snapshots", lambda: all(c.poll() is not None for c in children))
            for child in children:
                finish(child)

    def rejoin(self) -> None:
        before = self.cluster.snapshots_received(self.follower)
        self.cluster.launch(self.follower)
        self.await_followers()
        if self.cluster.snapshots_received(self.follower) == before:
            raise RunError("the follower caught up without a snapshot")

    def restart(self) -> None:
        self.cluster.restart_ms()
        self.timeline.successes.append(time.time())
        # The remaining node may still be loading.
        self.port = self.cluster.port(max(self.cluster.nodes, key=self.applied))
        self.await_followers()

    def applied(self, node: int) -> int:
        """Returns 0 for a node that does not answer, instead of waiting for it."""
        status = self.cluster.describe(node, "status", servers=self.cluster.address(node))
        return int(status.get("applied", 0))

    def await_followers(self) -> None:
        target = 0

        def caught_up() -> bool:
            nonlocal target
            applied = [self.applied(node) for node in self.cluster.nodes]
            target = target or max(applied)
            return min(applied) >= target > 0

        self.write_until("all nodes to catch up", caught_up)
