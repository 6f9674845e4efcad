"""A raftkv cluster under native clients."""

import json
import math
import re
import shutil
from contextlib import closing
from datetime import datetime
from http.client import HTTPConnection
from pathlib import Path

from testbed.processes import Command, RunError, call, member_list, spawn, wait_for

from .. import builds
from ..load import PATIENCE_SECONDS, Load
from ..report import Figures, parse_fields, parse_figures
from .base import Cluster


class Raftkv(Cluster):
    def __init__(
        self,
        *flags: object,
        name: str = "raftkv",
        size: int = 3,
        binaries: Path | None = None,
        client_flags: Command = (),
    ) -> None:
        super().__init__(*flags)
        self.name, self.size, self.client_flags = name, size, client_flags
        self.binaries = binaries or builds.current()

    def version(self) -> str:
        return "raftkv " + call(self.binaries / "kvnode", "--version").split()[1]

    def node_command(self, node: int, *membership: str) -> Command:
        return self.servers.kvnode(self.binaries, node, *membership, *self.flags)

    def server_command(self, node: int) -> Command:
        members = member_list(map(self.address, self.founders))
        peers = ",".join(f"{n}=127.0.0.1:{self.peer_port(n)}" for n in self.founders if n != node)
        reach = ["--reach", peers] if self.delay_us else []
        return self.node_command(node, "--cluster", members, *reach)

    def kvcli(self, *args: object, servers: str = "", timeout: str = "60s") -> Command:
        servers = servers or ",".join(map(self.address, self.nodes))
        options = ["--cluster", servers, "--timeout", timeout, "-o", "raw", *self.client_flags]
        return [self.binaries / "kvcli", *options, *args]

    def ask(self, *args: object) -> str:
        return call(*self.kvcli(*args))

    def describe(self, node: int, *args: str, servers: str = "") -> dict[str, str]:
        """Returns a node's line in a listing, even if kvcli fails because another node is down."""
        with spawn(self.kvcli(*args, servers=servers, timeout="2s")) as child:
            lines = map(parse_fields, child.communicate()[0].splitlines())
        return next((line for line in lines if line.get("id") == str(node)), {})

    def status(self, node: int, field: str) -> str:
        def read() -> str | None:
            return self.describe(node, "status", servers=self.address(node)).get(field)

        return wait_for(f"{field} of node {node}", read)

    def metrics_page(self, node: int) -> str:
        with closing(HTTPConnection(self.address(node), timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()

    def metrics(self, node: int) -> Figures:
        """Returns the last sample of each metric, by its name without `raftkv_`."""
        samples = re.findall(r"^raftkv_(\w+).* (\S+)$", self.metrics_page(node), re.MULTILINE)
        return {name: float(value) for name, value in samples}

    def leads(self, node: int) -> bool:
        return self.status(node, "role") == "leader"

    def applied(self, node: int) -> int:
        return int(self.status(node, "applied"))

    def term(self) -> int:
        running = self.nodes.keys() - self.exited()
        return max((int(self.status(node, "term")) for node in running), default=0)

    def log(self, node: int) -> str:
        return self.servers.log(node).read_text()

    def election_times(self) -> list[float]:
        """Returns when nodes won elections, in wall-clock seconds rounded down to 1 ms."""
        logs = "".join(map(self.log, self.founders))
        stamps = re.findall(r"^\[(\S+)Z .*\] leader in term ", logs, re.MULTILINE)
        return [datetime.fromisoformat(f"{stamp}+00:00").timestamp() for stamp in stamps]

    def snapshots_received(self, node: int) -> int:
        lines = self.log(node).splitlines()
        return sum("snapshot" in line and "received" in line for line in lines)

    def probe(self) -> bool:
        call(*self.kvcli("put", "probe", "x", timeout="2s"))
        return True

    def fill(self, keys: int) -> None:
        self.ask("bench", "--prefill", f"--keys={keys}", "--count=1", "--warm-up=0")

    def fill_leased(self, keys: int) -> None:
        """Writes every key once, attached to one of 1,000 leases."""
        call(builds.tool("leases_and_watches"), self.leader_first(), "fill", keys)

    def generator(self, load: Load) -> str:
        if load.kind in ("renew", "watch"):
            return "leases_and_watches"
        return str(self.binaries / "kvcli")

    def load_command(self, load: Load, seconds: float) -> Command:
        if load.kind in ("renew", "watch"):
            shape = [load.kind, load.clients, load.connections, math.ceil(seconds)]
            return [builds.tool(self.generator(load)), self.leader_first(), *shape]
        return self.kvcli(*self.bench_arguments(load, seconds))

    def bench_arguments(self, load: Load, seconds: float) -> Command:
        return [
            *("bench", "-m", load.kind, "-c", load.clients, "-s", seconds, "-w", 0),
            *("-k", load.keys, "-v", load.value_bytes, "-d", load.distribution),
            "--threads" if load.threads else f"--connections={load.connections}",
            *([f"--rate={load.rate}"] if load.rate else []),
        ]

    def offer(self, load: Load, seconds: float) -> Figures:
        report = self.data / "report.json"
        arguments = [*self.bench_arguments(load, seconds), "--json", report]
        # kvcli fails if no request succeeded, but still reports.
        with spawn(self.kvcli(*arguments, timeout=f"{PATIENCE_SECONDS}s")) as child:
            line, errors = child.communicate()
        if not line:
            raise RunError(f"{self.name} failed under {load}: {errors}")
        # The line rounds to whole requests per second, which is too coarse for large values.
        return parse_figures(line) | {"throughput": json.loads(report.read_text())["throughput"]}

    def rejoin(self, node: int, command: Command = ()) -> None:
        """Launches a node with an empty data directory and waits until that directory votes."""
        old = self.directory_id(node)
        shutil.rmtree(self.servers.data(node), ignore_errors=True)
        self.launch(node, command)
        self.await_vote(node, old)

    def directory_id(self, node: int) -> str | None:
        return self.describe(node, "member", "list").get("folder")

    def await_vote(self, node: int, old: str | None) -> None:
        """Waits until the node votes with another data directory than `old`."""

        def votes() -> bool:
            member = self.describe(node, "member", "list")
            return member.get("role") == "voter" and member.get("folder") != old

        wait_for(f"node {node} to vote", votes, 300)

    def add(self, node: int) -> None:
        membership = ["--join", self.leader_first(), "--listen", self.address(node)]
        self.rejoin(node, self.node_command(node, *membership))

    def remove(self, node: int) -> None:
        self.ask("member", "remove", node)

    def replace(self, node: int) -> None:
        del self.ports[node, "client"]
        self.add(node)
