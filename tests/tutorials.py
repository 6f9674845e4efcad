"""Follows pages in one bash, in order. tutorials.sh calls this in a network namespace.

usage: tutorials.py DIRECTORY PAGE...

The format is that of tests/processes/examples.rs. The commands run as printed, and write to a
terminal. Every command must succeed, also inside a loop, and the pages must stop what they start.
A kvcli shell gets a second terminal, and stays open until the page has typed its last line.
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

from testbed.processes import Process, RunError, spawn, wait_for

# In seconds, for one command.
PATIENCE = 300
# The README's commands that build or test the project. Each is a stage of its own.
BUILDS = ("scripts/test.sh", "scripts/kill_restart.sh", "cargo ")
PROMPT = "raftkv> "
MACHINES = Path(__file__).parent / "processes/day_one/machines.sh"
PR_SET_CHILD_SUBREAPER = 36


@dataclass
class Example:
    command: str
    shown: str = ""
    # Whether the command is typed into the kvcli shell, and whether it opens or closes that shell.
    is_typed: bool = False
    opens: bool = False
    closes: bool = False


@dataclass
class Terminals:
    """Our ends of the terminals of bash and of the kvcli shell, and the latter's end in bash."""

    bash: int
    kvcli: int
    kvcli_in_bash: int


