"""A Redis client that decodes replies. Strings are Latin-1, so that they can hold any bytes."""

from collections.abc import Sequence
from select import select
from typing import Any

from testbed.processes import RunError
from testbed.resp import Connection, encode

Words = Sequence[object]


class ReplyError(RunError):
    """An error reply."""


def decode(connection: Connection) -> Any:
    line = connection.input.readline().decode("latin-1")
    if not line:
        raise ConnectionError("the server closed the connection")
    text = line[1:-2]
    match line[0]:
        case "-":
            return ReplyError(text)
        case ":":
            return int(text)
        case "$" | "*" if text == "-1":
            return None
        case "$":
            return connection.input.read(int(text) + 2)[:-2].decode("latin-1")
        case "*":
            return [decode(connection) for _ in range(int(text))]
    return text


def pairs(items: list[Any]) -> dict[str, Any]:
    return dict(zip(items[::2], items[1::2], strict=True))


class Client:
    """Reconnects after a restart of the server. Every pipeline begins in database 0."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.connection: Connection | None = None

    def pipeline(self, commands: Sequence[Words]) -> list[Any]:
        """Returns the replies, including errors."""
        encoded = (encode([str(it).encode("latin-1") for it in words]) for words in commands)
        # An idle connection is readable only if the server has closed it.
        if not self.connection or select([self.connection.socket], [], [], 0)[0]:
            self.connection = Connection(self.port)
        self.connection.socket.sendall(b"".join(encoded))
        replies = [decode(self.connection) for _ in commands]
        if any(words[0] == "SELECT" for words in commands):
            self.connection = None
        return replies

    def __call__(self, *words: object) -> Any:
        [reply] = self.pipeline([words])
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def info(self, name: str) -> str | None:
        lines = self("INFO", "stats", "memory", "replication", "persistence").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line).get(name)
