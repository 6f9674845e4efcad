"""The processes of a move: Redis, raftkv and the import."""

import os
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Lock

from redis_client import Client
from relay import Relay
from testbed.processes import HOST, Command, Process, end, free_ports, member_list, spawn, wait_for

PROGRAMS = Path(os.environ["RAFTKV_BIN_DIR"])
PORTS = free_ports(int(os.environ.get("RAFTKV_CLIENT_PORTS", "7401")))
PORTS_LOCK = Lock()
# Seconds. The import may itself wait a minute for each side.
PATIENCE = 240


def free_port() -> int:
    with PORTS_LOCK:
        return next(PORTS)


class Sandbox(ExitStack):
    """Owns the processes and relays of one scenario."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory

    def spawn(self, name: str, command: Command) -> Process:
        with (self.directory / f"{name}.log").open("a") as log:
            return self.enter_context(spawn(command, log))

    def relay(self, target: int) -> Relay:
        return self.enter_context(closing(Relay(free_port(), target)))


class Server(Client):
    def __init__(self, sandbox: Sandbox, kind: str) -> None:
        super().__init__(free_port())
        self.sandbox = sandbox
        self.directory = sandbox.directory / f"{kind}-{self.port}"
        self.directory.mkdir()
        self.command: list[object] = []

    def start(self) -> None:
        self.process = self.sandbox.spawn(self.directory.name, self.command)
        wait_for(f"{self.directory.name} to start", lambda: self("PING"))

    def stop(self) -> None:
        self.process.terminate()
        wait_for(f"{self.directory.name} to stop", lambda: self.process.poll() is not None)

    def kill(self) -> None:
        end(self.process)


class Redis(Server):
    def __init__(self, sandbox: Sandbox, *options: object) -> None:
        super().__init__(sandbox, "redis")
        self.command = [
            *["redis-server", "--bind", HOST, "--port", self.port, "--dir", self.directory],
            *["--save", "", "--repl-diskless-sync-delay", 0, "--shutdown-timeout", 0],
            # Approximate trimming removes only whole nodes.
            *["--stream-node-max-entries", 4, *options],
        ]
        self.start()

    def add_replica(self) -> "Redis":
        replica = Redis(self.sandbox, "--replicaof", HOST, self.port, "--repl-diskless-sync", "no")
        replica.catch_up(self)
        return replica

    def catch_up(self, primary: Client) -> None:
        count = primary("INCR", "replicated")
        wait_for("the replica", lambda: self("GET", "replicated") == str(count))


class Cluster:
    """raftkv. Its nodes advertise relays, which only the import uses."""

    def __init__(self, sandbox: Sandbox, size: int) -> None:
        self.nodes = [Server(sandbox, "node") for _ in range(size)]
        self.relays = [sandbox.relay(node.port) for node in self.nodes]
        self.addresses = [f"{HOST}:{relay.port}" for relay in self.relays]
        direct = {number: f"{HOST}:{node.port}" for number, node in enumerate(self.nodes, 1)}
        for number, node in enumerate(self.nodes, 1):
            peers = ",".join(f"{peer}={direct[peer]}" for peer in direct if peer != number)
            node.command = [
                *[PROGRAMS / "kvnode", "--id", number, "--data", node.directory],
                *["--cluster", member_list(self.addresses), "--listen", direct[number]],
                f"--memory-limit={100 // len(self.nodes)}%",
                *(["--reach", peers] if peers else []),
            ]
            node.start()
        # A new cluster refuses this command until it has raised its version.
        wait_for("the cluster version", lambda: self.leader()("DELEX", "none") == 0)

    def leader(self) -> Server:
        def find() -> Server | None:
            running = (node for node in self.nodes if node.process.poll() is None)
            leaders = (node for node in running if "raft_role:leader" in node("INFO", "raft"))
            return next(leaders, None)

        return wait_for("a leader", find)


class Import:
    def __init__(self, sandbox: Sandbox, cluster: Cluster, port: int, *options: str) -> None:
        name = f"import-{len(list(sandbox.directory.glob('import-*')))}"
        self.log = sandbox.directory / f"{name}.log"
        kvcli = [PROGRAMS / "kvcli", "--cluster", ",".join(cluster.addresses), "--timeout", "60s"]
        self.process = sandbox.spawn(name, [*kvcli, "import", f"redis://{HOST}:{port}", *options])

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def is_ready(self) -> bool:
        """Whether it has told the operator to stop the writers, or has ended."""
        return b"Ctrl-C" in self.log.read_bytes() or self.has_ended()

    def await_ready(self) -> None:
        wait_for("the import to be ready for the switch", self.is_ready, PATIENCE)

    def exit_code(self) -> int:
        wait_for("the import to end", self.has_ended, PATIENCE)
        return self.process.returncode

    def finish(self) -> int:
        self.await_ready()
        self.process.terminate()
        return self.exit_code()
