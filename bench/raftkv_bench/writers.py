"""Serial writers for each protocol, which record when their writes succeed."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from itertools import pairwise
from subprocess import PIPE, STDOUT
from threading import Event, Thread

from testbed.processes import Command, spawn, wait_for
from testbed.resp import Connection

from .load import PATIENCE_SECONDS
from .resp import OK

# Makes one write, and returns whether it succeeded.
Write = Callable[[], bool]
# Keeps several writers from taking the nodes' CPUs.
REST_SECONDS = 0.002


@contextmanager
def native(kvcli: Command) -> Iterator[Write]:
    """Writes through one kvcli process, and so with the client library's retry policy."""
    with spawn(kvcli, stdin=PIPE, errors=STDOUT) as child:

        def write() -> bool:
            assert child.stdin and child.stdout
            if child.poll() is not None:
                return False
            print("put probe x", file=child.stdin, flush=True)
            reply: str = child.stdout.readline()
            return reply == "ok\n"

        yield write


@contextmanager
def redis(port: int) -> Iterator[Write]:
    with closing(Connection(port, PATIENCE_SECONDS)) as connection:
        yield lambda: connection.exchange([b"SET probe x\r\n"]) == [OK]


@contextmanager
def http(
    port: int, method: str = "PUT", path: str = "/keys/probe", body: bytes = b"x"
) -> Iterator[Write]:
    with closing(HTTPConnection("127.0.0.1", port, PATIENCE_SECONDS)) as connection:

        def write() -> bool:
            try:
                connection.request(method, path, body)
                response = connection.getresponse()
                response.read()
                return response.status < 300
            except (OSError, HTTPException):
                connection.close()
                return False

        yield write


@contextmanager
def etcd_gateway(port: int) -> Iterator[Write]:
    with http(port, "POST", "/v3/kv/put", b'{"key":"cHJvYmU=","value":"eA=="}') as write:
        yield write


@dataclass
class Timeline:
    """Times are wall-clock seconds, so that they compare with the nodes' logs."""

    successes: list[float] = field(default_factory=list)
    failures: int = 0

    def longest_pause(self, since: float, until: float) -> tuple[float, float]:
        """Returns its length in ms, and its end, which is `until` if writes never resumed."""
        times = [since, *(t for t in self.successes if since < t < until), until]
        return max(((end - start) * 1000, end) for start, end in pairwise(times))


@contextmanager
def recording(write: Write, rest_seconds: float = REST_SECONDS) -> Iterator[Timeline]:
    """Repeats `write` on a thread. The block begins after the first success."""
    timeline, done = Timeline(), Event()

    def repeat() -> None:
        while not done.wait(rest_seconds):
            try:
                succeeded = write()
            except OSError:
                succeeded = False
            if succeeded:
                timeline.successes.append(time.time())
            else:
                timeline.failures += 1

    wait_for("a writer's first write", write, PATIENCE_SECONDS)
    (thread := Thread(target=repeat, daemon=True)).start()
    try:
        yield timeline
    finally:
        done.set()
        thread.join(PATIENCE_SECONDS)
