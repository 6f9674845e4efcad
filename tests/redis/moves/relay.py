"""A TCP relay that holds a connection at a chosen message, so that a fault needs no timing."""

import re
import socket
from contextlib import suppress
from dataclasses import dataclass, field
from threading import Event, Thread

from testbed.processes import HOST

# A pattern may begin in the previous read.
OVERLAP = 32


@dataclass
class Breakpoint:
    """Until its release, holds every message that matches, from the end of the match on."""

    pattern: bytes
    is_request: bool = True
    # Passes the request on, and holds its reply: the client cannot know whether it was executed.
    holds_reply: bool = False
    reached: Event = field(default_factory=Event)
    released: Event = field(default_factory=Event)

    def hold(self) -> None:
        self.reached.set()
        self.released.wait()


def shut_down(*sockets: socket.socket) -> None:
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)


class Relay:
    def __init__(self, port: int, target: int) -> None:
        self.port = port
        self.target = target
        self.breakpoint: Breakpoint | None = None
        self.is_open = True
        self.clients: set[socket.socket] = set()
        self.held_replies: dict[socket.socket, Breakpoint] = {}
        self.listener = socket.create_server((HOST, port))
        Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with self.listener, suppress(OSError):
            while True:
                Thread(target=self.serve, args=self.listener.accept()[:1], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        self.clients.add(client)
        with client, suppress(OSError), socket.create_connection((HOST, self.target)) as server:
            if self.is_open:
                replies = Thread(target=self.copy, args=(server, client, False), daemon=True)
                replies.start()
                self.copy(client, server, True)
                replies.join()
        self.clients.remove(client)

    def copy(self, sender: socket.socket, receiver: socket.socket, is_request: bool) -> None:
        tail = b""
        with suppress(OSError):
            receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            while data := sender.recv(1 << 16):
                if held := self.held_replies.pop(sender, None):
                    held.hold()
                point, end = self.find_breakpoint(tail, data, is_request)
                if point and point.holds_reply:
                    self.held_replies[receiver] = point
                    end = 0
                elif point:
                    receiver.sendall(data[:end])
                    point.hold()
                receiver.sendall(data[end:])
                tail = (tail + data)[-OVERLAP:]
        shut_down(sender, receiver)

    def find_breakpoint(
        self, tail: bytes, data: bytes, is_request: bool
    ) -> tuple[Breakpoint | None, int]:
        """Returns the breakpoint if `data` completes a match, and where that ends."""
        point = self.breakpoint
        if point and point.is_request == is_request and not point.released.is_set():
            for match in re.finditer(point.pattern, tail + data, re.IGNORECASE):
                if match.end() > len(tail):
                    return point, match.end() - len(tail)
        return None, 0

    def disconnect(self) -> None:
        shut_down(*self.clients.copy())

    def close(self) -> None:
        shut_down(self.listener)
        self.disconnect()
