"""Redis clients, against one redis-server or against raftkv."""

from collections.abc import Sequence
from contextlib import ExitStack
from typing import Literal

from .. import resp
from ..builds import tool
from ..host import Command, call, finish, spawn
from ..load import Load
from ..report import Figures, parse_fields, parse_figures, parse_redis_csv
from .base import System
from .raftkv import Raftkv


class RedisBenchmark:
    """Runs redis-benchmark, which counts requests, for about a given time."""

    def __init__(self) -> None:
        self.rates: dict[Load, float] = {}

    def run(self, ports: Sequence[int], load: Load, seconds: float) -> Figures:
        """Divides the connections among `ports`, and reports the slowest port's latencies."""
        ports = ports[: load.connections]
        # The first run of a load is a warm-up, which calibrates the next one.
        requests = max(self.rates.get(load, 0) * seconds, load.clients * 20 + 200)
        each = int(requests / len(ports))
        command = [
            *(tool("redis-benchmark"), "--csv", "-t", "set" if load.kind == "put" else "get"),
            *("-c", load.connections // len(ports), "-P", load.clients // load.connections),
            *("-n", each, "-d", load.value_bytes, "-r", load.keys, "-h", "127.0.0.1"),
        ]
        with ExitStack() as stack:
            children = [stack.enter_context(spawn([*command, "-p", port])) for port in ports]
            results = [parse_redis_csv(finish(child)) for child in children]
        slowest = min(results, key=lambda figures: figures["throughput"])
        self.rates[load] = slowest["throughput"] * len(ports)
        return slowest | {"throughput": self.rates[load], "requests": each * len(ports)}


class Redis(System):
    """One unreplicated server that syncs every write before it replies."""

    name = "Redis"
    size = 1

    def __init__(self, *flags: object) -> None:
        super().__init__(*flags)
        self.benchmark = RedisBenchmark()

    def version(self) -> str:
        return "Redis " + parse_fields(call(tool("redis-server"), "--version"))["v"]

    def server_command(self, node: int) -> Command:
        place = ["--bind", "127.0.0.1", "--port", self.port(node), "--dir", self.data]
        durability = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
        return [tool("redis-server"), *place, *durability, *self.flags]

    def probe(self) -> bool:
        return resp.pipeline(self.port(1), [b"SET probe x\r\n"])

    def fill(self, keys: int) -> None:
        resp.fill(self.port(1), keys)

    def offer(self, load: Load, seconds: float) -> Figures:
        return resp.offer(self.port(1), load, seconds)

    def generator(self, load: Load) -> str:
        return "redis_threads" if load.threads else "redis-benchmark"

    def load(self, load: Load, seconds: float) -> Figures:
        if not load.threads:
            return self.benchmark.run([self.port(1)], load, seconds)
        shape = [load.kind, load.clients, seconds, load.keys]
        return parse_figures(call(tool("redis_threads"), self.address(1), *shape))


class RaftkvResp(Raftkv):
    """raftkv under Redis clients."""

    def __init__(self, via: Literal["leader", "follower", "all"] = "leader", size: int = 3) -> None:
        super().__init__(name=f"raftkv, {via if size > 1 else 'one node'}", size=size)
        self.via, self.benchmark = via, RedisBenchmark()

    def fill(self, keys: int) -> None:
        resp.fill(self.port(self.leader()), keys)

    def offer(self, load: Load, seconds: float) -> Figures:
        return resp.offer(self.port(self.leader()), load, seconds)

    def generator(self, load: Load) -> str:
        return "redis-benchmark"

    def load(self, load: Load, seconds: float) -> Figures:
        nodes = list(self.nodes)
        if self.via != "all":
            nodes = [self.leader() if self.via == "leader" else self.follower()]
        return self.benchmark.run([self.port(node) for node in nodes], load, seconds)
