"""All known differences from etcd 3.4 and 3.5 that the generated comparison would meet."""

from collections.abc import Iterator
from itertools import permutations, product
from typing import Any

from generator import FUTURE, OPEN
from grpc_client import pb, walk


def avoided(message: Any) -> bool:
    """Whether this part of a request is never sent, because the answers are known to differ."""
    if isinstance(message, pb.RangeRequest):
        # With a sort target but no order, etcd applies the limit before it sorts.
        return bool(message.sort_target and not message.sort_order and message.limit > 0)
    if isinstance(message, pb.RequestOp):
        # A negative revision means the current one. Only in a transaction, etcd calls it compacted.
        return bool(message.request_range.revision < 0)
    if isinstance(message, pb.TxnRequest):
        return changes_a_key_twice(message.success) or changes_a_key_twice(message.failure)
    return False


def changes_a_key_twice(steps: Any) -> bool:
    """etcd's check for duplicate keys misses two cases, and then sends two events for one key.

    raftkv accepts a put within a deletion that has no upper bound too, but sends only the final
    event. It refuses a put in a nested transaction that a later nested transaction deletes.
    """
    for (first, putting), (second, deleting) in permutations(enumerate(steps), 2):
        nested = first < second and putting.HasField("request_txn")
        nested = nested and deleting.HasField("request_txn")
        keys = [part.key for part in walk(putting) if isinstance(part, pb.PutRequest)]
        deletions = [part for part in walk(deleting) if isinstance(part, pb.DeleteRangeRequest)]
        for key, deletion in product(keys, deletions):
            if deletion.range_end == OPEN:
                if deletion.key <= key:
                    return True
            elif nested and deletion.key <= key < (deletion.range_end or deletion.key + b"\0"):
                return True
    return False


def possible_errors(message: Any) -> Iterator[str]:
    """What this part of a request may cause. Of several faults, each store may report another."""
    if getattr(message, "key", None) == b"":
        yield "INVALID_ARGUMENT: etcdserver: key is not provided"
    if isinstance(message, pb.PutRequest):
        if message.ignore_value and message.value:
            yield "INVALID_ARGUMENT: etcdserver: value is provided"
        if message.ignore_lease and message.lease:
            yield "INVALID_ARGUMENT: etcdserver: lease is provided"
        if message.ignore_value or message.ignore_lease:
            yield "INVALID_ARGUMENT: etcdserver: key not found"
        if message.lease:
            yield "NOT_FOUND: etcdserver: requested lease not found"
    if isinstance(message, pb.RangeRequest) and message.revision:
        fault = "is a future revision" if message.revision == FUTURE else "has been compacted"
        yield f"OUT_OF_RANGE: etcdserver: mvcc: required revision {fault}"


def mask_answer(message: Any) -> None:
    """Clears what is known to differ in this part of an answer."""
    # Within a transaction, raftkv gives every header the transaction's revision. etcd gives the
    # previous one to the steps before the first change, and none to a nested transaction.
    if isinstance(message, pb.ResponseOp):
        step = getattr(message, message.WhichOneof("response"))
        if not message.HasField("response_put") and not message.response_delete_range.deleted:
            step.ClearField("header")


def mask_events(events: list[Any], compacted: int) -> list[Any]:
    """At the compaction revision itself, etcd loses deletions and previous values."""
    for event in events:
        if event.kv.mod_revision == compacted:
            event.ClearField("prev_kv")
    return [e for e in events if e.kv.mod_revision != compacted or e.type != e.DELETE]
