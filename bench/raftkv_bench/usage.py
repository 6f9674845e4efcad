"""What an operation costs the leader: CPU time, syncs and disk writes."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

from testbed.processes import RunError, spawn

from . import host
from .report import Figures
from .run import Run
from .systems.base import System

# Redis reports no number of syncs, so the kernel counts them for all systems. The tracepoints of
# the system calls would slow every other system call.
TRACEPOINTS = {"ext4": "ext4:ext4_sync_file_enter", "xfs": "xfs:xfs_file_fsync"}


@contextmanager
def counting_syncs(pid: int, data: Path, totals: Figures) -> Iterator[None]:
    """Adds the calls of fsync and fdatasync in the block to `totals`, if perf can count them."""
    event = TRACEPOINTS.get(host.file_system(data))
    if not event:
        yield
        return
    # perf counts while its child runs, which is from the echo until the end of the input.
    command = ["perf", "stat", "-x,", "-e", event, "-p", pid, "--", "sh", "-c", "echo; exec cat"]
    with spawn(command, stdin=PIPE) as perf:
        is_counting = perf.stdout and perf.stdout.readline()
        yield
        for line in perf.communicate()[1].splitlines():
            if is_counting and f",{event}," in line:
                totals["syncs"] = float(line.split(",")[0])


@contextmanager
def per_operation(run: Run, system: System, operations: int) -> Iterator[Figures]:
    """Yields figures, to which the end of the block adds the cost of one operation."""
    leader, term = system.leader(), system.term()
    figures: Figures = {}
    totals: Figures = {}
    with counting_syncs(system.nodes[leader].pid, system.data, totals):
        before = system.counters()
        yield figures
        totals |= {name: value - before[name] for name, value in system.counters().items()}
    if system.exited():
        raise RunError(f"a node of {system.name} has exited")
    if "syncs" not in totals:
        run.missing.add("perf with access to the tracepoints of ext4 or XFS")
    figures |= {name: value / operations for name, value in totals.items()}
    figures["leader_cpu_us"] = figures[f"node{leader}_cpu_us"]
    figures["elections"] = system.term() - term
