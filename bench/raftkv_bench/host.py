"""Background loads, CPU affinity and Linux's resource counters."""

import os
import platform
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from testbed.processes import Command, RunError, call, spawn

ROOT = Path(__file__).resolve().parents[2]


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


@contextmanager
def repeating(line: str, command: Command) -> Iterator[None]:
    """Feeds `line` to a child repeatedly. Fails if the child exits before the block ends."""
    with spawn(["yes", line]) as yes, spawn(command, subprocess.DEVNULL, yes.stdout) as child:
        yield
        if child.poll() is not None:
            raise RunError(f"the background load `{line}` exited with {child.returncode}")


def elapsed_ms(action: Callable[[], object]) -> float:
    start = time.monotonic()
    action()
    return (time.monotonic() - start) * 1000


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


def file_system(data: Path) -> str:
    return call("df", "--output=fstype", data).split()[-1]


def hardware(data: Path) -> str:
    return (
        f"{len(os.sched_getaffinity(0))} CPUs ({proc_field('cpuinfo', 'model name')}), "
        f"{int(proc_field('meminfo', 'MemTotal')) / 2**20:.0f} GiB, "
        f"{file_system(data)}, Linux {platform.release()}"
    )
