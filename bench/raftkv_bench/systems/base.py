"""Server processes and their data, with the operations that suites need from every system."""

import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import mean

from testbed.processes import Command, Process, RunError, Servers, call, finish, spawn, wait_for

from .. import host, relay
from ..load import Load
from ..report import Figures, parse_figures

FAULT_DELAY_SECONDS = 0.5


class System(ABC):
    """Nodes on loopback, numbered from 1. `flags` are passed to every server."""

    name: str
    size = 3
    # The delay between nodes in each direction, for systems that dial `peer_port`.
    delay_us = 0

    def __init__(self, *flags: object) -> None:
        self.flags = flags
        self.nodes: dict[int, Process] = {}

    def start(self, data: Path, ports: Iterator[int], cleanup: ExitStack) -> None:
        self.data = data
        self.servers = cleanup.enter_context(Servers(data))
        self.nodes = self.servers.running
        self.ports: dict[tuple[int, str], int] = defaultdict(lambda: next(ports))
        if self.delay_us:
            # There is no node 0: its route serves to measure the round trip.
            routes = {self.peer_port(node): self.port(node) for node in (0, *self.founders)}
            self.relay = cleanup.enter_context(relay.running(self.delay_us, routes))
        self.boot()

    @abstractmethod
    def version(self) -> str: ...

    @abstractmethod
    def server_command(self, node: int) -> Command: ...

    @abstractmethod
    def probe(self) -> bool:
        """Attempts one write."""

    @abstractmethod
    def fill(self, keys: int) -> None:
        """Writes every key once."""

    @abstractmethod
    def load(self, load: Load, seconds: float) -> Figures: ...

    @abstractmethod
    def generator(self, load: Load) -> str:
        """Names the program that generates `load`."""

    @property
    def founders(self) -> range:
        return range(1, self.size + 1)

    def port(self, node: int, purpose: str = "client") -> int:
        return self.ports[node, purpose]

    def leader_port(self) -> int:
        return self.port(self.leader())

    def peer_port(self, node: int) -> int:
        """Returns the port at which the other nodes reach this one."""
        return self.port(node, "relay" if self.delay_us else "client")

    def round_trip_us(self) -> float:
        return relay.round_trip_us(self.peer_port(0), self.port(0))

    def address(self, node: int, purpose: str = "client") -> str:
        return f"127.0.0.1:{self.port(node, purpose)}"

    def launch(self, node: int, command: Command = ()) -> None:
        self.servers.launch(node, command or self.server_command(node))

    def boot(self) -> None:
        """Launches all founders and waits for the first successful write."""
        for node in self.founders:
            self.launch(node)
        self.servers.await_start(self.probe, 600)

    def exited(self) -> list[int]:
        return self.servers.exited()

    def kill(self, node: int) -> None:
        self.servers.kill(node)

    def restart_ms(self) -> float:
        """Returns the time from SIGKILL of all nodes to the first successful write."""
        start = time.monotonic()
        for child in self.nodes.values():
            child.kill()
        for node in self.founders:
            self.kill(node)
        self.boot()
        return (time.monotonic() - start) * 1000

    def leader(self) -> int:
        return 1

    def term(self) -> int:
        """Returns a number that grows with each election, where the system reports one."""
        return 0

    def settle(self) -> None:
        """Waits until every node has applied what the leader has now."""

    def offer(self, load: Load, seconds: float) -> Figures:
        """Like `load`, for puts that may all fail."""
        return self.load(load, seconds)

    def pids(self) -> list[int]:
        return [child.pid for child in self.nodes.values()]

    def await_idle(self) -> None:
        """Waits until background work such as a snapshot has ended, and two seconds more."""

        def used_us() -> float:
            return sum(map(host.process_cpu_us, self.pids()))

        def is_idle() -> bool:
            before = used_us()
            time.sleep(2)
            # 7 % of a core: above an idle debug build, and below a throttled snapshot.
            return used_us() - before < 140_000 * self.size

        wait_for("idle nodes", is_idle, 600)

    def memory_mib(self) -> float:
        return mean(int(host.proc_field(f"{pid}/status", "VmRSS")) / 1024 for pid in self.pids())

    def counters(self) -> Figures:
        each = {f"node{n}_cpu_us": host.process_cpu_us(c.pid) for n, c in self.nodes.items()}
        if self.delay_us:
            each["relay_us"] = host.process_cpu_us(self.relay.pid)
        return host.counters(self.pids(), self.data) | each

    def measure(self, load: Load, seconds: float) -> Figures:
        """Warms up, runs `load`, and adds the servers' resource use per request."""
        self.load(load, min(1, seconds / 5))
        before, began = self.counters(), host.children_cpu_us()
        figures = self.load(load, seconds)
        after, used = self.counters(), host.children_cpu_us() - began
        if not figures["requests"] or self.exited():
            raise RunError(f"{self.name} failed under {load}")
        figures.setdefault("generator_us", used / figures["requests"])
        return figures | {key: (after[key] - before[key]) / figures["requests"] for key in after}


class Cluster(System):
    """A system with a leader and a changeable membership."""

    # How long after a node's start or death the cluster may refuse a membership change.
    settle_seconds = 1

    @abstractmethod
    def applied(self, node: int) -> int: ...

    @abstractmethod
    def leads(self, node: int) -> bool: ...

    @abstractmethod
    def load_command(self, load: Load, seconds: float) -> Command: ...

    @abstractmethod
    def add(self, node: int) -> None:
        """Starts a new node and waits until it votes."""

    @abstractmethod
    def remove(self, node: int) -> None: ...

    @abstractmethod
    def replace(self, node: int) -> None:
        """Replaces a dead node by an empty one at another address, and waits until it votes."""

    def leader(self) -> int:
        return wait_for("a leader", lambda: next(filter(self.leads, self.nodes), None))

    def follower(self) -> int:
        return self.leader() % self.size + 1

    def catch_up(self, node: int, command: Command = ()) -> None:
        """Launches a stopped node and waits until it has applied what the leader has now."""
        target = self.applied(self.leader())
        self.launch(node, command)
        wait_for("a follower to catch up", lambda: self.applied(node) >= target)

    def settle(self) -> None:
        target = self.applied(self.leader())
        wait_for("all nodes", lambda: min(map(self.applied, self.nodes)) >= target, 600)

    def leader_first(self) -> str:
        return ",".join(map(self.address, dict.fromkeys([self.leader(), *self.nodes])))

    def load(self, load: Load, seconds: float) -> Figures:
        return parse_figures(call(*self.load_command(load, seconds)))

    def disturb(self, load: Load, seconds: float, action: Callable[[], object]) -> Figures:
        """Runs `action` under load. The load lasts `seconds` from the start of the action."""
        with spawn(self.load_command(load, FAULT_DELAY_SECONDS + seconds)) as child:
            time.sleep(FAULT_DELAY_SECONDS)
            duration = host.elapsed_ms(action)
            return parse_figures(finish(child)) | {"duration_ms": duration}
