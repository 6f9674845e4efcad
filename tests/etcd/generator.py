"""Generates requests for the comparison, with etcd's revisions."""

import random
from typing import Any

from grpc_client import pb

# At most 12 keys: etcd's sort is stable only up to that size, and ties must not differ by chance.
KEYS = [
    b"\0",
    b"a",
    b"a\0",
    b"a/1",
    b"a/2",
    b"a/3",
    b"a0",
    b"b",
    b"b/1",
    b"c",
    b"\xff",
    b"\xff\xff",
]
VALUES = [b"", b"0", b"1", b"10", b"x", b"\0\xff", b"long" * 100]
LEASES = [1, 7, 500, 2**40 + 1, 2**63 - 1, -5]
# The range end that means "no upper bound".
OPEN = b"\0"
FUTURE = 10**12


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        # The comparison keeps these up to date.
        self.current = 1
        self.compacted = 0

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def call(self) -> tuple[str, Any]:
        """A method's name and its request."""
        table = [
            (30, "Range", self.range),
            (24, "Put", self.put),
            (5, "DeleteRange", self.delete),
            (28, "Txn", self.txn),
            (1, "Compact", self.compact),
            (5, "LeaseGrant", self.grant),
            (2, "LeaseRevoke", lambda: pb.LeaseRevokeRequest(ID=self.lease())),
            (1, "LeaseKeepAlive", lambda: pb.LeaseKeepAliveRequest(ID=self.lease())),
            (3, "LeaseTimeToLive", self.time_to_live),
            (1, "LeaseLeases", pb.LeaseLeasesRequest),
        ]
        _, method, make = self.random.choices(table, [row[0] for row in table])[0]
        return method, make()

    def key(self) -> bytes:
        return b"" if self.chance(0.004) else self.random.choice(KEYS)

    def lease(self) -> int:
        return self.random.choice(LEASES)

    def span(self, single: float) -> dict[str, bytes]:
        if self.chance(single):
            return {"key": self.key()}
        if self.chance(0.3):
            return {"key": self.random.choice([b"\0", self.key()]), "range_end": OPEN}
        # Unsorted bounds make an empty range.
        bounds = [self.key(), self.random.choice(KEYS[1:])]
        key, end = bounds if self.chance(0.1) else sorted(bounds)
        return {"key": key, "range_end": end}

    def recent(self) -> int:
        return max(1, self.current - self.random.randrange(15))

    def revision(self) -> int:
        kept = self.random.randint(max(self.compacted, 1), self.current)
        edges = [self.compacted, self.compacted - 1, self.current, FUTURE, -1]
        return self.random.choice(edges if self.chance(0.2) else [kept, self.recent()])

    def range(self) -> Any:
        request = pb.RangeRequest(
            **self.span(0.25),
            serializable=self.chance(0.1),
            keys_only=self.chance(0.15),
            count_only=self.chance(0.1),
        )
        if self.chance(0.4):
            request.revision = self.revision()
        if self.chance(0.4):
            request.limit = self.random.choice([1, 2, 3, 5, 100, -1])
        if self.chance(0.4):
            request.sort_order = self.random.randrange(3)
            request.sort_target = self.random.randrange(5)
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            if self.chance(0.08):
                setattr(request, f"{bound}_revision", self.recent())
        return request

    def put(self) -> Any:
        request = pb.PutRequest(
            key=self.key(),
            prev_kv=self.chance(0.5),
            ignore_value=self.chance(0.08),
            ignore_lease=self.chance(0.08),
        )
        if not request.ignore_value or self.chance(0.1):
            request.value = self.random.choice(VALUES)
        if self.chance(0.25):
            request.lease = self.lease()
        return request

    def delete(self) -> Any:
        return pb.DeleteRangeRequest(**self.span(0.7), prev_kv=self.chance(0.5))

    def comparison(self) -> Any:
        targets = [
            ("VERSION", "version", self.random.randrange(4)),
            ("CREATE", "create_revision", self.random.choice([0, self.recent()])),
            ("MOD", "mod_revision", self.random.choice([0, self.recent(), self.recent()])),
            ("VALUE", "value", self.random.choice(VALUES)),
            ("LEASE", "lease", self.random.choice([0, self.lease()])),
        ]
        target, field, operand = self.random.choice(targets)
        result = self.random.randrange(4)
        return pb.Compare(**self.span(0.7), target=target, result=result, **{field: operand})

    def operation(self, depth: int) -> Any:
        kind = self.random.random()
        if kind < 0.15 and depth < 3:
            return pb.RequestOp(request_txn=self.txn(depth + 1))
        if kind < 0.5:
            return pb.RequestOp(request_range=self.range())
        if kind < 0.87:
            return pb.RequestOp(request_put=self.put())
        return pb.RequestOp(request_delete_range=self.delete())

    def txn(self, depth: int = 0) -> Any:
        return pb.TxnRequest(
            compare=[self.comparison() for _ in range(self.random.choice([0, 1, 1, 1, 2]))],
            success=[self.operation(depth) for _ in range(self.random.randrange(5))],
            failure=[self.operation(depth) for _ in range(self.random.randrange(4))],
        )

    def compact(self) -> Any:
        return pb.CompactionRequest(revision=max(self.revision(), 1), physical=self.chance(0.3))

    def grant(self) -> Any:
        # No lease expires during a run. The last TTL is above etcd's maximum.
        ttl = self.random.choice([10**5, 10**5, 10**6, 10**6, 10**10])
        return pb.LeaseGrantRequest(ID=self.lease(), TTL=ttl)

    def time_to_live(self) -> Any:
        return pb.LeaseTimeToLiveRequest(ID=self.lease(), keys=self.chance(0.7))

    def watch(self, start: int) -> Any:
        """A watch that covers at least one of the keys."""
        first, last = sorted(self.random.sample(KEYS, 2))
        return pb.WatchCreateRequest(
            key=first,
            range_end=self.random.choice([b"", last, OPEN]),
            start_revision=start,
            prev_kv=self.chance(0.6),
            filters=self.random.choice([[], [], ["NOPUT"], ["NODELETE"]]),
        )
