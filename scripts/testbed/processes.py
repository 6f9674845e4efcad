"""Starts, awaits and ends child processes."""

import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any, TypeVar

HOST = "127.0.0.1"
# The caller's settings must not redirect a program to another cluster, or change what it logs.
SETTINGS = ("ETCD", "KUBE", "PATRONI", "PG", "RAFTKV_", "REDISCLI_", "RUST_LOG")

Command = Sequence[object]
Process = subprocess.Popen[str]
T = TypeVar("T")


class RunError(Exception):
    """A program has failed, or has not done what was expected."""


def environment() -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(SETTINGS)}
    # Builds may need a proxy, but no request to a server under test may go through one.
    direct = [HOST, "localhost", kept.get("no_proxy"), kept.get("NO_PROXY")]
    return kept | dict.fromkeys(["no_proxy", "NO_PROXY"], ",".join(filter(None, direct)))


@contextmanager
def spawn(
    command: Command,
    output: IO[str] | int | None = subprocess.PIPE,
    stdin: IO[str] | int | None = subprocess.DEVNULL,
    errors: int | None = None,
    variables: Mapping[str, str] | None = None,
    **options: Any,
) -> Iterator[Process]:
    """Runs a child until the block ends. The kernel kills it if the calling thread ends first."""
    with subprocess.Popen(
        ["setpriv", "--pdeathsig", "KILL", *map(str, command)],
        stdin=stdin,
        stdout=output,
        stderr=output if errors is None else errors,
        env={**environment(), **(variables or {})},
        text=True,
        **options,
    ) as child:
        try:
            yield child
        finally:
            child.kill()


def finish(child: Process, timeout: float | None = None) -> str:
    """Waits for a child to succeed, and returns its standard output."""
    output, errors = child.communicate(timeout=timeout)
    if child.returncode:
        raise RunError(f"{child.args!r} exited with {child.returncode}: {errors or output or ''}")
    return (output or "").strip()


def call(*command: object) -> str:
    with spawn(command) as child:
        return finish(child)


def end(child: Process) -> None:
    child.kill()
    child.wait()


def wait_for(
    what: str,
    probe: Callable[[], T | None],
    seconds: float = 120,
    retried: tuple[type[Exception], ...] = (RunError, OSError),
) -> T:
    """Retries `probe` until it returns a true value."""
    deadline = time.monotonic() + seconds
    reason = ""
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except retried as error:
            reason = f": {error}"
        time.sleep(0.02)
    raise RunError(f"timed out waiting for {what}{reason}")


def free_ports(base: int) -> Iterator[int]:
    """Yields each free port once, so that a stopped node keeps its port."""
    for port in range(base, 65536):
        with suppress(OSError):
            # A child that another thread starts keeps the probe for a moment. If the probe
            # listened, that would block the port.
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind((HOST, port))
            yield port
    raise RunError(f"no port from {base} on is free; start at a lower one")


def member_list(addresses: Iterable[str]) -> str:
    """The value of kvnode's --cluster, for nodes that are numbered from 1."""
    return ",".join(f"{node}={address}" for node, address in enumerate(addresses, 1))


class Servers(ExitStack):
    """The nodes of one cluster, with their data and logs in a directory. Closing kills them."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.running: dict[int, Process] = {}
        self.callback(self.running.clear)

    def data(self, node: int) -> Path:
        return self.directory / f"node-{node}"

    def log(self, node: int) -> Path:
        return self.directory / f"node-{node}.log"

    def kvnode(self, binaries: Path, node: int, *options: object) -> Command:
        return [binaries / "kvnode", *options, f"--id={node}", f"--data={self.data(node)}"]

    def launch(self, node: int, command: Command, **variables: str) -> None:
        with self.log(node).open("a") as log:
            self.running[node] = self.enter_context(spawn(command, log, variables=variables))

    def kill(self, node: int) -> None:
        end(self.running.pop(node))

    def exited(self) -> list[int]:
        return [node for node, child in self.running.items() if child.poll() is not None]

    def await_start(self, probe: Callable[[], object], seconds: float = 120) -> None:
        """Waits until `probe` succeeds. Fails with a node's log as soon as that node exits."""
        wait_for("the nodes to start", lambda: self.exited() or probe(), seconds)
        for node in self.exited():
            raise RunError(f"node {node} exited: {self.log(node).read_text()}")
