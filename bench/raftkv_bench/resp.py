"""A Redis client for what redis-benchmark lacks: random values, a fixed rate, counting errors."""

import random
import socket
import time
from array import array
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from selectors import EVENT_READ, EVENT_WRITE, DefaultSelector
from typing import NamedTuple

from testbed.processes import RunError, wait_for
from testbed.resp import Connection, encode

from .load import PATIENCE_SECONDS, VALUE_BYTES, Load
from .report import Figures

OK = b"+OK\r\n"
BATCH = 1000


def command(*words: object) -> bytes:
    return encode([word if isinstance(word, bytes) else str(word).encode() for word in words])


def checked(connection: Connection, commands: Sequence[bytes]) -> list[bytes]:
    """Sends a pipeline, in which no command may fail."""
    replies = connection.exchange(commands)
    for reply in replies:
        if reply[:1] in (b"-", b"") or (reply[:1] == b"*" and b"\r\n-" in reply):
            raise RunError(f"unexpected Redis reply: {reply!r}")
    return replies


def hand_over_us(producer: Connection, worker: Connection, pause_seconds: float) -> float:
    """Lets a worker wait for a job, and returns the time from the push until it has the job."""
    worker.socket.sendall(b"BRPOP jobs 0\r\n")
    time.sleep(pause_seconds)
    start = time.monotonic()
    producer.socket.sendall(b"LPUSH jobs job\r\n")
    popped = worker.read()
    elapsed = time.monotonic() - start
    if (replies := [producer.read(), popped]) != [b":1\r\n", command("jobs", "job")]:
        raise RunError(f"unexpected Redis replies: {replies!r}")
    return elapsed * 1e6


def random_set(key: int, size: int) -> bytes:
    """Encodes a SET of random bytes, with redis-benchmark's key names."""
    value = random.randbytes(size)
    return b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\n%b\r\n" % (key, size, value)


def exchange(port: int, commands: Sequence[bytes]) -> list[bytes]:
    with closing(Connection(port)) as connection:
        return connection.exchange(commands)


def pipeline(port: int, commands: Sequence[bytes]) -> bool:
    """Sends encoded commands, each of which must answer OK."""
    for reply in set(exchange(port, commands)) - {OK}:
        raise RunError(f"unexpected Redis reply: {reply!r}")
    return True


def fill(port: int, keys: int) -> None:
    """Writes every key that redis-benchmark can draw, in the same random order each time."""
    order = array("I", range(keys))
    random.Random(0).shuffle(order)

    def write(start: int) -> None:
        commands = [random_set(key, VALUE_BYTES) for key in order[start : start + BATCH]]
        # An election must not abort a long fill.
        wait_for("a batch of writes", partial(pipeline, port, commands))

    # One batch is encoded while the server works on another.
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(write, range(0, keys, BATCH)))


class ClosedLoop(NamedTuple):
    """Sends encoded requests from one thread, and only counts the lines of their replies.

    A slower client would shrink the servers' batches, and so hide a command's cost behind syncs.
    """

    connections: int = 16
    # The requests that a connection sends together.
    depth: int = 16
    # The lines of the replies to one request. None but an error may contain a hyphen.
    lines: int = 1

    @contextmanager
    def connected(self, port: int) -> Iterator[Callable[[Sequence[bytes]], None]]:
        """Yields a function that sends requests. Connecting stays outside the measurement."""
        with ExitStack() as stack:
            selector = stack.enter_context(DefaultSelector())
            for _ in range(self.connections):
                connection = stack.enter_context(closing(Connection(port)))
                checked(connection, [b"PING\r\n"])
                peer = connection.socket
                peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # A timeout would cost a further system call per operation.
                peer.settimeout(None)
                selector.register(peer, EVENT_READ, peer)
            yield partial(self.send, selector)

    def send(self, selector: DefaultSelector, requests: Sequence[bytes]) -> None:
        batches = (requests[at : at + self.depth] for at in range(0, len(requests), self.depth))
        awaited: dict[socket.socket, int] = {}

        def send_next(peer: socket.socket) -> None:
            if batch := next(batches, None):
                awaited[peer] = len(batch) * self.lines
                peer.sendall(b"".join(batch))

        for key in selector.get_map().values():
            send_next(key.data)
        while awaited:
            if not (ready := selector.select(PATIENCE_SECONDS)):
                raise RunError(f"no Redis reply within {PATIENCE_SECONDS} s")
            for key, _ in ready:
                received = key.data.recv(1 << 16)
                left = awaited.pop(key.data, 0) - received.count(b"\n")
                if not received or left < 0 or b"-" in received:
                    raise RunError(f"unexpected Redis replies: {received[-300:]!r}")
                if left:
                    awaited[key.data] = left
                else:
                    send_next(key.data)


class Writer:
    """A non-blocking connection with at most one command in flight."""

    def __init__(self, port: int, selector: DefaultSelector) -> None:
        self.peer = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.peer.setblocking(False)
        self.selector, self.events = selector, EVENT_READ
        self.unsent, self.reply = memoryview(b""), b""
        selector.register(self.peer, self.events, self)

    def send(self, data: memoryview) -> None:
        self.unsent = data
        # A broken connection is noticed when reading.
        with suppress(OSError):
            self.unsent = data[self.peer.send(data) :]
        if (events := EVENT_READ | (EVENT_WRITE if self.unsent else 0)) != self.events:
            self.events = self.selector.modify(self.peer, events, self).events

    def advance(self, events: int) -> bytes | None:
        """Returns the reply once it is complete, or an empty one if the connection is lost."""
        if not events & EVENT_READ:
            self.send(self.unsent)
            return None
        try:
            received = self.peer.recv(4096)
        except ConnectionError:
            return b""
        self.reply += received
        if not self.reply.endswith(b"\r\n"):
            return None if received else b""
        reply, self.reply = self.reply, b""
        return reply


def offer(port: int, load: Load, seconds: float) -> Figures:
    """Sends SETs in a closed loop, or at `load.rate`, and never repeats one."""
    commands = [memoryview(random_set(key, load.value_bytes)) for key in range(load.keys)]
    begun = succeeded = in_time = 0
    busy: set[Writer] = set()
    with DefaultSelector() as selector:
        try:
            idle = deque(Writer(port, selector) for _ in range(load.clients))
            start, cpu = time.monotonic(), time.process_time()
            while (now := time.monotonic() - start) < seconds + (PATIENCE_SECONDS if busy else 0):
                pause = 0.05
                while idle and now < seconds:
                    if load.rate and (due := begun / load.rate) > now:
                        pause = min(pause, due - now)
                        break
                    busy.add(writer := idle.popleft())
                    writer.send(commands[begun % load.keys])
                    begun += 1
                for key, events in selector.select(pause):
                    writer = key.data
                    if (reply := writer.advance(events)) is None:
                        continue
                    succeeded += reply == OK
                    in_time += reply == OK and time.monotonic() - start <= seconds
                    if writer in busy:
                        busy.remove(writer)
                    else:
                        idle.remove(writer)
                    if reply and not writer.unsent:
                        idle.append(writer)
                        continue
                    selector.unregister(writer.peer)
                    writer.peer.close()
                    with suppress(OSError):
                        idle.append(Writer(port, selector))
        finally:
            for key in selector.get_map().values():
                key.data.peer.close()
    return {
        "throughput": in_time / seconds,
        "failures": begun - succeeded,
        "not_begun": max(0, int((load.rate or 0) * seconds) - begun),
        "generator_us": (time.process_time() - cpu) * 1e6 / max(begun, 1),
    }
