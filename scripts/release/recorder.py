"""A TCP proxy that records the frames of protocol 4 and names their kinds."""

import contextlib
import re
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

MAGIC = b"raftkv\0\n"
HEADER_BYTES = 12


def split(stream: bytes) -> Iterator[bytes]:
    while len(stream) >= (end := HEADER_BYTES + int.from_bytes(stream[:4], "little")):
        yield stream[:end]
        stream = stream[end:]


def varints(frame: bytes) -> Iterator[int]:
    rest = frame[HEADER_BYTES:]
    while rest:
        width = {251: 2, 252: 4, 253: 8, 254: 16}.get(rest[0], 0)
        yield int.from_bytes(rest[1 : 1 + width], "little") if width else rest[0]
        rest = rest[1 + width :]


class Recorder:
    def __init__(self, source: Path) -> None:
        files = ["wire/client.rs", "wire/handshake.rs", "raft/message.rs"]
        text = "".join((source / "src" / file).read_text() for file in files)
        enums = re.findall(r"(?ms)^pub enum (\w+) \{(.*?)^\}", text)
        # The names come from the release's source, so a test can detect reordered variants.
        self.variants = {name: re.findall(r"(?m)^    (\w+)", body) for name, body in enums}
        self.connections: list[tuple[bytearray, bytearray]] = []

    def proxy(self, target: str) -> str:
        """Returns an address that forwards to `target`."""
        # The address ends up in the fixtures. No test listens on this loopback host.
        listener = socket.create_server(("127.0.20.1", 0))
        threading.Thread(target=self.accept, args=(listener, target), daemon=True).start()
        return f"127.0.20.1:{listener.getsockname()[1]}"

    def accept(self, listener: socket.socket, target: str) -> None:
        host, port = target.split(":")
        while True:
            caller, _ = listener.accept()
            try:
                server = socket.create_connection((host, int(port)))
            except OSError:
                caller.close()
                continue
            sent, received = bytearray(), bytearray()
            self.connections.append((sent, received))
            for direction in (caller, server, sent), (server, caller, received):
                threading.Thread(target=self.copy, args=direction, daemon=True).start()

    @staticmethod
    def copy(source: socket.socket, sink: socket.socket, record: bytearray) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                record.extend(data)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def name(self, enum: str, frame: bytes) -> str:
        """Names a frame by its enum's tag, which follows a few other fields."""
        fields = list(varints(frame))
        if enum == "Caller":
            position = 2 + fields[1]  # version, cluster name
        elif enum == "Message":
            position = 5 + fields[3]  # from, from_folder, to, optional to_folder, term
        else:
            position = {"Welcome": 0, "Answer": 1, "Ask": 3}[enum]
        return f"{enum} {self.variants[enum][fields[position]]}"

    def lines(self) -> str:
        """One `Enum Variant: hex` line for each kind and length of frame."""
        kept = {}
        for sent, received in self.connections:
            # The frames in a tunnel are also recorded at the proxy of the member that it leads to.
            if not sent.startswith(MAGIC):
                continue
            for enum, stream in ("Caller", sent[len(MAGIC) :]), ("Welcome", received):
                for frame in split(bytes(stream)):
                    name = self.name(enum, frame)
                    kept[name, len(frame)] = frame
                    following = {"Caller": "Ask", "Welcome": "Answer"}.get(enum, enum)
                    enum = "Message" if name == "Caller Peer" else following
        return "".join(f"{name}: {frame.hex()}\n" for (name, _), frame in sorted(kept.items()))
