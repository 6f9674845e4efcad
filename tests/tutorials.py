"""Runs the console blocks of one page in one bash. scripts/tutorials.sh prepares and calls this.

usage: tutorials.py PAGE DIRECTORY LOWEST_PORT [USER]

The format is that of tests/processes/examples.rs. Besides, every command must succeed, and the page
must stop what it starts.
"""

import ctypes
import os
import pty
import pwd
import re
import select
import signal
import subprocess
import sys
import time
import tty
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from testbed.processes import HOST, Process, RunError, free_ports, spawn, wait_for

# In seconds, for one command.
PATIENCE = 300
# The ports that pages may use: raftkv's, PostgreSQL's, the API server's and Patroni's.
NODE_PORTS = ("7001", "7002", "7003")
PORTS = (*NODE_PORTS, "5441", "5442", "6443", "8008", "8009")
PR_SET_CHILD_SUBREAPER = 36


@dataclass
class Example:
    command: str
    shown: str = ""


def examples(page: str) -> list[Example]:
    found: list[Example] = []
    for block in re.findall(r"^```console\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        if not block.startswith("$ "):
            raise RunError(f"a block must begin with a command:\n{block}")
        for line in block.splitlines(keepends=True):
            if line.startswith("$ "):
                found.append(Example(line[2:]))
            elif line.startswith(">"):
                found[-1].command += line[1:].removeprefix(" ")
            else:
                found[-1].shown += line
    if not found:
        raise RunError("the page has no console block")
    return found


def fits(shown: str, answer: str) -> bool:
    """A number from 100 on stands for any number, and runs of spaces are equal."""
    parts = re.split("([0-9]+)", re.sub(" +", " ", shown))
    pattern = "".join(
        "[0-9]+" if index % 2 and int(part) >= 100 else re.escape(part)
        for index, part in enumerate(parts)
    )
    return re.fullmatch(pattern, re.sub(" +", " ", answer)) is not None


def execute(shell: Process, terminal: int, example: Example) -> None:
    # The command must not read the shell's own input.
    script = f"{{ {example.command}}} </dev/null; printf '\\1%d\\1' $?"
    print(script, file=shell.stdin, flush=True)
    deadline = time.monotonic() + PATIENCE
    output = b""
    while output.count(b"\1") < 2:
        if shell.poll() is not None or time.monotonic() > deadline:
            raise RunError(f"$ {example.command}did not finish, after printing {output!r}")
        if select.select([terminal], [], [], 1)[0]:
            output += os.read(terminal, 65536)
        # Patroni waits until the process of a stopped PostgreSQL, an adopted child, is gone.
        os.waitpid(-1, os.WNOHANG)
    answer, status, _ = output.decode(errors="replace").split("\1", 2)
    if status != "0" or not fits(example.shown, answer):
        raise RunError(
            f"$ {example.command}exits with {status} and answers\n{answer}\n"
            f"The page shows\n{example.shown}"
        )


def children() -> list[int]:
    """The running children of this process. Their ids stay theirs until it waits for them."""
    found = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            state, parent = path.read_bytes().rpartition(b")")[2].split()[:2]
            if int(parent) == os.getpid() and state != b"Z":
                found.append(int(path.parent.name))
    return found


def end_descendants() -> None:
    """The children of a killed process become children of this one, and are killed next."""
    with suppress(ChildProcessError):
        while True:
            for child in children():
                os.kill(child, signal.SIGKILL)
            os.wait()


def run(page: Path, directory: Path, lowest_port: int, user: str | None) -> None:
    moved = dict(zip(PORTS, map(str, free_ports(lowest_port))))
    text = re.sub(r"\b[0-9]{4}\b", lambda port: moved.get(port[0], port[0]), page.read_text())
    variables = {
        "HOME": str(directory),
        "LC_ALL": "C.UTF-8",
        "NO_COLOR": "1",
        "TERM": "dumb",
        # The default addresses of kvcli move with the ports of the page.
        "RAFTKV_CLUSTER": ",".join(f"{HOST}:{moved[port]}" for port in NODE_PORTS),
        "RAFTKV_TIMEOUT": "60s",
    }
    options: dict[str, Any] = {"cwd": directory, "start_new_session": True}
    if user:
        account = pwd.getpwnam(user)
        os.chown(directory, account.pw_uid, account.pw_gid)
        options |= {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
    # The pages show what programs print to a terminal.
    terminal, output = pty.openpty()
    tty.setraw(output)
    with (
        (directory / "stderr.log").open("w") as log,
        spawn(["bash"], output, subprocess.PIPE, log.fileno(), variables, **options) as shell,
    ):
        for example in examples(text):
            execute(shell, terminal, example)
    wait_for("the processes that the page left running", lambda: not children(), 30)


def main() -> int:
    page, directory = map(Path, sys.argv[1:3])
    # PostgreSQL leaves the shell's session. As an orphan, it becomes a child of this process.
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("cannot adopt orphaned processes")
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))
    try:
        run(page, directory, int(sys.argv[3]), sys.argv[4] if sys.argv[4:] else None)
    except RunError as error:
        for log in sorted([*directory.glob("*.log"), *directory.glob("*/*.log")]):
            lines = log.read_text(errors="replace").splitlines()
            print(f"--- {log.name}", *lines[-15:], sep="\n", file=sys.stderr)
        print(f"{page.name}: {error}", file=sys.stderr)
        return 1
    finally:
        end_descendants()
    return 0


if __name__ == "__main__":
    sys.exit(main())
