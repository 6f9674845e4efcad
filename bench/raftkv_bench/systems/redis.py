"""Redis clients, against redis-server or against raftkv."""

from collections.abc import Sequence
from contextlib import ExitStack
from hashlib import sha1
from pathlib import Path
from typing import Literal

from testbed.processes import Command, RunError, call, finish, spawn

from .. import resp
from ..builds import tool
from ..load import VALUE_BYTES, Load
from ..report import Figures, parse_fields, parse_redis_csv
from .base import System
from .raftkv import Raftkv

# A fixed window: counts a request, and says whether it is within the limit.
LIMITER = (
    "local n = redis.call('INCR', KEYS[1]) "
    "if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end "
    "return {n <= tonumber(ARGV[2]) and 1 or 0, redis.call('PTTL', KEYS[1])}"
)
COMMANDS: dict[str, Command] = {
    "put": ("-t", "set"),
    "expiring": ("SET", "key:__rand_int__", "v" * VALUE_BYTES, "EX", 3600),
    "get": ("-t", "get"),
    "lrange": ("LRANGE", "list", 0, 299),
    "script": ("EVALSHA", sha1(LIMITER.encode()).hexdigest(), 1, "limit", 1000, 100),
}


def prepare_commands(system: System) -> None:
    """Creates the list and the script that `COMMANDS` use."""
    push = b"RPUSH list" + (b" " + b"v" * VALUE_BYTES) * 300 + b"\r\n"
    load = f'SCRIPT LOAD "{LIMITER}"\r\n'.encode()
    replies = resp.exchange(system.port(system.leader()), [push, load])
    if replies[0] != b":300\r\n" or not replies[1].startswith(b"$40\r\n"):
        raise RunError(f"unexpected Redis replies: {replies!r}")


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
            *(tool("redis-benchmark"), "--csv"),
            *("-c", load.connections // len(ports), "-P", load.clients // load.connections),
            *("-n", each, "-d", load.value_bytes, "-r", load.keys, "-h", "127.0.0.1"),
        ]
        with ExitStack() as stack:
            commands = [[*command, "-p", port, *COMMANDS[load.kind]] for port in ports]
            children = [stack.enter_context(spawn(words)) for words in commands]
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
        return "redis-benchmark"

    def load(self, load: Load, seconds: float) -> Figures:
        return self.benchmark.run([self.port(1)], load, seconds)


class ReplicatedRedis(Redis):
    """A primary with two replicas. All sync every write, but the primary waits for no replica."""

    name = "replicated Redis"
    size = 3

    def server_command(self, node: int) -> Command:
        self.servers.data(node).mkdir(exist_ok=True)
        own = ["--dir", self.servers.data(node), "--repl-diskless-sync-delay", 0]
        primary = ["--replicaof", "127.0.0.1", self.peer_port(1)] if node > 1 else []
        return [*super().server_command(node), *own, *primary]

    def probe(self) -> bool:
        # A replica syncs no write until it has rewritten its log after the first transfer.
        ready = {b"aof_enabled:1", b"aof_rewrite_in_progress:0", b"aof_rewrite_scheduled:0"}
        infos = [resp.exchange(self.port(node), [b"INFO\r\n"])[0] for node in self.founders]
        if not all(ready <= set(info.split()) for info in infos):
            return False
        replies = resp.exchange(self.port(1), [b"SET probe x\r\n", b"WAIT 2 100\r\n"])
        return replies == [resp.OK, b":2\r\n"]

    def has_waitaof(self) -> bool:
        return resp.exchange(self.port(1), [b"WAITAOF 0 0 1\r\n"])[0].startswith(b"*")


class RaftkvResp(Raftkv):
    """raftkv under Redis clients."""

    def __init__(
        self,
        via: Literal["leader", "follower", "all"] = "leader",
        size: int = 3,
        name: str = "raftkv",
        binaries: Path | None = None,
        flags: Command = (),
    ) -> None:
        super().__init__(*flags, name=name, size=size, binaries=binaries)
        self.via, self.benchmark = via, RedisBenchmark()

    def probe(self) -> bool:
        # A native write would make the history grow, which a cluster of Redis clients never pays.
        ports = (self.port(node) for node in self.nodes.keys() - self.exited())
        return resp.pipeline(next(ports), [b"SET probe x\r\n"])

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
