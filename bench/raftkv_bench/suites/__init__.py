"""All suites, in the order of the results page. A suite's docstring introduces its section."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from ..builds import OPTIMISATIONS
from ..load import BASIC, COORDINATION, GRPC, RESP
from ..run import Run
from . import capacity, collections, faults, speed, state


class Suite(NamedTuple):
    measure: Callable[[Run], None]
    # The names that --only accepts.
    rows: Collection[str]
    # Whether it runs when no suite is named.
    default: bool = True


SUITES = {
    "throughput": Suite(speed.throughput, BASIC),
    "redis": Suite(speed.redis, RESP),
    "grpc": Suite(speed.grpc, [*GRPC, "list", "memory"], default=False),
    "failover": Suite(faults.failover, ("kill", "freeze", "term")),
    "memory": Suite(state.memory, ("restart", "leased", "idle")),
    "verify": Suite(state.verify, ("verify",)),
    "machine": Suite(speed.machine, ("floor",)),
    "coordination": Suite(speed.coordination, COORDINATION),
    "scaling": Suite(speed.scaling, ("half", "mixed", "sizes", "clients", "nodes", "keys")),
    "degraded": Suite(faults.degraded, ("degraded",)),
    "cost": Suite(capacity.cost, ("cpu", "get", "restart"), default=False),
    "collections": Suite(collections.collections, collections.ROWS, default=False),
    "overload": Suite(capacity.overload, capacity.SIZES, default=False),
    "migration": Suite(capacity.migration, ("import",), default=False),
    "forwarding": Suite(speed.forwarding, RESP, default=False),
    "tls": Suite(speed.tls, BASIC, default=False),
    "snapshots": Suite(state.snapshots, ("keys", "steady", "behind"), default=False),
    "scans": Suite(state.scans, ("scans",), default=False),
    "members": Suite(faults.members, faults.CHANGES, default=False),
    "compare": Suite(speed.compare, BASIC, default=False),
    "tuning": Suite(speed.tuning, OPTIMISATIONS, default=False),
}