def examples(page: str) -> list[Example]:
    found: list[Example] = []
    for kind, block in re.findall(r"^```(console|bash)\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        if kind == "bash":
            found.append(Example(block))
            continue
        if not block.startswith(("$ ", PROMPT)):
            raise RunError(f"a block must begin with a command:\n{block}")
        for line in block.splitlines(keepends=True):
            if line.startswith("$ "):
                found.append(Example(line[2:]))
            elif line.startswith(PROMPT):
                # A block that begins with the prompt continues the earlier shell.
                if block.startswith("$ ") and not found[-1].is_typed:
                    found[-1].opens = True
                else:
                    next(it for it in reversed(found) if it.is_typed).closes = False
                found.append(Example(line.removeprefix(PROMPT), is_typed=True, closes=True))
            elif found[-1].command.endswith("\\\n"):
                found[-1].command += line
            else:
                found[-1].shown += line
    if not found:
        raise RunError("the page has no console block")
    return found


def without_ids(text: str) -> str:
    """Any node may win an election, so only the roles in a status table must match."""

    def roles(rows: re.Match[str]) -> str:
        return "".join(sorted(row.split("┆")[2].strip() + "\n" for row in rows[0].splitlines()))

    text = re.sub(r"(?m)(^│ +\d ┆ 127\.0\.0\.1:.*\n)+", roles, text)
    text = re.sub(r"\bnodes \d and \d\b", "two nodes", text)
    return re.sub(r"\b(node|leader) \d\b", r"\1", text)


def fits(shown: str, answer: str) -> bool:
    """A number from 100 on stands for any number, a line `...` for any lines. Spaces collapse."""
    shown, answer = without_ids(shown), without_ids(answer)
    # The revision that `verify` prints depends on the number of elections.
    shown = re.sub(r"(?<=equal at revision )\d+", "100", shown)
    parts = re.split("([0-9]+)", re.sub(" +", " ", shown))
    pattern = "".join(
        "[0-9]+" if index % 2 and int(part) >= 100 else re.escape(part)
        for index, part in enumerate(parts)
    )
    pattern = re.sub(r"(?m)^(\\\.){3}\\\n", "(?:.*\n)*", pattern)
    return re.fullmatch(pattern, re.sub(" +", " ", answer)) is not None


def read_until(shell: Process, terminal: int, end: str, example: Example) -> str:
    deadline = time.monotonic() + PATIENCE
    output = b""
    while not re.search(end.encode(), output):
        if shell.poll() is not None or time.monotonic() > deadline:
            raise RunError(f"$ {example.command}did not finish, after printing {output!r}")
        if select.select([terminal], [], [], 1)[0]:
            output += os.read(terminal, 65536)
        # Patroni waits until the process of a stopped PostgreSQL, an adopted child, is gone.
        os.waitpid(-1, os.WNOHANG)
    # jq 1.6 ignores NO_COLOR.
    return re.sub(rb"\x1b\[[0-9;]*m", b"", output).decode(errors="replace")


def check(example: Example, answer: str, status: str = "0") -> None:
    if status != "0" or not fits(example.shown, answer):
        raise RunError(
            f"$ {example.command}exits with {status} and answers\n{answer}\n"
            f"The page shows\n{example.shown}"
        )


def execute(shell: Process, terminal: int, example: Example) -> None:
    # The command must not read the shell's own input.
    script = f"_status=0; {{ {example.command}}} </dev/null; printf '\\1%d\\1' $(($? | _status))"
    print(script, file=shell.stdin, flush=True)
    answer, status, _ = read_until(shell, terminal, "\1[0-9]+\1", example).split("\1", 2)
    check(example, answer, status)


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


def use_kvcli(shell: Process, terminals: Terminals, example: Example) -> None:
    """Opens the kvcli shell, or types a line into it. The terminal does not echo the line."""
    if example.opens:
        start = f"{{ {example.command}}} >&{terminals.kvcli_in_bash} <&1 & _kvcli=$!\n"
        execute(shell, terminals.bash, Example(start))
    else:
        os.write(terminals.kvcli, example.command.encode())
    check(example, read_until(shell, terminals.kvcli, PROMPT, example).removesuffix(PROMPT))
    if example.closes:
        os.write(terminals.kvcli, b"exit\n")
        execute(shell, terminals.bash, Example("wait $_kvcli\n"))


def follow(shell: Process, terminals: Terminals, page: Path) -> None:
    print(page.name, file=sys.stderr)
    if page.name == "day-one.md":
        execute(shell, terminals.bash, Example(MACHINES.read_text()))
    for example in examples(page.read_text()):
        if example.command.startswith(BUILDS):
            print(f"  not run: {example.command}", end="", file=sys.stderr)
        elif example.opens or example.is_typed:
            use_kvcli(shell, terminals, example)
        elif example.command.startswith(("scripts/cluster.sh", "cluster.sh")):
            # It reports on standard error.
            execute(shell, terminals.bash, Example(f"2>&1 {example.command}", example.shown))
        else:
            execute(shell, terminals.bash, example)


def run(pages: list[Path], directory: Path) -> None:
    variables = {
        "HOME": str(directory),
        "LC_ALL": "C.UTF-8",
        "NO_COLOR": "1",
        "TERM": "dumb",
        # scripts/run.sh would otherwise build the programs.
        "RAFTKV_BIN_DIR": os.environ["RAFTKV_BIN_DIR"],
        "no_proxy": "*",
    }
    options: dict[str, Any] = {"cwd": directory, "start_new_session": True}
    # PostgreSQL refuses to run as root.
    if os.geteuid() == 0:
        account = pwd.getpwnam("nobody")
        os.chown(directory, account.pw_uid, account.pw_gid)
        options |= {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
    # The pages show what programs print to a terminal.
    terminal, output = pty.openpty()
    terminals = Terminals(terminal, *pty.openpty())
    tty.setraw(output)
    tty.setraw(terminals.kvcli_in_bash)
    options["pass_fds"] = [terminals.kvcli_in_bash]
    with (
        (directory / "stderr.log").open("w") as log,
        spawn(["bash"], output, subprocess.PIPE, log.fileno(), variables, **options) as shell,
    ):
        print("set -E; trap '_status=$?' ERR", file=shell.stdin)
        for page in pages:
            follow(shell, terminals, page)
        shell.communicate(timeout=PATIENCE)
    wait_for("the processes that the pages left running", lambda: not children(), 30)


def main() -> int:
    directory, *pages = map(Path, sys.argv[1:])
    # PostgreSQL leaves the shell's session. As an orphan, it becomes a child of this process.
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("cannot adopt orphaned processes")
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))
    try:
        run(pages, directory)
    except RunError as error:
        for log in sorted([*directory.glob("*.log"), *directory.glob("*/*.log")]):
            lines = log.read_text(errors="replace").splitlines()
            print(f"--- {log.name}", *lines[-15:], sep="\n", file=sys.stderr)
        print(error, file=sys.stderr)
        return 1
    finally:
        end_descendants()
    return 0


if __name__ == "__main__":
    sys.exit(main())
