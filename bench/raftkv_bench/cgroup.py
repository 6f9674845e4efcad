"""Memory limits that the kernel enforces, in cgroups beneath this process's own."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from testbed.processes import Command

MOUNT = Path("/sys/fs/cgroup")


def own(membership: str) -> Path:
    """Finds the memory cgroup in the text of /proc/self/cgroup. Version 1 wins if both exist."""
    lines = (line.split(":", 2) for line in membership.splitlines())
    groups = {name: path.lstrip("/") for _, names, path in lines for name in names.split(",")}
    return MOUNT / "memory" / groups["memory"] if "memory" in groups else MOUNT / groups.get("", "")


def put(file: Path, value: object) -> None:
    """Writes a control file. It must exist: an ordinary directory would limit nothing."""
    with file.open("r+") as control:
        control.write(str(value))


@contextmanager
def limited(count: int, limit: int) -> Iterator[list[Path]]:
    """Creates groups of `limit` bytes without swap, or raises OSError. Leave them empty."""
    parent, pid = own(Path("/proc/self/cgroup").read_text()), os.getpid()
    with ExitStack() as undo:

        def create(name: object) -> Path:
            (group := parent / f"raftkv-bench-{pid}-{name}").mkdir()
            undo.callback(group.rmdir)
            return group

        controllers = parent / "cgroup.subtree_control"
        version_2 = controllers.exists()
        if version_2 and "memory" not in controllers.read_text().split():
            # Only a group without processes can give controllers to its children.
            if (parent / "cgroup.procs").read_text().split() != [str(pid)]:
                raise OSError("other processes share this cgroup")
            put(create("driver") / "cgroup.procs", pid)
            undo.callback(put, parent / "cgroup.procs", pid)
            put(controllers, "+memory")
            undo.callback(put, controllers, "-memory")
        groups = [create(number) for number in range(count)]
        for group in groups:
            put(group / ("memory.max" if version_2 else "memory.limit_in_bytes"), limit)
            if (swap := group / ("memory.swap.max" if version_2 else "memory.swappiness")).exists():
                put(swap, 0)
        yield groups


def inside(group: Path, command: Command) -> Command:
    """Joins the group before `command` starts, because a node reads its limit only once."""
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', group / "cgroup.procs", *command]
