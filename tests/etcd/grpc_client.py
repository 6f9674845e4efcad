"""Plain gRPC calls of the etcd API, without a client library's retries and conversions."""

import queue
import threading
from collections.abc import Iterator
from typing import Any

import grpc
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from google.protobuf.message import Message

__all__ = ["OPTIONS", "TIMEOUT", "Client", "WatchStream", "pb", "walk"]

# In seconds. It only ends a hang: debug builds on a busy machine must never reach it.
TIMEOUT = 60

OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
]


def walk(message: Any) -> Iterator[Any]:
    """The message and all messages within it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type:
            for inner in [value] if isinstance(value, Message) else value:
                yield from walk(inner)


class Client:
    def __init__(self, address: str, tls: grpc.ChannelCredentials | None = None) -> None:
        if tls:
            self.channel = grpc.secure_channel(address, tls, OPTIONS)
        else:
            self.channel = grpc.insecure_channel(address, OPTIONS)
        self.kv = stubs.KVStub(self.channel)
        self.lease = stubs.LeaseStub(self.channel)
        self.maintenance = stubs.MaintenanceStub(self.channel)

    def status(self) -> Any:
        return self.maintenance.Status(pb.StatusRequest(), timeout=TIMEOUT)

    def get(self, key: bytes, **options: Any) -> Any:
        return self.kv.Range(pb.RangeRequest(key=key, **options), timeout=TIMEOUT)

    def put(self, key: bytes, value: bytes, **options: Any) -> int:
        """Returns the revision of the write."""
        request = pb.PutRequest(key=key, value=value, **options)
        return int(self.kv.Put(request, timeout=TIMEOUT).header.revision)


class WatchStream:
    def __init__(self, client: Client) -> None:
        self.requests: queue.Queue[Any] = queue.Queue()
        self.responses: queue.Queue[Any] = queue.Queue()
        self.call = stubs.WatchStub(client.channel).Watch(iter(self.requests.get, None))
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self) -> "WatchStream":  # noqa: PYI034 (Self needs Python 3.11)
        return self

    def __exit__(self, *_: object) -> None:
        self.close_sending()
        self.call.cancel()

    def _read(self) -> None:
        try:
            for response in self.call:
                self.responses.put(response)
            self.responses.put(AssertionError("the watch stream ended"))
        except grpc.RpcError as error:
            self.responses.put(error)

    def send(self, **request: Any) -> None:
        self.requests.put(pb.WatchRequest(**request))

    def close_sending(self) -> None:
        self.requests.put(None)

    def receive(self) -> Any:
        try:
            response = self.responses.get(timeout=TIMEOUT)
        except queue.Empty:
            raise TimeoutError("the watch stream is silent") from None
        if isinstance(response, Exception):
            raise response
        return response

    def create(self, **options: Any) -> Any:
        """Creates a watch on a stream that is otherwise quiet, and returns the answer."""
        self.send(create_request=pb.WatchCreateRequest(**options))
        response = self.receive()
        assert response.created and not response.events, response
        return response

    def events_until(self, revision: int) -> list[Any]:
        """The events of the only watch, up to a revision that has one for it."""
        events: list[Any] = []
        while not events or events[-1].kv.mod_revision < revision:
            response = self.receive()
            assert not response.canceled, response
            if events and response.events:
                before, after = events[-1].kv.mod_revision, response.events[0].kv.mod_revision
                assert before < after, f"revision {after} is split or out of order"
            events += response.events
        return events
