"""One move: its two sides, the phases of its import, and what must hold at its end."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto
from random import Random

import contents
from generator import Application
from relay import Breakpoint
from servers import PATIENCE, Cluster, Import, Redis, Sandbox
from testbed.processes import wait_for

PHASES = ["handshake", "transfer", "load", "stream", "apply", "comparison", "switch"]
MAX_BACKGROUND_WRITES = 30


class Outcome(Enum):
    """The exit code that a scenario requires. With 0, the data must always be equal."""

    SUCCESS = auto()
    FAILURE = auto()
    EITHER = auto()
    # Success, unless the source has lost most keys. The import must then keep them, and fail.
    AFTER_LOSS = auto()


class Move:
    def __init__(self, sandbox: Sandbox, random: Random, phase: str) -> None:
        self.sandbox = sandbox
        self.random = random
        self.phase = phase
        self.are_writers_stopped = False
        self.background_writes = 0

    def set_up(self, *redis_options: object, nodes: int = 1) -> None:
        self.cluster = Cluster(self.sandbox, nodes)
        diskless = self.random.choice(["yes", "no"])
        self.source = Redis(self.sandbox, "--repl-diskless-sync", diskless, *redis_options)
        # The address that the import is given.
        self.address = self.sandbox.relay(self.source.port)
        self.application = Application(self.source, Random(self.random.random()))
        self.began = time.monotonic()
        self.source.pipeline([["SET", "first-key", 1, "EX", 1000], ["SELECT", 1], ["SET", "k", 1]])
        self.write()

    def start(self, *options: str) -> None:
        self.running = Import(self.sandbox, self.cluster, self.address.port, *options)

    def write(self) -> None:
        if not self.are_writers_stopped:
            self.application.write()

    def write_until_ready(self, point: Breakpoint | None = None) -> None:
        """Writes until the import is ready for the switch, or has reached the breakpoint."""

        def step() -> bool:
            if self.background_writes < MAX_BACKGROUND_WRITES:
                self.background_writes += 1
                self.application.write(1)
            return bool(point and point.reached.is_set()) or self.running.is_ready()

        wait_for("the import to be ready for the switch", step, PATIENCE, retried=())

    def stop_writers(self) -> None:
        if not self.are_writers_stopped:
            self.are_writers_stopped = True
            self.running.process.terminate()

    def set_breakpoint(self) -> Breakpoint:
        point = {
            "handshake": Breakpoint(rb"\nPSYNC\r\n\$1\r\n\?\r\n\$2\r\n-1"),
            "transfer": Breakpoint(rb"first-key", is_request=False),
            "load": Breakpoint(rb"first-key", holds_reply=True),
            "stream": Breakpoint(rb"INCR\r\n\$7\r\ncounted", is_request=False),
            "apply": Breakpoint(rb"counted", holds_reply=True),
            "comparison": Breakpoint(rb"(DUMP|GET)\r\n\$9\r\nfirst-key"),
            "switch": Breakpoint(rb"\n(INFO|ROLE)\r"),
        }[self.phase]
        for relay in self.cluster.relays if point.holds_reply else [self.address]:
            relay.breakpoint = point
        return point

    @contextmanager
    def held_at(self, point: Breakpoint) -> Iterator[None]:
        wait_for("the breakpoint", lambda: point.reached.is_set() or self.running.has_ended())
        assert point.reached.is_set(), f"the import ended before {point.pattern!r}"
        try:
            yield
        finally:
            point.released.set()

    @contextmanager
    def in_phase(self) -> Iterator[None]:
        """Starts the import, and holds it in the move's phase while the block runs."""
        if self.phase in ("stream", "apply", "switch"):
            self.start("--follow")
            self.write_until_ready()
            self.write()
            point = self.set_breakpoint()
            transaction = [["MULTI"], ["RPUSH", "once", "x"], ["INCR", "counted"], ["EXEC"]]
            self.application.primary.pipeline(transaction)
            if self.phase == "switch":
                self.stop_writers()
        else:
            point = self.set_breakpoint()
            self.start("--follow")
            self.write_until_ready(point)
            if not point.reached.is_set():
                self.stop_writers()
        with self.held_at(point):
            self.write()
            yield

    def finish(self, outcome: Outcome = Outcome.SUCCESS) -> None:
        if not self.are_writers_stopped:
            self.write_until_ready()
            self.write()
            self.stop_writers()
        self.judge(self.running.exit_code(), outcome)

    def judge(self, code: int, outcome: Outcome = Outcome.SUCCESS) -> None:
        assert self.application.primary.info("evicted_keys") == "0", "the source has evicted keys"
        # The oracle's own reads are not bounded.
        self.application.primary("CONFIG", "SET", "maxmemory", 0)
        # SIGTERM asks for the switch, but kills an import that has already reported a failure.
        assert 0 <= code < 100 or code == -signal.SIGTERM, f"the import crashed with {code}"
        if outcome == Outcome.AFTER_LOSS and b"The copy is kept" in self.running.log.read_bytes():
            assert code != 0, "the import exited with 0"
            self.check_kept()
        elif code == 0 or outcome in (Outcome.SUCCESS, Outcome.AFTER_LOSS):
            self.compare(contents.read(self.application.primary), code)
            assert outcome != Outcome.FAILURE, "the import exited with 0"
        self.check_expiry()

    def check_kept(self) -> None:
        """The source lacks over half of the copy's keys, but for those written again since."""
        kept = set(self.cluster.leader()("KEYS", "*"))
        lost = kept - set(self.application.primary("KEYS", "*"))
        assert len(lost) > len(kept) / 3, f"the source lacks only {len(lost)} of {len(kept)} keys"

    def slack(self) -> float:
        """A TTL can be late by the time that it was in transit, or that raftkv was down."""
        return time.monotonic() - self.began + 1

    def compare(self, expected: contents.Contents, code: int) -> None:
        copy = contents.read(self.cluster.leader())
        differences = list(contents.differences(expected, copy, self.slack()))
        lines = [f"exit code {code}, and {len(differences)} of {len(expected)} items differ"]
        for key, how in differences[:5]:
            history = self.application.history.get(key[: key.find("}") + 1], [])
            lines += [how, f"  after {[' '.join(words) for words in history]}"]
        assert code == 0 and not differences, "\n".join(lines)

    def check_expiry(self) -> None:
        """However the import has ended, TTLs are not extended, and keys expire."""
        target = self.cluster.leader()
        ttl = target("TTL", "first-key")
        assert ttl == -2 or 0 < ttl < 1000 + self.slack(), f"a TTL of 1000 s has become {ttl}"
        target("SET", "probe", 1, "PX", 1)
        wait_for("a key to expire in raftkv", lambda: not target("EXISTS", "probe"))
