"""A blocking Redis client that returns replies in their RESP2 encoding."""

import socket
from collections.abc import Sequence

from .processes import HOST


def encode(words: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(it), it) for it in words)


class Connection:
    def __init__(self, port: int, timeout: float = 120) -> None:
        self.socket = socket.create_connection((HOST, port), timeout)
        self.input = self.socket.makefile("rb")

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def read(self) -> bytes:
        """Returns one whole reply, or an empty one if the server has closed the connection."""
        line = self.input.readline()
        if line.startswith(b"*"):
            return line + b"".join(self.read() for _ in range(int(line[1:])))
        if line.startswith(b"$") and (length := int(line[1:])) >= 0:
            return line + self.input.read(length + 2)
        return line

    def exchange(self, commands: Sequence[bytes]) -> list[bytes]:
        """Sends encoded or inline commands as one pipeline."""
        self.socket.sendall(b"".join(commands))
        return [self.read() for _ in commands]
