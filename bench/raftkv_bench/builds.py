"""Finds prebuilt binaries, or builds them with the release profile."""

import fcntl
import os
import shutil
from functools import cache
from pathlib import Path

from testbed.processes import RunError, call, finish, spawn

from .host import ROOT

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
CHANGED = " with local changes"
PREBUILT = os.environ.get("RAFTKV_BIN_DIR")
PROGRAMS = ("kvcli", "kvnode")

# Optimisations that have no option, each with the source expression that enables it.
OPTIMISATIONS = {
    "batch_threads": "rustix::process::getpriority_process(None) == Ok(USUAL_NICENESS)",
    "spares": "files.wanted.load(Ordering::SeqCst) > files.done.load(Ordering::SeqCst)",
}


def git(*args: object) -> str:
    return call("git", "-C", ROOT, *args)


def commit() -> str:
    try:
        outputs = (":!bench/RESULTS.md", ":!bench/chart.svg")
        changes = git("status", "--porcelain", "-uno", "--", ".", *outputs)
        return git("rev-parse", "--short", "HEAD") + (CHANGED if changes else "")
    except RunError:
        return "unknown"


def cargo(
    tree: Path, target: Path, *args: str, command: str = "build", profile: str = "release"
) -> Path:
    paths = ["--manifest-path", tree / "Cargo.toml", "--target-dir", target]
    with spawn(["cargo", command, "--profile", profile, "--locked", *paths, *args], None) as child:
        finish(child)
    return target / profile


def programs(tree: Path, target: Path) -> Path:
    """Keeps the symbols of kvnode for Callgrind. Unlike a changed profile, this only relinks."""
    cargo(tree, target, "--bin", "kvcli")
    return cargo(tree, target, "--bin", "kvnode", "--", "-Cstrip=none", command="rustc")


def checked(directory: Path) -> Path:
    for name in PROGRAMS:
        if not os.access(directory / name, os.X_OK):
            raise RunError(f"{directory} has no executable {name}")
    return directory.resolve()


@cache
def current() -> Path:
    """Returns the directory with the kvnode and kvcli under test."""
    return checked(Path(PREBUILT) if PREBUILT else programs(ROOT, TARGET))


@cache
def tool(name: str) -> str | None:
    """Returns a program's path, or None if it is not installed. Builds our load generators."""
    if PREBUILT:
        nearby = f"{PREBUILT}:{PREBUILT}/examples"
        return shutil.which(name, path=nearby) or shutil.which(name)
    if name == "etcd-load":
        return str(cargo(ROOT / "bench" / name, TARGET) / name)
    if any((ROOT / folder / f"{name}.rs").exists() for folder in ("bench", "examples")):
        return str(cargo(ROOT, TARGET, "--example", name, profile="verify") / "examples" / name)
    return shutil.which(name)


@cache
def c_program(name: str) -> Path:
    """Compiles bench/NAME.c."""
    TARGET.mkdir(parents=True, exist_ok=True)
    call("cc", "-O2", "-Wall", "-Wextra", "-o", TARGET / name, ROOT / f"bench/{name}.c")
    return TARGET / name


@cache
def node_modules(*packages: str) -> Path:
    """Installs npm packages in the versions of scripts/versions.txt."""
    prefix = TARGET / "tools/bench-node"
    call("bash", "-c", 'source "$0" && from_npm "$@"', ROOT / "scripts/lib.sh", prefix, *packages)
    return prefix / "node_modules"


def build(revision: str, disabled: str = "") -> Path:
    """Builds a git object in a scratch tree, optionally with one optimisation disabled."""
    scratch = TARGET / "versions"
    tree, archive = scratch / "tree", scratch / "tree.tar"
    destination = scratch / (revision + disabled)
    if all((destination / name).exists() for name in PROGRAMS):
        return destination
    destination.mkdir(parents=True, exist_ok=True)
    with (scratch / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(tree, ignore_errors=True)
        git("archive", "--prefix=tree/", "-o", archive, revision)
        # With the commit's timestamps, cargo would consider its previous build current.
        call("tar", "--touch", "-xf", archive, "-C", scratch)
        if disabled:
            file, expression = source_of(disabled, tree), OPTIMISATIONS[disabled]
            file.write_text(file.read_text().replace(expression, f"false && {expression}"))
        built = programs(tree, scratch / "build")
        for name in PROGRAMS:
            shutil.copy(built / name, destination / "partial")
            (destination / "partial").replace(destination / name)
    return destination


def version(name: str) -> Path:
    """Returns the binaries of a directory or a git revision. Builds of revisions are cached."""
    if Path(name).is_dir():
        return checked(Path(name))
    try:
        revision = git("rev-parse", "--verify", f"{name}^{{commit}}")
    except RunError:
        raise RunError(f"{name} is neither a directory nor a git revision") from None
    return build(revision)


def source_of(optimisation: str, tree: Path) -> Path:
    expression = OPTIMISATIONS[optimisation]
    files = [file for file in tree.glob("src/**/*.rs") if expression in file.read_text()]
    if len(files) != 1:
        raise RunError(f"expected `{expression}` in one source file, found {len(files)}")
    return files[0]


def without(optimisation: str) -> Path:
    """Builds the working tree's tracked files with one optimisation disabled."""
    return build(git("rev-parse", f"{git('stash', 'create') or 'HEAD'}^{{tree}}"), optimisation)
