"""A client that writes throughout a fault, and checks afterwards what was acknowledged."""

import uuid
from contextlib import ExitStack
from pathlib import Path

from testbed.processes import Command, RunError, call, spawn

from .machines import eventually, expect

MOST_WRITES = 100_000


class Writer(ExitStack):
    """Appends 0, 1, 2... to one key, so a lost, repeated or reordered write shows in its value."""

    def __init__(self, kvcli: Command) -> None:
        super().__init__()
        self.kvcli = kvcli
        self.key = uuid.uuid4().hex
        self.replies = Path(f"writer-{self.key}.log")
        # The pause leaves the guests some CPU for their other work.
        loop = f"for ((n = 0; n < {MOST_WRITES}; n++)) {{ echo append {self.key} $n,; sleep .5; }}"
        commands = self.enter_context(spawn(["bash", "-c", loop]))
        with self.replies.open("w") as log:
            command = [*kvcli, "--stop-on-error"]
            self.client = self.enter_context(spawn(command, log, commands.stdout))

    def acknowledged(self) -> int:
        # The reply to an append is the new length.
        return sum(it.isdigit() for it in self.replies.read_text().splitlines())

    def await_progress(self) -> None:
        wanted = self.acknowledged() + 20
        eventually("writes", lambda: self.client.poll() or self.acknowledged() >= wanted)
        if self.client.poll():
            raise RunError(f"a write has failed: {self.replies.read_text()[-500:]}")

    def verify(self) -> None:
        """Call this after closing. Writes whose replies did not arrive may be stored too."""
        stored = call(*self.kvcli, "get", self.key).split(",")[:-1]
        expect(stored, [str(it) for it in range(len(stored))])
        if len(stored) < self.acknowledged():
            raise RunError(f"{self.acknowledged()} writes acknowledged, but {len(stored)} stored")
        print(f"all {self.acknowledged()} acknowledged writes are stored", flush=True)
