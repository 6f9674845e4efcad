"""How long the operations on a whole store take as the store grows."""

import random
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from testbed.processes import RunError, call, wait_for

from .. import host, resp, writers
from ..report import Figures, Table
from ..run import Run
from ..systems.redis import RaftkvResp
from .state import NO_SNAPSHOTS

MIB = 1 << 20
# What the quota counts for a key besides its value: a name of 16 bytes, and 96 bytes.
KEY_BYTES = 112
# More than a log segment, so that compaction removes the start of the log.
EARLY_MIB = 20
WRITER_REST_SECONDS = 0.01
STEP_LIMIT_SECONDS = 3600


def size(run: Run) -> None:
    """Three nodes hold random values of 64 bytes to 16 KiB, half of them below 1 KiB, under random
    keys. Each step runs beside one serial writer, whose longest pause is shown. Memory and disk
    are those of the node that the step names. See the
    [method](../docs/internals/benchmarking.md#large-stores).
    """
    check_room(run.data, max(run.options.store_mib))
    stores = run.table("keys", "used_mib", "limit_mib", "snapshot_mib")
    columns = ("duration_s", "gap_ms", "peak_mib", "disk_mib", "failures", "elections")
    steps = run.table(*columns, subject="step", ratios=False)
    for mib in run.turns(run.options.store_mib):
        limit = int(1.7 * mib) + 512
        with run.started(RaftkvResp(flags=[NO_SNAPSHOTS, f"--memory-limit={limit}MiB"])) as cluster:
            trial = Trial(cluster, mib, steps)
            stores.add(trial.case, "", trial.measure() | {"limit_mib": limit})


def check_room(data: Path, mib: int) -> None:
    """Fails before the load, because nodes that lack room compact early or refuse writes."""
    # Two logs, two snapshots, and the free space below which a node starts to compact.
    disk = ("free disk", shutil.disk_usage(data).free / MIB, 5.25 * mib + 512)
    memory = ("available memory", int(host.proc_field("meminfo", "MemAvailable")) / 1024, 4 * mib)
    for name, found, needed in (disk, memory):
        if found < needed:
            raise RunError(
                f"a store of {mib:,} MiB needs {needed:,.0f} MiB of {name}, but there are "
                f"{found:,.0f}; lower --store-mib"
            )


def batch(number: int) -> list[bytes]:
    """Returns SETs that add 1 MiB to the store. Different batches share no key."""
    draw = random.Random(number)
    commands: list[bytes] = []
    left = MIB
    while left > 0:
        key = b"%08x%05x%03x" % (draw.getrandbits(32), number, len(commands))
        value = draw.randbytes(min(left, int(2 ** draw.uniform(6, 14))))
        commands.append(resp.command(b"SET", key, value))
        left -= KEY_BYTES + len(value)
    return commands


class Trial:
    """Takes one cluster through the steps. Each step leaves the files that the next one needs."""

    def __init__(self, cluster: RaftkvResp, mib: int, table: Table) -> None:
        self.cluster = cluster
        self.mib = mib
        self.table = table
        self.case = f"{mib:,} MiB"

    def measure(self) -> Figures:
        cluster = self.cluster
        cluster.settle()
        lost = cluster.follower()
        directory = wait_for("the members", partial(cluster.directory_id, lost))
        cluster.kill(lost)
        shutil.rmtree(cluster.servers.data(lost))
        with self.step("fill the leader and one follower", cluster.leader()):
            keys = self.fill()

        leader = cluster.leader()
        (follower,) = cluster.nodes.keys() - {leader}
        with self.step("snapshot at the leader", leader):
            cluster.ask("snapshot", leader)
        metrics = cluster.metrics(leader)
        with self.step("replace a member", lost):
            self.catch_up(lost, metrics["applied_index"])
            cluster.await_vote(lost, directory)
        if cluster.metrics(lost)["snapshot_index"] < metrics["snapshot_index"]:
            raise RunError("the new member has received the log instead of the snapshot")
        self.restart("restart a follower from its log", follower)
        self.restart("restart the leader from its snapshot", leader)

        # The writer has a key too.
        for node in cluster.nodes:
            if resp.exchange(cluster.port(node), [b"DBSIZE\r\n"]) != [b":%d\r\n" % (keys + 1)]:
                raise RunError(f"node {node} does not report the {keys:,} keys that were written")
        return {
            "keys": keys,
            "used_mib": metrics["quota_used_bytes"] / MIB,
            "snapshot_mib": metrics["snapshot_bytes"] / MIB,
        }

    def fill(self) -> int:
        """Returns the number of keys."""
        port = self.cluster.leader_port()

        def write(number: int) -> int:
            commands = batch(number)
            wait_for("a batch of writes", partial(resp.pipeline, port, commands))
            return len(commands)

        batches = range(self.mib)
        with ThreadPoolExecutor(4) as pool:
            keys = sum(pool.map(write, batches[:EARLY_MIB]))
            # The log is kept back to the older of two snapshots. With only one, a new member
            # could get the whole log instead.
            for node in self.cluster.nodes:
                self.cluster.ask("snapshot", node)
            return keys + sum(pool.map(write, batches[EARLY_MIB:]))

    def restart(self, name: str, node: int) -> None:
        applied = self.cluster.applied(self.cluster.leader())
        with self.step(name, node):
            self.cluster.kill(node)
            self.catch_up(node, applied)

    def catch_up(self, node: int, index: float) -> None:
        def has_applied() -> bool:
            # Frequent polls, or a kvcli for each, would take CPU time from the nodes.
            time.sleep(0.1)
            return self.cluster.metrics(node)["applied_index"] >= index

        self.cluster.launch(node)
        self.cluster.servers.await_start(has_applied, STEP_LIMIT_SECONDS)

    @contextmanager
    def step(self, name: str, node: int) -> Iterator[None]:
        cluster = self.cluster
        term = cluster.term()
        for pid in cluster.pids():
            # Resets VmHWM to the current resident size.
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        with (
            writers.native(cluster.kvcli()) as write,
            writers.recording(write, WRITER_REST_SECONDS) as timeline,
        ):
            start = time.time()
            yield
            end = time.time()
            # A pause can outlast the step.
            wait_for("a write", lambda: timeline.successes and timeline.successes[-1] > end)
        figures = {
            "duration_s": end - start,
            "gap_ms": timeline.longest_pause(start, timeline.successes[-1])[0],
            "peak_mib": int(host.proc_field(f"{cluster.nodes[node].pid}/status", "VmHWM")) / 1024,
            "disk_mib": disk_mib(cluster.servers.data(node)),
            "failures": timeline.failures,
            "elections": cluster.term() - term,
        }
        host.say(f"  {self.case}, {name}: " + " ".join(f"{k}={v:.1f}" for k, v in figures.items()))
        self.table.add(self.case, name, figures)


def disk_mib(directory: Path) -> int:
    # du fails if the node removes a file meanwhile.
    return int(wait_for("the disk usage", partial(call, "du", "-sm", directory)).split()[0])
