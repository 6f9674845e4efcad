"""Processes, ports and clusters for the suites. Everything listens on loopback."""

import os
import queue
import signal
import socket
import subprocess
import sys
import threading
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import cached_property, partial
from pathlib import Path
from typing import Any, TypeVar

import grpc
from grpc_client import TIMEOUT, Client
from testbed import processes
from testbed.processes import HOST, Command, Process, Servers, end, environment, member_list, spawn

NODES = (0, 1, 2)
ON_ETCD = os.environ.get("RAFTKV_CLIENT_STORE") == "etcd"

T = TypeVar("T")


def say(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


def setting(name: str) -> int:
    return int(os.environ[f"RAFTKV_CLIENT_{name}"])


def equal(actual: object, expected: object) -> None:
    assert actual == expected, f"got {actual!r:.2000}, expected {expected!r:.2000}"


def contains(text: str, part: str) -> None:
    assert part in text, f"{part!r} is not in {text!r}"


def wait_for(what: str, probe: Callable[[], T | None], seconds: float = TIMEOUT) -> T:
    """Polls until the probe returns a true value. A server may be unreachable meanwhile."""
    return processes.wait_for(what, probe, seconds, (OSError, grpc.RpcError))


def execute(command: Command, stdin: str = "", fails: bool = False, **variables: Any) -> str:
    """Returns the command's output; with its error output if it is expected to fail."""
    with spawn(command, stdin=subprocess.PIPE, variables=variables) as child:
        output, errors = child.communicate(stdin, 3 * TIMEOUT)
    both = output + errors
    assert (child.returncode != 0) == fails, f"{command} exited with {child.returncode}: {both}"
    return (both if fails else output).strip()


def run_checks(checks: Iterable[Callable[[T], None]], argument: T) -> list[str]:
    """Runs every check, and returns the names of those that failed."""
    failed = []
    for check in checks:
        try:
            check(argument)
            say(f"{check.__name__}: ok")
        except Exception:  # noqa: BLE001 (each library has its own errors)
            traceback.print_exc()
            failed.append(check.__name__)
    return failed


class Background:
    """A running command whose output is read line by line."""

    def __init__(self, command: Command) -> None:
        self.process = subprocess.Popen(
            command, env=environment(), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True
        )
        self.lines: queue.Queue[str | None] = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self) -> "Background":  # noqa: PYI034 (Self needs Python 3.11)
        return self

    def __exit__(self, *_: object) -> None:
        end(self.process)

    def _read(self) -> None:
        for line in self.process.stdout or ():
            self.lines.put(line.rstrip("\n"))
        self.lines.put(None)

    def read(self, count: int = 1) -> list[str]:
        lines: list[str] = []
        while len(lines) < count:
            try:
                line = self.lines.get(timeout=TIMEOUT)
            except queue.Empty:
                raise TimeoutError(f"{self.process.args!r} printed only {lines}") from None
            assert line is not None, f"{self.process.args!r} ended after {lines}"
            lines.append(line)
        return lines

    def interrupt(self) -> None:
        self.process.send_signal(signal.SIGINT)
        self.process.wait(TIMEOUT)


class Sandbox(ExitStack):
    """A folder and 30 ports. What was started in it is stopped when it is left."""

    def __init__(self, folder: Path, first_port: int) -> None:
        super().__init__()
        self.folder = folder
        self._ports = iter(range(first_port, first_port + 30))

    def port(self) -> int:
        return next(self._ports)

    def spawn(self, name: str, command: Command, **options: Any) -> Process:
        with (self.folder / f"{name}.log").open("a") as log:
            return self.enter_context(spawn(command, log, cwd=self.folder, **options))

    def cluster(self, **settings: Any) -> "Cluster":
        """The store under test. The settings are kvnode's environment variables."""
        return Etcd(self, 3) if ON_ETCD else Raftkv(self, **settings)

    def production(self) -> "Cluster":
        """The store for an application. A real etcd has neither TLS nor users."""
        return Etcd(self, 3) if ON_ETCD else Production(self)

    def show_logs(self) -> None:
        for log in sorted([*self.folder.glob("*.log"), *self.folder.glob("*/node-*.log")]):
            say(f"the end of {log.relative_to(self.folder)}:")
            for line in log.read_text(errors="replace").splitlines()[-5:]:
                say(f"  {line:.300}")


