"""A cluster whose nodes reach each other through relays, which can be cut without privileges."""

import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from itertools import permutations

import grpc
from grpc_client import pb
from harness import HOST, NODES, Production, Sandbox, wait_for
from testbed.processes import Command

# In seconds. A node ends its watch streams after three without a leader.
DURATION = 6


class Relay:
    """Forwards TCP connections. While it is cut they stay open but silent, as with lost packets."""

    def __init__(self, sandbox: Sandbox, target: int) -> None:
        self.port, self.target = sandbox.port(), target
        self.connected = threading.Event()
        self.connected.set()
        self.listener = sandbox.enter_context(socket.create_server((HOST, self.port)))
        threading.Thread(target=self._accept, daemon=True).start()

    def passing(self, count: int) -> None:
        """Called before this many bytes are forwarded."""

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                threading.Thread(target=self._serve, args=(near,), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        self.connected.wait()
        with near, suppress(OSError), socket.create_connection((HOST, self.target)) as far:
            replies = threading.Thread(target=self._copy, args=(far, near), daemon=True)
            replies.start()
            self._copy(near, far)
            replies.join()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                self.passing(len(data))
                self.connected.wait()
                sink.sendall(data)
        # A close does not cross the cut either.
        self.connected.wait()
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Partitionable(Production):
    """Clients connect directly, so they still reach a node that is cut from its peers."""

    @cached_property
    def relays(self) -> dict[tuple[int, int], Relay]:
        return {(a, b): Relay(self.sandbox, self.ports[b]) for a, b in permutations(NODES, 2)}

    def server_command(self, node: int) -> Command:
        ways = [f"{b + 1}={HOST}:{self.relays[node, b].port}" for b in NODES if b != node]
        return [*super().server_command(node), "--reach", ",".join(ways)]

    def partition_leader(self, meanwhile: Callable[[], object]) -> None:
        """Cuts the leader from its peers, and reconnects it once `meanwhile` has run."""
        old = self.leader()
        links = [relay.connected for pair, relay in self.relays.items() if old in pair]
        for link in links:
            link.clear()
        try:
            earliest_end = time.monotonic() + DURATION
            new = self.leader([node for node in NODES if node != old])
            revision = wait_for("a write", lambda: self.clients[new].put(b"partition", b""))
            self.assert_cut_off(old, revision)
            time.sleep(max(0, earliest_end - time.monotonic()))
            meanwhile()
            self.assert_cut_off(old, revision)
        finally:
            for link in links:
                link.set()
        self.await_nodes()

    def assert_cut_off(self, node: int, revision: int) -> None:
        """The node answers clients, but lacks this revision and serves no read."""
        client = self.clients[node]
        assert client.status().raftIndex < revision, "the partition leaks"
        try:
            answer = client.kv.Range(pb.RangeRequest(key=b"partition"), timeout=0.5)
        except grpc.RpcError:
            return
        raise AssertionError(f"a node without a majority answered a read: {answer}")
