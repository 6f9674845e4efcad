"""Serial calls of etcd's KV service. The JSON gateway's own cost would hide that of a read."""

import socket
import struct

from testbed.processes import HOST, RunError

DATA, HEADERS, RESET, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM, END_HEADERS, ACK = 1, 4, 1
INITIAL_WINDOW_SIZE = 4
WINDOW_BYTES = 1 << 30


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag: int, value: int | bytes) -> bytes:
    """Encodes a field of a protobuf message."""
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    return varint(tag << 3 | 2) + varint(len(value)) + value


def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return len(body).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + body


class Channel:
    """An HTTP/2 connection without flow control: for 64 KiB of requests and 1 GiB of replies."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), 60)
        self.input = self.socket.makefile("rb")
        self.stream = -1
        self.socket.sendall(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
            + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))
        )

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def call(self, method: bytes, request: bytes) -> bytes:
        """Returns the encoded response, which is empty after a gRPC error."""
        headers = {
            b":method": b"POST",
            b":scheme": b"http",
            b":authority": HOST.encode(),
            b":path": b"/etcdserverpb.KV/" + method,
            b"content-type": b"application/grpc",
        }
        block = b"".join(b"\0%c%b%c%b" % (len(k), k, len(v), v) for k, v in headers.items())
        self.stream += 2
        self.socket.sendall(
            frame(HEADERS, END_HEADERS, self.stream, block)
            + frame(DATA, END_STREAM, self.stream, struct.pack(">BI", 0, len(request)) + request)
        )
        response = bytearray()
        while len(head := self.input.read(9)) == 9 and head[3] not in (RESET, GOAWAY):
            kind, flags = head[3:5]
            body = self.input.read(int.from_bytes(head[:3], "big"))
            if kind == DATA:
                response += body
            elif kind == SETTINGS and not flags & ACK:
                self.socket.sendall(frame(SETTINGS, ACK, 0, b""))
            elif kind == HEADERS and flags & END_STREAM:
                return bytes(response[5:])
        raise RunError(f"the server aborted a call of {method.decode()}")
