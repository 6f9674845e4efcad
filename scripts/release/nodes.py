"""Runs kvnode and kvcli of one version on loopback, in a scratch directory."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

PATIENCE_S = 60


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for {what}")
        time.sleep(0.05)


class Nodes:
    """The processes of one cluster. `close` kills them."""

    def __init__(self, binaries: Path, directory: Path) -> None:
        self.binaries = binaries.resolve()
        self.directory = directory
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.env = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTKV_", "RUST_"))}
        self.env["RAFTKV_TIMEOUT"] = f"{PATIENCE_S}s"

    def start(self, node: int, *options: str) -> None:
        command = [str(self.binaries / "kvnode"), "--id", str(node), "--data", f"node-{node}"]
        with (self.directory / f"{node}.log").open("a") as log:
            self.processes[node] = subprocess.Popen(
                [*command, *options], cwd=self.directory, env=self.env, stderr=log
            )

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def close(self) -> None:
        for node in list(self.processes):
            self.kill(node)

    def run(self, program: str, *words: str, check: bool = True) -> str:
        result = subprocess.run(
            [str(self.binaries / program), *words],
            cwd=self.directory,
            env=self.env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * PATIENCE_S,
            check=False,
        )
        if check and result.returncode:
            raise SystemExit(f"{program} {' '.join(words)}: {result.stdout}{result.stderr}")
        return result.stdout

    def cli(self, *words: str, check: bool = True) -> str:
        return self.run("kvcli", *words, check=check)

    def json(self, *words: str) -> Any:
        return json.loads(self.cli("-o", "json", *words))

    def wait_for_transactions(self) -> None:
        """A new cluster refuses transactions until its leader has raised the cluster version."""
        wait_until("a leader", lambda: self.cli("txn", "get", "k", check=False).startswith("ok"))

    def wait_for_role(self, node: int, role: str) -> None:
        def listed() -> bool:
            lines = self.cli("member", "list", check=False).splitlines()
            return any({f"id={node}", f"role={role}"} <= set(line.split()) for line in lines)

        wait_until(f"node {node} to be a {role}", listed)

    def add_user(self, name: str, *rights: str) -> None:
        self.env["RAFTKV_NEW_PASSWORD"] = f"password of {name}"
        self.cli("user", "add", name, *rights)

    def log_in(self, name: str) -> None:
        self.env.update(RAFTKV_USER=name, RAFTKV_PASSWORD=f"password of {name}")
