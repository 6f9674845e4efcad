"""Benchmarks raftkv against etcd and Redis on this machine, which should otherwise be idle.

Builds with --release, unless RAFTKV_BIN_DIR names a directory with kvnode and kvcli. The other load
generators are then looked up there, in its examples/ and on PATH. Missing programs are skipped.
"""

import argparse
import signal
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from testbed.processes import RunError

from . import builds, chart
from .host import ROOT, say
from .report import merge_runs, replace_section, sections
from .run import Options, Run
from .suites import PUBLISHED, SUITES

RESULTS = ROOT / "bench/RESULTS.md"
QUICK = Options(seconds=2, run_in=2, rounds=1, kills=2, keys=100_000, store_mib=(64,))
QUICK_ROWS = (
    "floor,put1,put64,put256x8,get1,get64,SET64,GET64,half,mixed,kill,term,restart,idle,degraded"
)
PAIRED = [name for name, suite in SUITES.items() if suite.paired]
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
NUMBERS = {
    "seconds": (3600, "duration of each load"),
    "run_in": (3600, "seconds of load before a new system is measured"),
    "rounds": (999, "measurements per figure"),
    "kills": (99, "leader failures per figure"),
    "keys": (10**8, "keys in a large store"),
    "rate": (10**6, "puts per second in members and snapshots (5000), and in scans (500)"),
    "scans": (1000, "scanning clients"),
    "limit_mib": (1 << 20, "quota: each node's memory limit in MiB, besides 512"),
    "delay_us": (20_000, "apps: microseconds between nodes, in each direction"),
    "ports": (60000, "first port to try"),
}


def up_to(limit: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if not 1 <= int(text) <= limit:
            raise argparse.ArgumentTypeError(f"must be from 1 to {limit}")
        return int(text)

    return number


def names(text: str) -> tuple[str, ...]:
    return tuple(text.split(","))


def sizes(text: str) -> tuple[int, ...]:
    return tuple(map(up_to(1 << 20), names(text)))


def make_parser() -> argparse.ArgumentParser:
    listing = []
    for name, suite in SUITES.items():
        rows = " ".join("*" * (row in suite.on_request) + row for row in suite.rows)
        listing.append(f" {' ' if suite.default else '*'}{name:14}{rows}")
    parser = argparse.ArgumentParser(
        prog="scripts/bench.sh",
        usage="%(prog)s [SUITE...] [OPTIONS]",
        description=__doc__,
        epilog="\n".join(["suites and their rows (* runs only when named):", *listing]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("suites", nargs="*", metavar="SUITE", help="see below")
    add("--quick", action="store_true", help="one short round of the main rows, with 100,000 keys")
    add("--only", type=names, metavar="ROW,...", help="measure only these rows")
    add("--systems", type=names, metavar="LIST", help="systems to measure (ours,etcd,redis)")
    for name, (limit, text) in NUMBERS.items():
        default = f" ({value})" if (value := getattr(Options, name)) else ""
        add("--" + name.replace("_", "-"), type=up_to(limit), metavar="N", help=text + default)
    add("--store-mib", type=sizes, metavar="N,...", help="size: the stores in MiB (410,4096)")
    add("--huge", action="store_true", help="add ten million keys to the keys and restart rows")
    builds = f"a git revision or a directory of binaries to interleave, in {', '.join(PAIRED)}"
    add("--old", metavar="BUILD", help=builds)
    add("--new", metavar="BUILD", help="with --old: the other build (this tree)")
    add("--out", type=Path, help="page to update (bench/RESULTS.md; none with --quick or --only)")
    return parser


def parse(arguments: Sequence[str]) -> Options:
    parser = make_parser()
    given = {k: v for k, v in vars(parser.parse_intermixed_args(arguments)).items() if v}
    options = replace(QUICK if "quick" in given else Options(), **given)

    def check(kind: str, chosen: Sequence[str], known: Sequence[str]) -> None:
        if unknown := [name for name in chosen if name not in known]:
            parser.error(f"unknown {kind}: {', '.join(unknown)}; see --help")

    suites = options.suites or [name for name, suite in SUITES.items() if suite.default]
    check("suite", suites, list(SUITES))
    check("row for these suites", options.only, [row for s in suites for row in SUITES[s].rows])
    check("system", options.systems, Options.systems)
    if "ours" not in options.systems:
        parser.error("--systems must include ours")
    if ("compare" in suites or options.new) and not options.old:
        parser.error("compare and --new need --old")
    if options.old and not set(suites) <= set(PAIRED):
        parser.error(f"--old works only with these suites: {', '.join(PAIRED)}")
    only = options.only or (names(QUICK_ROWS) if options.quick and not options.suites else ())
    suites = [name for name in suites if not only or set(only) & set(SUITES[name].rows)]
    out = options.out or (None if only or options.quick else RESULTS)
    return replace(options, suites=suites, only=only, out=out)


def run_suite(name: str, options: Options) -> None:
    suite = SUITES[name]
    only = tuple(row for row in options.only if row in suite.rows)
    # The system's temporary directory may be in memory, where a sync costs nothing.
    (ROOT / "data").mkdir(exist_ok=True)
    with TemporaryDirectory(prefix="bench.", dir=ROOT / "data") as data:
        run = Run(replace(options, only=only), Path(data), suite.on_request)
        suite.measure(run)
        body = run.section(name, suite.measure.__doc__ or "")
    print(f"## {suite.title}\n\n{body}\n", flush=True)
    if not options.out:
        return
    if options.out.resolve() == RESULTS and (why := why_unpublished(name, options)):
        say(f"bench/RESULTS.md is unchanged, because {why}; --out writes another page")
    else:
        publish(options.out, suite.title, body, is_partial=bool(only))


def why_unpublished(name: str, options: Options) -> str | None:
    if name not in PUBLISHED:
        return f"it has only the suites {', '.join(PUBLISHED)}"
    if min(options.rounds, options.kills) < PUBLISHED[name]:
        return f"it needs --rounds and --kills of at least {PUBLISHED[name]}"
    if options.old or builds.commit().endswith(builds.CHANGED):
        return "it has only figures of a single commit without local changes"
    return None


def publish(out: Path, title: str, body: str, is_partial: bool) -> None:
    """Updates one section of a page, and the chart beside it."""
    out.parent.mkdir(parents=True, exist_ok=True)
    page = out.read_text("utf-8") if out.is_file() else ""
    if is_partial:
        body = merge_runs(sections(page).get(title, ""), body)
    page = replace_section(page, title, body, [suite.title for suite in SUITES.values()])
    out.write_text(page, "utf-8")
    if image := chart.draw(page):
        name = "chart.svg" if out.name == RESULTS.name else f"{out.name}.svg"
        out.with_name(name).write_text(image, "utf-8")


def stop(number: int, _frame: object) -> None:
    """Unwinds the stack, which cleans up. A second signal must not interrupt that."""
    for other in STOP_SIGNALS:
        signal.signal(other, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> int:
    options, status = parse(sys.argv[1:]), 0
    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    for name in options.suites:
        say(name)
        try:
            run_suite(name, options)
        except (RunError, OSError) as error:
            say(f"bench.sh: {name} failed: {error}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
