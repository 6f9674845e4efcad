"""Workloads, described independently of the system that serves them."""

from dataclasses import dataclass, replace

KEYS = 10_000
VALUE_BYTES = 128
# How long a client of an overloaded system waits before its write counts as failed.
PATIENCE_SECONDS = 10


@dataclass(frozen=True)
class Load:
    """Clients with one request in flight each."""

    kind: str = "put"
    clients: int = 64
    shared_connections: int | None = None
    threads: bool = False
    keys: int = KEYS
    value_bytes: int = VALUE_BYTES
    distribution: str = "uniform"
    # Requests per second in an open loop; None is a closed loop.
    rate: float | None = None
    # Makes etcd-load retry elsewhere quickly. kvcli always uses the client library's policy.
    failover: bool = False
    # Makes etcd-load use its minimal HTTP/2 client instead of tonic.
    minimal: bool = False

    @property
    def connections(self) -> int:
        return self.shared_connections or self.clients


BASIC = {
    "put1": Load("put", 1),
    "put64": Load("put", 64),
    "put256": Load("put", 256),
    "put256x8": Load("put", 256, 8),
    "threads64": Load("put", 64, threads=True),
    "threads256": Load("put", 256, threads=True),
    "get1": Load("get", 1),
    "get64": Load("get", 64),
    "get256": Load("get", 256),
}
COORDINATION = {
    "txn64": Load("txn"),
    "renew64": Load("renew"),
    "watch1": Load("watch", 1),
    "watch1000": Load("watch", 1000, 9),
    "watch10000": Load("watch", 10_000, 9),
}
GRPC = {
    **{row: replace(load, minimal=True) for row, load in BASIC.items() if not load.threads},
    **{f"txn{clients}": Load("txn", clients, minimal=True) for clients in (64, 256)},
    **{f"tonic-{row}": BASIC[row] for row in ("put64", "get64")},
    **{row: COORDINATION[row] for row in ("renew64", "watch1000")},
}
RESP = {
    f"{command}{connections}{f'p{depth}' if depth > 1 else ''}": Load(
        kind, connections * depth, connections
    )
    for command, kind in (("SET", "put"), ("GET", "get"))
    for connections, depth in ((1, 1), (64, 1), (256, 1), (64, 16))
}
