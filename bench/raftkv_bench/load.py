"""Workloads, described independently of the system that serves them."""

from dataclasses import dataclass, replace

KEYS = 10_000
VALUE_BYTES = 128
# How long a client of an overloaded system waits before its write counts as failed.
PATIENCE_SECONDS = 10
NAMES = {"txn": "transaction", "renew": "lease renewal", "expiring": "put with a lease"}
REDIS_NAMES = {
    "put": "SET",
    "expiring": "SET with a TTL",
    "get": "GET",
    "lrange": "LRANGE of 300 elements",
    "script": "rate-limiter script on one key",
}


def counted(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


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
    # Makes etcd-load connect to all nodes instead of the leader. Watchers always do.
    spread: bool = False

    @property
    def connections(self) -> int:
        return self.shared_connections or self.clients

    @property
    def label(self) -> str:
        noun = "thread" if self.threads else "watcher" if self.kind == "watch" else "client"
        shared = f" on {self.connections} connections" if self.shared_connections else ""
        return f"{NAMES.get(self.kind, self.kind)}, {counted(self.clients, noun)}{shared}"

    @property
    def redis_label(self) -> str:
        depth = self.clients // self.connections
        pipelines = f", pipelines of {depth}" if depth > 1 else ""
        return f"{REDIS_NAMES[self.kind]}, {counted(self.connections, 'connection')}{pipelines}"

    @property
    def grpc_label(self) -> str:
        if self.kind == "event":
            return "two puts and a watch event, 1 client at a follower (tonic)"
        label = f"{self.label} at all nodes" if self.spread else self.label
        return label if self.minimal else f"{label} (tonic)"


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
# Appends come last, because they enlarge the values.
NATIVE = BASIC | {f"append{clients}": Load("append", clients) for clients in (1, 64)}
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
    "leased64": Load("expiring", minimal=True),
    **{f"spread-{kind}64": Load(kind, minimal=True, spread=True) for kind in ("put", "get")},
    "event": Load("event", 1),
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
REDIS = RESP | {"LRANGE300": Load("lrange"), "script": Load("script"), "SETEX64": Load("expiring")}
# The loads whose CPU time is compared with Redis's.
COSTED = ("SET64", "SET64p16", "GET64p16", "LRANGE300", "script")
