"""Runs kvnode and kvcli of one version on loopback, in a scratch directory."""

import json
import socket
from pathlib import Path
from typing import Any

from testbed.processes import Servers, finish, spawn, wait_for

PATIENCE_S = 60


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


class Nodes(Servers):
    def __init__(self, binaries: Path, directory: Path) -> None:
        super().__init__(directory)
        self.binaries = binaries.resolve()
        self.env = {"RAFTKV_TIMEOUT": f"{PATIENCE_S}s"}

    def start(self, node: int, *options: str) -> None:
        self.launch(node, self.kvnode(self.binaries, node, *options), **self.env)

    def run(self, program: str, *words: str, check: bool = True) -> str:
        command = [self.binaries / program, *words]
        with spawn(command, variables=self.env, cwd=self.directory) as child:
            if check:
                return finish(child, 2 * PATIENCE_S) + "\n"
            return child.communicate(timeout=2 * PATIENCE_S)[0]

    def cli(self, *words: str, check: bool = True) -> str:
        return self.run("kvcli", *words, check=check)

    def json(self, *words: str) -> Any:
        return json.loads(self.cli("-o", "json", *words))

    def wait_for_transactions(self) -> None:
        """A new cluster refuses transactions until its leader has raised the cluster version."""
        self.await_start(lambda: self.cli("txn", "get", "k", check=False).startswith("ok"))

    def wait_for_role(self, node: int, role: str) -> None:
        def listed() -> bool:
            lines = self.cli("member", "list", check=False).splitlines()
            return any({f"id={node}", f"role={role}"} <= set(line.split()) for line in lines)

        wait_for(f"node {node} to be a {role}", listed)

    def add_user(self, name: str, *rights: str) -> None:
        self.env["RAFTKV_NEW_PASSWORD"] = f"password of {name}"
        self.cli("user", "add", name, *rights)

    def log_in(self, name: str) -> None:
        self.env.update(RAFTKV_USER=name, RAFTKV_PASSWORD=f"password of {name}")
