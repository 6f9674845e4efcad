"""What a suite works with: options, running systems, and the tables that become its section."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TypeVar

from testbed.processes import free_ports

from . import builds, host
from .load import KEYS, Load
from .report import Table, wrap
from .systems.base import System
from .systems.etcd import Etcd
from .systems.redis import Redis

S = TypeVar("S", bound=System)
T = TypeVar("T")

SPEED = ("throughput", "p50_us", "p99_us", "cpu_us", "written_bytes", "device_bytes", "failures")
TAIL = ("p50_us", "p99_us", "p99.9_us", "max_us", "gap_ms", "failures")


@dataclass(frozen=True)
class Options:
    """The command line; --help describes each field."""

    suites: Sequence[str] = ()
    only: Sequence[str] = ()
    systems: Sequence[str] = ("ours", "etcd", "redis")
    seconds: int = 10
    run_in: int = 8
    rounds: int = 3
    kills: int = 9
    keys: int = 1_000_000
    rate: int | None = None
    scans: int = 40
    limit_mib: int = 2048
    store_mib: Sequence[int] = (410, 4096)
    delay_us: int = 1000
    ports: int = 7201
    quick: bool = False
    huge: bool = False
    old: str = ""
    new: str = ""
    out: Path | None = None

    def key_counts(self) -> list[int]:
        """Returns the powers of ten from 1,000 up to the size of a large store."""
        counts = {min(10**power, self.keys) for power in range(3, 9)}
        return sorted(counts | {10**7} if self.huge else counts)

    def flags(self) -> Iterator[str]:
        """Yields the options that reproduce a measurement, without local paths."""
        for name, value in vars(self).items():
            if name in ("suites", "quick", "ports", "out") or value == getattr(Options, name):
                continue
            yield "--" + name.replace("_", "-")
            if name in ("old", "new") and Path(value).is_dir():
                yield f"{name.upper()}_DIR"
            elif value is not True:
                yield ",".join(map(str, value)) if isinstance(value, tuple) else str(value)


class Run:
    """One execution of one suite."""

    def __init__(self, options: Options, data: Path, on_request: Sequence[str] = ()) -> None:
        self.options, self.data, self.on_request = options, data, on_request
        self.ports = free_ports(options.ports)
        self.tables: list[Table] = []
        self.versions: set[str] = set()
        self.missing: set[str] = set()

    def wants(self, row: str) -> bool:
        return row in self.options.only if self.options.only else row not in self.on_request

    def select(self, rows: Mapping[str, T]) -> dict[str, T]:
        return {row: value for row, value in rows.items() if self.wants(row)}

    def has(self, program: str) -> bool:
        """Checks for a program. The results name a missing one as skipped."""
        if not builds.tool(program):
            self.missing.add(program)
        return program not in self.missing

    def builds(self, make: Callable[..., S]) -> list[S]:
        """Returns raftkv and, with --old, the build to compare it with."""
        old, new = self.options.old, self.options.new
        systems = [make(binaries=builds.version(new) if new else None)]
        if old:
            systems.append(make(binaries=builds.version(old), name="old build"))
        return systems

    def etcd(self, *flags: object) -> list[Etcd]:
        """Returns etcd, or nothing if it is deselected or not installed."""
        usable = "etcd" in self.options.systems and all(map(self.has, ("etcd", "etcd-load")))
        return [Etcd(*flags)] if usable else []

    def redis(self, *flags: object) -> list[Redis]:
        """Returns Redis, or nothing if it is deselected or not installed."""
        programs = ("redis-server", "redis-benchmark")
        usable = "redis" in self.options.systems and all(map(self.has, programs))
        return [Redis(*flags)] if usable else []

    def table(
        self,
        *columns: str,
        caption: str = "",
        subject: str = "system",
        ratios: bool = True,
        control: str | None = None,
    ) -> Table:
        self.tables.append(Table(columns, caption, subject, ratios, control))
        return self.tables[-1]

    def turns(self, items: Sequence[T], rounds: int = 0) -> Iterator[T]:
        """Yields every item once per round. The order rotates, as a run can slow the next one."""
        for first in range(rounds or self.options.rounds):
            for offset in range(len(items)):
                yield items[(first + offset) % len(items)]

    @contextmanager
    def started(self, system: S, keys: int = 0, run_in: bool = False) -> Iterator[S]:
        """Runs a new system with `keys` keys; then kills it and removes its data."""
        host.say(f"  starting {system.name} with {keys:,} keys")
        self.versions.add(system.version())
        with TemporaryDirectory(dir=self.data) as data, ExitStack() as cleanup:
            system.start(Path(data), self.ports, cleanup)
            if keys:
                system.fill(keys)
            if run_in:
                self.run_in(system, keys)
            yield system

    @contextmanager
    def all_started(
        self, systems: Sequence[S], keys: int = 0, run_in: bool = False
    ) -> Iterator[Sequence[S]]:
        with ExitStack() as stack:
            yield [stack.enter_context(self.started(it, keys, run_in)) for it in systems]

    def run_in(self, system: System, keys: int = KEYS) -> None:
        system.measure(Load("put", 256, 8, keys=keys), self.options.run_in)

    def measure(self, table: Table, row: str, load: Load, *systems: System) -> None:
        """Measures one load in interleaved rounds on the systems that support it."""
        host.say(f"  {row}")
        able = [s for s in systems if self.has(s.generator(load))]
        for system in self.turns(able):
            table.add(row, system.name, system.measure(load, self.options.seconds))

    def contest(
        self,
        table: Table,
        loads: Mapping[str, Load],
        *systems: System,
        label: Callable[[Load], str] = lambda load: load.label,
    ) -> None:
        """Starts systems side by side and measures the selected loads."""
        with self.all_started(systems, KEYS, run_in=True):
            for load in self.select(loads).values():
                self.measure(table, label(load), load, *systems)

    def section(self, suite: str, description: str) -> str:
        command = " ".join(["scripts/bench.sh", suite, *self.options.flags()])
        is_prebuilt = Path(self.options.new).is_dir() if self.options.new else builds.PREBUILT
        binaries = "prebuilt binaries" if is_prebuilt else "release build"
        facts = [f"{date.today()}, commit {builds.commit()}, {binaries}", *sorted(self.versions)]
        setup = f"{', '.join(facts)}. {host.hardware(self.data)}."
        if self.options.rounds == 1:
            setup += " One round, so the spread is unknown."
        if self.missing:
            setup += f" Skipped, not installed: {', '.join(sorted(self.missing))}."
        parts = [wrap(description), f"```sh\n{command}\n```", wrap(setup)]
        return "\n\n".join(parts + [table.render() for table in self.tables if table.rows])
