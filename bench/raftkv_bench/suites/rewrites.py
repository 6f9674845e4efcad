"""The trade between disk writes and restart time in a full store."""

import random
from bisect import bisect_right
from functools import partial
from itertools import cycle

from testbed.processes import RunError, wait_for

from .. import resp
from ..report import Figures
from ..run import Run
from ..systems.redis import RaftkvResp

# Value sizes, each with the number of keys that take about 180 MiB.
ROWS = {"60KB": (60_000, 3150), "1KB": (1000, 171_000), "200B": (200, 675_000)}
BATCH_BYTES = 900_000
PASSES = 4


def rewrites(run: Run) -> None:
    """One node with `--memory-limit 512MiB` holds about 180 MiB of random values. A client
    overwrites all of them four times, in random order. Disk bytes are per byte of these values.

    The node is then killed shortly before it completes a snapshot, when it has the most log to
    replay. The restart lasts until the first write, with a warm page cache.
    """
    table = run.table("amplification", "max_restart_ms", "max_replayed_mib")
    nodes = run.builds(partial(RaftkvResp, size=1, flags=["--memory-limit=512MiB"]))
    for size, keys in run.select(ROWS).values():
        order = random.Random(0).sample(range(keys), keys)
        sets = [resp.random_set(key, size) for key in order]
        depth = BATCH_BYTES // size
        batches = [sets[start : start + depth] for start in range(0, keys, depth)]
        for node in run.turns(nodes):
            with run.started(node):
                figures = Overwriter(node, batches).measure()
            table.add(f"{keys:,} values of {size:,} bytes", node.name, figures)


class Overwriter:
    def __init__(self, node: RaftkvResp, batches: list[list[bytes]]) -> None:
        self.node, self.batches = node, batches
        self.upcoming = cycle(batches)
        # The last log index after each batch.
        self.indexes: list[float] = []

    def write(self) -> int:
        """Writes a batch, and returns how many batches the newest snapshot lacks."""
        # A node refuses writes while it waits for a snapshot.
        wait_for("a batch", partial(resp.pipeline, self.node.port(1), next(self.upcoming)))
        metrics = self.node.metrics(1)
        self.indexes.append(metrics["last_index"])
        return len(self.indexes) - bisect_right(self.indexes, metrics["snapshot_index"])

    def write_all(self, passes: int) -> int:
        """Writes every key in each pass, and returns the largest result of `write`."""
        longest = max(self.write() for _ in range(passes * len(self.batches)))
        wait_for("a snapshot", lambda: not self.node.metrics(1)["snapshot_pending"])
        return longest

    def grow_log(self, target: float) -> int:
        """Writes until the snapshot lacks `target` batches. Cycles vary, so a miss lowers it."""
        previous = 0
        while (backlog := self.write()) < target:
            if backlog < previous:
                target *= 0.9
            previous = backlog
        return backlog

    def measure(self) -> Figures:
        self.write_all(1)
        before = self.node.counters()["written_bytes"]
        longest = self.write_all(PASSES)
        written = self.node.counters()["written_bytes"] - before
        replayed = self.grow_log(0.95 * longest)
        restart_ms = self.node.restart_ms()
        # The probe of the restart has a key too.
        expected = b":%d\r\n" % (sum(map(len, self.batches)) + 1)
        if resp.exchange(self.node.port(1), [b"DBSIZE\r\n"]) != [expected]:
            raise RunError("the restart changed the number of keys")
        return {
            "amplification": written / (PASSES * len(self.batches) * BATCH_BYTES),
            "max_restart_ms": restart_ms,
            "max_replayed_mib": replayed * BATCH_BYTES / 2**20,
        }
