"""Child processes, loopback ports and Linux's resource counters."""

import os
import platform
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, TypeVar

ROOT = Path(__file__).resolve().parents[2]
Command = Sequence[object]
Process = subprocess.Popen[str]
T = TypeVar("T")


class BenchError(Exception):
    """A measurement could not be made."""


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


@contextmanager
def spawn(
    command: Command,
    output: IO[str] | int | None = subprocess.PIPE,
    stdin: IO[str] | int | None = subprocess.DEVNULL,
    errors: int | None = None,
) -> Iterator[Process]:
    """Runs a child until the block ends. The kernel kills it if this process dies first."""
    words = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
    # Settings meant for the user's own cluster must not reach the ones under test.
    env = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTKV_", "ETCD_"))}
    stderr = output if errors is None else errors
    child = subprocess.Popen(words, stdin=stdin, stdout=output, stderr=stderr, env=env, text=True)
    with child:
        try:
            yield child
        finally:
            child.kill()


def finish(child: Process) -> str:
    """Waits for a child to succeed, and returns its standard output."""
    output, errors = child.communicate()
    if child.returncode:
        raise BenchError(f"{child.args!r} exited with {child.returncode}: {errors or output or ''}")
    return (output or "").strip()


def call(*command: object) -> str:
    with spawn(command) as child:
        return finish(child)


@contextmanager
def repeating(line: str, command: Command) -> Iterator[None]:
    """Feeds `line` to a child repeatedly. Fails if the child exits before the block ends."""
    with spawn(["yes", line]) as yes, spawn(command, subprocess.DEVNULL, yes.stdout) as child:
        yield
        if child.poll() is not None:
            raise BenchError(f"the background load `{line}` exited with {child.returncode}")


def wait_for(what: str, probe: Callable[[], T | None], seconds: float = 120) -> T:
    """Retries `probe` until it returns a true value."""
    deadline, reason = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except (BenchError, OSError) as error:
            reason = f": {error}"
        time.sleep(0.02)
    raise BenchError(f"timed out waiting for {what}{reason}")


def elapsed_ms(action: Callable[[], object]) -> float:
    start = time.monotonic()
    action()
    return (time.monotonic() - start) * 1000


def free_ports(base: int) -> Iterator[int]:
    """Yields each free port once, so that a stopped node keeps its port."""
    for port in range(base, 65536):
        with suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port
    raise BenchError("no free port is left; lower --ports")


@contextmanager
def pinned(cpus: slice) -> Iterator[None]:
    """Confines children started in the block to a slice of the available CPUs."""
    available = os.sched_getaffinity(0)
    os.sched_setaffinity(0, sorted(available)[cpus])
    try:
        yield
    finally:
        os.sched_setaffinity(0, available)


def proc_field(file: str, name: str) -> str:
    found = re.search(rf"^{name}\s*:\s*(.*?)( kB)?$", Path("/proc", file).read_text(), re.MULTILINE)
    return found[1] if found else "unknown"


def children_cpu_us() -> float:
    """Returns the CPU time of the child processes that have ended."""
    times = os.times()
    return (times.children_user + times.children_system) * 1e6


def cpu_us(task: Path) -> float:
    """Returns the user and system time of a process or thread directory in /proc."""
    fields = (task / "stat").read_text().rpartition(") ")[2].split()
    return (int(fields[11]) + int(fields[12])) * 1e6 / os.sysconf("SC_CLK_TCK")


def process_cpu_us(pid: int) -> float:
    """Reads the clock of clock_getcpuclockid(3). /proc counts in 10 ms, too coarse at low load."""
    return time.clock_gettime(~pid << 3 | 2) * 1e6


def counters(pids: Sequence[int], data: Path) -> dict[str, float]:
    """Returns the CPU time and writes of `pids`, and all writes to the device that holds `data`."""
    totals = {
        "cpu_us": sum(map(process_cpu_us, pids)),
        "written_bytes": sum(float(proc_field(f"{pid}/io", "write_bytes")) for pid in pids),
    }
    device = data.stat().st_dev
    stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if stat.exists():
        totals["device_bytes"] = int(stat.read_text().split()[6]) * 512
    return totals


def hardware(data: Path) -> str:
    return (
        f"{len(os.sched_getaffinity(0))} CPUs ({proc_field('cpuinfo', 'model name')}), "
        f"{int(proc_field('meminfo', 'MemTotal')) / 2**20:.0f} GiB, "
        f"{call('df', '--output=fstype', data).split()[-1]}, Linux {platform.release()}"
    )