class Cluster(ABC):
    """Nodes are numbered from 0, and their servers from 1."""

    def __init__(self, sandbox: Sandbox, size: int) -> None:
        self.sandbox = sandbox
        self.ports = [sandbox.port() for _ in range(size)]
        self.addresses = [f"{HOST}:{port}" for port in self.ports]
        self.urls = [f"http://{address}" for address in self.addresses]
        self.credentials: grpc.ChannelCredentials | None = None
        self.folder = sandbox.folder / f"{type(self).__name__.lower()}-{self.ports[0]}"
        self.folder.mkdir()
        self.servers = sandbox.enter_context(Servers(self.folder))
        self.settings: dict[str, str] = {}

    @cached_property
    def clients(self) -> list[Client]:
        clients = [Client(address, self.credentials) for address in self.addresses]
        for client in clients:
            self.sandbox.callback(client.channel.close)
        return clients

    @abstractmethod
    def server_command(self, node: int) -> Command: ...

    def start(self) -> None:
        for node in range(len(self.ports)):
            self.restart(node)

    def kill(self, node: int) -> None:
        self.servers.kill(node + 1)

    def restart(self, node: int) -> None:
        """Starts a node that is down, and waits until it listens."""

        def listens() -> bool:
            with socket.create_connection((HOST, self.ports[node]), TIMEOUT):
                return True

        self.servers.launch(node + 1, self.server_command(node), **self.settings)
        self.servers.await_start(listens, TIMEOUT)

    def pause(self, node: int) -> None:
        self.servers.running[node + 1].send_signal(signal.SIGSTOP)

    def resume(self, node: int) -> None:
        self.servers.running[node + 1].send_signal(signal.SIGCONT)

    def leader(self, among: Sequence[int] = NODES) -> int:
        """Waits until these nodes agree that one of them leads."""

        def agreed() -> list[int]:
            status = {n: self.clients[n].status() for n in among}
            leaders = {s.leader for s in status.values()}
            return [n for n, s in status.items() if leaders == {s.header.member_id}]

        return wait_for("a leader", agreed)[0]

    def await_nodes(self) -> None:
        for client in self.clients:
            wait_for("a node", partial(client.get, b"ready"))

    def fail_leader(self, freeze: bool, meanwhile: Callable[[], object]) -> None:
        """Kills or freezes the leader, and brings it back once `meanwhile` has run without it."""
        old = self.leader()
        (self.pause if freeze else self.kill)(old)
        self.leader([node for node in NODES if node != old])
        meanwhile()
        (self.resume if freeze else self.restart)(old)
        self.await_nodes()


class Raftkv(Cluster):
    def __init__(self, sandbox: Sandbox, tls: bool = False, **settings: Any) -> None:
        super().__init__(sandbox, 3)
        self.binaries = Path(os.environ["RAFTKV_BIN_DIR"])
        self.settings = settings
        if tls:
            certs = self.folder / "certs"
            execute([self.binaries / "kvcli", "tls", "init", certs, "--hosts", HOST])
            for name, file in ("CA", "ca"), ("CERT", HOST), ("KEY", f"{HOST}-key"):
                self.settings[f"RAFTKV_TLS_{name}"] = f"{certs}/{file}.pem"
        self.start()
        if tls:
            self.kvcli("scan", **self.settings)
        else:
            self.await_nodes()

    def kvnode(self, node: int, *words: object) -> Command:
        members = f"--cluster={member_list(self.addresses)}"
        return self.servers.kvnode(self.binaries, node + 1, *words, members)

    def server_command(self, node: int) -> Command:
        limit = os.environ.get("RAFTKV_MEMORY_LIMIT") or f"{100 // len(self.addresses)}%"
        return self.kvnode(node, f"--memory-limit={limit}")

    def kvcli_command(self, *words: str) -> list[str]:
        program = f"{self.binaries}/kvcli"
        return [program, "--cluster", ",".join(self.addresses), "--timeout", f"{TIMEOUT}s", *words]

    def kvcli(self, *words: str, **variables: Any) -> str:
        return execute(self.kvcli_command(*words), **variables)


class Production(Raftkv):
    """Has the manual's TLS and users. `clients` and `kvcli` log in as the administrator."""

    def start(self) -> None:
        self.certs = self.folder / "certs"
        self.urls = [f"https://{address}" for address in self.addresses]
        self.settings["RAFTKV_CONFIG"] = str(self.folder / "kvnode.toml")
        self._set_up("settings", HOST)
        files = [(self.certs / f"{name}.pem").read_bytes() for name in ("ca", "admin-key", "admin")]
        self.credentials = grpc.ssl_channel_credentials(*files)
        super().start()
        self._set_up("users", ",".join(self.addresses))

    def _set_up(self, step: str, target: str) -> None:
        script = Path(__file__).parents[2] / "scripts/checks/production.sh"
        execute([script, step, self.folder, target], RAFTKV_BIN_DIR=str(self.binaries))

    def password(self, user: str) -> str:
        return (self.folder / f"{user}-password").read_text().strip()

    def kubernetes_files(self) -> dict[str, Path]:
        names = {"ca": "ca", "cert": "user-kubernetes", "key": "user-kubernetes-key"}
        return {kind: self.certs / f"{name}.pem" for kind, name in names.items()}

    def kvcli_command(self, *words: str) -> list[str]:
        login = ["--user", "admin", "--password-file", f"{self.folder}/admin-password"]
        return super().kvcli_command("--tls-ca", f"{self.certs}/ca.pem", *login, *words)


class Etcd(Cluster):
    def __init__(self, sandbox: Sandbox, size: int) -> None:
        super().__init__(sandbox, size)
        self.peers = [f"http://{HOST}:{sandbox.port()}" for _ in range(size)]
        self.start()
        self.await_nodes()

    def server_command(self, node: int) -> Command:
        name = f"etcd-{self.ports[node]}"
        members = ",".join(f"etcd-{port}={peer}" for port, peer in zip(self.ports, self.peers))
        return [
            "etcd",
            f"--name={name}",
            f"--data-dir={self.servers.data(node + 1)}",
            f"--listen-client-urls={self.urls[node]}",
            f"--advertise-client-urls={self.urls[node]}",
            f"--listen-peer-urls={self.peers[node]}",
            f"--initial-advertise-peer-urls={self.peers[node]}",
            f"--initial-cluster={members}",
        ]
