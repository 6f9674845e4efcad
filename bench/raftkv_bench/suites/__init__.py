"""All suites, in the order of the results page. A suite's docstring introduces its section."""

from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from ..builds import OPTIMISATIONS
from ..load import BASIC, COORDINATION, GRPC, NATIVE, REDIS, RESP
from ..run import Run
from . import (
    apps,
    capacity,
    collections,
    compare,
    failover,
    faults,
    features,
    instructions,
    neighbours,
    overhead,
    quota,
    reads,
    rewrites,
    shapes,
    size,
    speed,
    state,
    threads,
)


class Suite(NamedTuple):
    title: str
    measure: Callable[[Run], None]
    # The names that --only accepts.
    rows: Collection[str]
    # Whether it runs when no suite is named.
    default: bool = True
    # Rows that repeat another section's load, and so run only if --only names them.
    on_request: Sequence[str] = ()
    # Whether it also measures the build that --old names.
    paired: bool = False


SUITES = {
    "grpc": Suite("Against etcd", speed.grpc, [*GRPC, "list", "memory"], on_request=["memory"]),
    "redis": Suite("Against Redis", speed.redis, REDIS),
    "apps": Suite("Against replicated Redis", apps.apps, apps.ROWS, default=False, paired=True),
    "overhead": Suite(
        "Extra commits and repeated work",
        overhead.overhead,
        overhead.ROWS,
        default=False,
        paired=True,
    ),
    "features": Suite(
        "Single features", features.features, features.ROWS, default=False, paired=True
    ),
    "throughput": Suite("Native clients", speed.throughput, NATIVE),
    "failover": Suite("Losing the leader", failover.failover, failover.ROWS),
    "reads": Suite("Reads at followers", reads.reads, reads.SIZES),
    "memory": Suite("Memory and restart", state.memory, ("restart", "leased", "idle")),
    "size": Suite("Large stores", size.size, ("size",), default=False),
    "quota": Suite("A full store under a memory limit", quota.quota, ("quota",), default=False),
    "rewrites": Suite(
        "Disk writes and restart of a full store",
        rewrites.rewrites,
        rewrites.ROWS,
        default=False,
        paired=True,
    ),
    "collections": Suite(
        "Redis collections",
        collections.collections,
        collections.ROWS,
        default=False,
        on_request=["default"],
    ),
    "shapes": Suite("Realistic data", shapes.shapes, shapes.ROWS, default=False, paired=True),
    "coordination": Suite(
        "Native transactions, leases and watches", speed.coordination, COORDINATION
    ),
    "scaling": Suite(
        "Value size, clients, nodes and keys",
        speed.scaling,
        ("half", "mixed", "sizes", "clients", "nodes", "keys"),
    ),
    "forwarding": Suite(
        "Redis clients at other nodes", speed.forwarding, RESP, default=False, on_request=["GET64"]
    ),
    "tls": Suite("The cost of TLS", speed.tls, BASIC, default=False),
    "threads": Suite(
        "Several event loops", threads.threads, threads.ROWS, default=False, paired=True
    ),
    "overload": Suite("Overload", capacity.overload, capacity.SIZES, default=False),
    "degraded": Suite("A failed or slow follower", faults.degraded, ("degraded",)),
    "members": Suite("Membership changes", faults.members, faults.CHANGES, default=False),
    "snapshots": Suite("Snapshots", state.snapshots, ("keys", "steady", "behind"), default=False),
    "scans": Suite("Writes during scans", state.scans, ("scans",), default=False),
    "neighbours": Suite(
        "Writes beside expensive requests",
        neighbours.neighbours,
        neighbours.ROWS,
        default=False,
        paired=True,
    ),
    "verify": Suite("Replica verification", state.verify, ("verify",)),
    "migration": Suite(
        "Import and export",
        capacity.migration,
        ("import", "redis", "switch", "etcd"),
        default=False,
    ),
    "machine": Suite("Disk and network latency", speed.machine, ("floor",)),
    "cost": Suite("Cost of one node", capacity.cost, ("cpu", "get", "restart"), default=False),
    "compare": Suite(
        "Two builds compared", compare.compare, compare.ROWS, default=False, paired=True
    ),
    "instructions": Suite(
        "Instructions per request",
        instructions.instructions,
        instructions.ROWS,
        default=False,
        paired=True,
    ),
    "tuning": Suite("Automatic optimisations", speed.tuning, OPTIMISATIONS, default=False),
}

# The suites of bench/RESULTS.md, which the README and the sizing page cite, with the fewest rounds.
PUBLISHED = {
    "grpc": 3,
    "redis": 3,
    "apps": 3,
    "throughput": 3,
    "failover": 3,
    "memory": 3,
    "size": 1,
}
