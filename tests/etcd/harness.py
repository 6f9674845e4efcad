"""Processes, ports and clusters for the suites. Everything listens on loopback."""

import os
import queue
import signal
import subprocess
import sys
import threading
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from grpc_client import TIMEOUT, Client

import grpc

ROOT = Path(__file__).resolve().parents[2]
HOST = "127.0.0.1"
NODES = (0, 1, 2)
ON_ETCD = os.environ.get("RAFTKV_CLIENT_STORE") == "etcd"
# The caller's settings must not redirect a program to another cluster, or through a proxy.
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("ETCD", "RAFTKV_", "PATRONI", "PG", "KUBE", "REDISCLI_"))
    and not name.lower().endswith("_proxy")
}

T = TypeVar("T")
Command = Sequence[str | Path]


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
    deadline = time.monotonic() + seconds
    error = None
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except (OSError, grpc.RpcError) as caught:
            error = caught
        time.sleep(0.05)
    raise TimeoutError(f"waited {seconds} s for {what}") from error


def execute(command: Command, stdin: str = "", fails: bool = False, **variables: Any) -> str:
    """Returns the command's output; with its error output if it is expected to fail."""
    done = subprocess.run(
        command,
        input=stdin,
        env=ENVIRONMENT | variables,
        capture_output=True,
        text=True,
        timeout=3 * TIMEOUT,
        check=False,
    )
    both = done.stdout + done.stderr
    assert (done.returncode != 0) == fails, f"{command} exited with {done.returncode}: {both}"
    return (both if fails else done.stdout).strip()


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


def end(process: subprocess.Popen[Any]) -> None:
    process.kill()
    process.wait()


class Background:
    """A running command whose output is read line by line."""

    def __init__(self, command: Command) -> None:
        self.process = subprocess.Popen(
            command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True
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

    def spawn(self, name: str, command: Command, **options: Any) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                command,
                env=ENVIRONMENT,
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                **options,
            )
        self.callback(end, process)
        return process

    def cluster(self, **settings: Any) -> "Cluster":
        """The store under test. The settings are kvnode's environment variables."""
        return Etcd(self, 3) if ON_ETCD else Raftkv(self, **settings)

    def show_logs(self) -> None:
        for log in sorted([*self.folder.glob("*.log"), *self.folder.glob("*/node-*.log")]):
            say(f"the end of {log.relative_to(self.folder)}:")
            for line in log.read_text(errors="replace").splitlines()[-5:]:
                say(f"  {line:.300}")


class Cluster(ABC):
    """Nodes are numbered from 0."""

    def __init__(self, sandbox: Sandbox, size: int) -> None:
        self.sandbox = sandbox
        self.ports = [sandbox.port() for _ in range(size)]
        self.addresses = [f"{HOST}:{port}" for port in self.ports]
        self.urls = [f"http://{address}" for address in self.addresses]
        self.clients = [Client(address) for address in self.addresses]
        for client in self.clients:
            sandbox.callback(client.channel.close)

    @abstractmethod
    def kill(self, node: int) -> None: ...

    @abstractmethod
    def restart(self, node: int) -> None: ...

    @abstractmethod
    def pause(self, node: int) -> None: ...

    @abstractmethod
    def resume(self, node: int) -> None: ...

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
        self.folder = sandbox.folder / f"raftkv-{self.ports[0]}"
        self.settings: dict[str, Any] = settings | {"RAFTKV_BIN_DIR": os.environ["RAFTKV_BIN_DIR"]}
        sandbox.callback(self.script, "stop")
        self.script("--ports", str(self.ports[0]), *(["--tls"] if tls else []), "start", "3")
        if not tls:
            self.await_nodes()

    def script(self, *words: str, **variables: Any) -> None:
        command: Command = [ROOT / "scripts/cluster.sh", "--quiet", "--data", self.folder, *words]
        execute(command, **self.settings, **variables)

    def kvcli_command(self, *words: str) -> list[str]:
        program = f"{self.settings['RAFTKV_BIN_DIR']}/kvcli"
        return [program, "--cluster", ",".join(self.addresses), "--timeout", f"{TIMEOUT}s", *words]

    def kvcli(self, *words: str, **variables: Any) -> str:
        return execute(self.kvcli_command(*words), **variables)

    def kill(self, node: int) -> None:
        self.script("kill", str(node + 1))

    def restart(self, node: int) -> None:
        self.script("restart", str(node + 1))

    def pause(self, node: int) -> None:
        self.script("pause", str(node + 1))

    def resume(self, node: int) -> None:
        self.script("resume", str(node + 1))


class Etcd(Cluster):
    def __init__(self, sandbox: Sandbox, size: int) -> None:
        super().__init__(sandbox, size)
        self.peers = [f"http://{HOST}:{sandbox.port()}" for _ in range(size)]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        for node in range(size):
            self.restart(node)
        self.await_nodes()

    def kill(self, node: int) -> None:
        end(self.processes[node])

    def restart(self, node: int) -> None:
        name = f"etcd-{self.ports[node]}"
        members = ",".join(f"etcd-{port}={peer}" for port, peer in zip(self.ports, self.peers))
        command = [
            "etcd",
            f"--name={name}",
            f"--data-dir={name}",
            f"--listen-client-urls={self.urls[node]}",
            f"--advertise-client-urls={self.urls[node]}",
            f"--listen-peer-urls={self.peers[node]}",
            f"--initial-advertise-peer-urls={self.peers[node]}",
            f"--initial-cluster={members}",
        ]
        self.processes[node] = self.sandbox.spawn(name, command)

    def pause(self, node: int) -> None:
        self.processes[node].send_signal(signal.SIGSTOP)

    def resume(self, node: int) -> None:
        self.processes[node].send_signal(signal.SIGCONT)
