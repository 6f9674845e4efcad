"""The oracle. It compares plain reads, and uses neither DUMP nor the import's fingerprints."""

import math
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from redis_client import Client, ReplyError, pairs

READS = {
    "string": ["GET"],
    "list": ["LRANGE", 0, -1],
    "set": ["SMEMBERS"],
    "hash": ["HGETALL"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    "stream": ["XRANGE", "-", "+"],
}


@dataclass
class Item:
    """A key, a field of a hash, or a function library."""

    value: object
    # Unix time in seconds.
    expiry: float = math.inf


Contents = dict[tuple[str, ...], Item]


def seconds(expiry_ms: int) -> float:
    return math.inf if expiry_ms == -1 else expiry_ms / 1000


def stream_state(server: Client, key: str) -> Iterator[object]:
    """Omits delivery counts, times and idle consumers, which Redis does not always replicate."""
    yield pairs(server("XINFO", "STREAM", key))["last-generated-id"]
    for group in map(pairs, server("XINFO", "GROUPS", key)):
        pending = server("XPENDING", key, group["name"], "-", "+", 10_000)
        yield group["name"], group["last-delivered-id"], [entry[:2] for entry in pending]


def comparable(server: Client, key: str, kind: str, reply: Any) -> object:
    match kind:
        case "set":
            return sorted(reply)
        case "zset":
            return [(member, float(score)) for member, score in pairs(reply).items()]
        case "stream":
            return reply, list(stream_state(server, key))
        case "string" if reply.startswith("HYLL"):
            # Equal HyperLogLogs can differ in their encoding and their cached count.
            return server("PFCOUNT", key)
    return reply


def read_fields(server: Client, key: str, values: dict[str, str], expiry: float) -> Contents:
    [ends] = server.pipeline([["HPEXPIRETIME", key, "FIELDS", len(values), *values]])
    if isinstance(ends, ReplyError) and "unknown command" in str(ends):
        ends = [-1] * len(values)
    return {
        (key, field): Item(value, min(expiry, seconds(end)))
        for (field, value), end in zip(values.items(), ends, strict=True)
        if end != -2
    }


def read(server: Client) -> Contents:
    keys = server("KEYS", "*")
    kinds = server.pipeline([["TYPE", key] for key in keys])
    reads = [READS.get(kind, ["TYPE"]) for kind in kinds]
    replies = server.pipeline([[it[0], key, *it[1:]] for key, it in zip(keys, reads, strict=True)])
    ends = server.pipeline([["PEXPIRETIME", key] for key in keys])
    contents: Contents = {}
    for key, kind, reply, end in zip(keys, kinds, replies, ends, strict=True):
        if end == -2 or (kind == "hash" and not reply):
            continue
        if kind == "hash":
            contents |= read_fields(server, key, pairs(reply), seconds(end))
        else:
            contents[(key,)] = Item((kind, comparable(server, key, kind, reply)), seconds(end))
    for library in map(pairs, server("FUNCTION", "LIST", "WITHCODE")):
        contents["function", "library", library["library_name"]] = Item(library["library_code"])
    return contents


def differences(source: Contents, copy: Contents, slack: float) -> Iterator[tuple[str, str]]:
    """Yields each key that differs, and how. Expiry times may differ by `slack` seconds."""
    now = time.time()
    for name in sorted(source.keys() | copy.keys()):
        theirs = source.get(name)
        ours = copy.get(name)
        if theirs and ours:
            expires_alike = math.isclose(theirs.expiry, ours.expiry, rel_tol=0, abs_tol=slack)
            is_equal = theirs.value == ours.value and expires_alike
        else:
            # One side was read before the item expired, and the other side after.
            is_equal = (theirs or ours).expiry < now + slack
        if not is_equal:
            yield name[0], f"{name}: the source has {theirs!a:.500}, and raftkv {ours!a:.500}"
