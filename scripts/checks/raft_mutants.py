#!/usr/bin/env python3
"""Plants each mutant that cargo-mutants finds in src/raft, and runs the module's short tests.

Fails if a mutant survives that verify/survivors.txt does not list, or if an entry of that list
matches no survivor. A mutant counts as caught if a test fails, or exceeds its CPU time or memory.

The module is built as a crate of its own in target/raft-mutants, so the working tree stays as it
is. Results are kept there until the module changes, and an interrupted run resumes.
"""

import argparse
import fcntl
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue

ROOT = Path(__file__).resolve().parents[2]
TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
WORK = TARGET / "raft-mutants"
SURVIVORS = ROOT / "verify/survivors.txt"
MODULE = "src/raft"
DEPENDENCIES = ("bytes", "proptest", "rand_chacha", "serde", "thiserror")
# Far above what the tests need. Unlike a timeout, these limits do not depend on other load.
LIMITS = ("prlimit", "--cpu=30:35", f"--as={2 << 30}", "--core=0")
# How the test program ends after a failed test, without memory or stack, and out of CPU time.
FAILED = (101, -signal.SIGABRT, -signal.SIGSEGV, -signal.SIGXCPU)
LONG_TESTS = re.findall(r"^raft::.*", (ROOT / "tests/long.txt").read_text(), re.MULTILINE)
# The short suite's sizes and seed. No failing input is saved, and none is shrunk.
TEST_SETTINGS = {
    "PROPTEST_CASES": "16",
    "PROPTEST_RNG_SEED": "1",
    "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1",
    "PROPTEST_MAX_SHRINK_ITERS": "0",
    # Lets the test program accept --fail-fast.
    "RUSTC_BOOTSTRAP": "1",
}


@dataclass(frozen=True)
class Mutant:
    file: str
    line: int
    column: int
    # The function, the change and the text of its line. Edits elsewhere do not change them.
    name: str
    mutated_source: str

    @property
    def place(self) -> str:
        return f"{self.file}:{self.line}:{self.column}: {self.name}"


def cargo_mutants() -> Path:
    """Installs the pinned version once, and returns the program."""
    versions = (ROOT / "scripts/versions.txt").read_text()
    (version,) = re.findall(r"^cargo cargo-mutants (\S+)$", versions, re.MULTILINE)
    prefix = TARGET / f"tools/cargo-mutants-{version}"
    program = prefix / "bin/cargo-mutants"
    if not program.exists():
        install = ["cargo", "install", "--locked", "--debug", "--root", str(prefix)]
        subprocess.run([*install, f"cargo-mutants@{version}"], check=True)
    return program


def make_crate(crate: Path) -> None:
    """Copies the module. Every file gets a new time, so cargo cannot reuse an earlier mutant."""
    shutil.rmtree(crate / "src", ignore_errors=True)
    shutil.copytree(ROOT / MODULE, crate / MODULE, copy_function=shutil.copyfile)
    (crate / "src/lib.rs").write_text("#![allow(warnings)]\npub mod raft;\n")
    shutil.copyfile(ROOT / "Cargo.lock", crate / "Cargo.lock")

    manifest = (ROOT / "Cargo.toml").read_text().splitlines()
    lines = [
        *("[package]", 'name = "raftkv"', 'edition = "2024"', "[workspace]", "[dependencies]"),
        *(line for line in manifest if line.split(" = ")[0] in DEPENDENCIES),
        *("[profile.dev]", "debug = false", '[profile.dev.package."*"]', "opt-level = 1"),
    ]
    (crate / "Cargo.toml").write_text("\n".join(lines) + "\n")


def list_mutants(crate: Path) -> Iterator[Mutant]:
    command = [str(cargo_mutants()), "mutants", "--list", "--json"]
    command += ["--exclude", f"{MODULE}/tests/**", "--exclude", "**/tests.rs"]
    for found in json.loads(subprocess.check_output(command, cwd=crate)):
        lines = (crate / found["file"]).read_text().splitlines(keepends=True)
        start, end = found["span"]["start"], found["span"]["end"]
        first_line, last_line = lines[start["line"] - 1], lines[end["line"] - 1]
        before = "".join(lines[: start["line"] - 1]) + first_line[: start["column"] - 1]
        after = last_line[end["column"] - 1 :] + "".join(lines[end["line"] :])

        change = found["name"].split(": ", 1)[1]
        name = f"{change}: {first_line.strip()}"
        source = before + found["replacement"] + after
        yield Mutant(found["file"], start["line"], start["column"], name, source)


def environment() -> dict[str, str]:
    """The caller's variables, without those that would change a build or a test."""
    settings = "CARGO_(BUILD|PROFILE|TARGET)_|.*RUSTFLAGS|PROPTEST_|RAFT|UPDATE_GOLDEN"
    others = {key: value for key, value in os.environ.items() if not re.match(settings, key)}
    return others | {"CARGO_INCREMENTAL": "1", "RUST_BACKTRACE": "0"}


def build(crate: Path) -> str | None:
    """Returns the test program, or None if the source does not compile."""
    command = ["cargo", "test", "--quiet", "--lib", "--no-run", "--message-format=json"]
    cargo = subprocess.run(
        command, cwd=crate, env=environment(), capture_output=True, text=True, check=False
    )
    if cargo.returncode == 0:
        return str(re.findall(r'"executable":"([^"]+)"', cargo.stdout)[-1])

    # A full disk or a killed compiler must not pass for a mutant that does not compile.
    if not re.search(r'"rendered":"error[^"]*\\n +--> src/', cargo.stdout):
        raise RuntimeError(f"the build in {crate} failed:\n{cargo.stdout}{cargo.stderr}")
    return None


def failure(crate: Path, program: str, names: Collection[str] = ()) -> str | None:
    """Runs the named tests, or all short ones. Returns their output if one fails."""
    selection = ["--exact", *names] if names else [f"--skip={name}" for name in LONG_TESTS]
    tests = subprocess.run(
        [*LIMITS, program, "-Zunstable-options", "--fail-fast", "--test-threads=1", *selection],
        cwd=crate,
        env=environment() | TEST_SETTINGS,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        # Otherwise Ctrl-C would look like a failed test.
        start_new_session=True,
        check=False,
    )
    output = tests.stdout.decode(errors="replace")
    if tests.returncode not in (0, *FAILED):
        raise RuntimeError(f"something else has ended the tests ({tests.returncode}):\n{output}")
    return output if tests.returncode else None


def verdict(crate: Path, catchers: set[str]) -> str:
    """Returns "unviable", "caught" or "survived" for the crate's source.

    `catchers` are the tests that have caught other mutants of the same file. They run first, which
    saves most of the time and changes no result.
    """
    program = build(crate)
    if program is None:
        return "unviable"
    if catchers and failure(crate, program, list(catchers)) is not None:
        return "caught"

    output = failure(crate, program)
    if output is None:
        return "survived"
    catchers.update(re.findall(r"^test (\S+) .*FAILED$", output, re.MULTILINE))
    return "caught"


def try_mutant(mutant: Mutant, idle_crates: SimpleQueue[Path], catchers: set[str]) -> str:
    crate = idle_crates.get()
    file = crate / mutant.file
    original = file.read_text()
    try:
        file.write_text(mutant.mutated_source)
        return verdict(crate, catchers)
    finally:
        file.write_text(original)
        idle_crates.put(crate)


def check_without_mutant(crate: Path) -> None:
    """Tests that always fail would catch every mutant."""
    program = build(crate)
    if program is None:
        raise RuntimeError(f"{MODULE} does not compile alone; run cargo test in {crate}")
    if (output := failure(crate, program)) is not None:
        raise RuntimeError(f"the tests fail without a mutant:\n{output}")


def record_file(crate: Path) -> Path:
    """The file with the results, named after everything on which they depend."""
    sources = sorted(file for file in (crate / "src").rglob("*") if file.is_file())
    others = [Path(__file__), crate / "Cargo.toml", ROOT / "Cargo.lock"]
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sources + others))
    digest.update(subprocess.check_output(["rustc", "--version"]))
    digest.update(f"{cargo_mutants()} {LONG_TESTS}".encode())
    return WORK / f"results-{digest.hexdigest()[:16]}.txt"


def try_all(mutants: list[Mutant], crates: list[Path]) -> dict[Mutant, str]:
    """Returns each mutant's result. Tries only those that the record lacks."""
    record = record_file(crates[0])
    record.touch()
    lines = re.findall(r"^(\w+)\t(.*)$", record.read_text(), re.MULTILINE)
    results = {place: result for result, place in lines}
    untried = [mutant for mutant in mutants if mutant.place not in results]
    print(f"{len(untried)} of {len(mutants)} mutants to try; results go to {record}", flush=True)

    idle_crates: SimpleQueue[Path] = SimpleQueue()
    for crate in crates[: len(untried)]:
        check_without_mutant(crate)
        idle_crates.put(crate)

    catchers: dict[str, set[str]] = {mutant.file: set() for mutant in untried}
    with ThreadPoolExecutor(len(crates)) as pool, record.open("a") as file:
        tried = pool.map(
            lambda mutant: try_mutant(mutant, idle_crates, catchers[mutant.file]), untried
        )
        try:
            for count, (mutant, result) in enumerate(zip(untried, tried, strict=True), 1):
                results[mutant.place] = result
                print(result, mutant.place, sep="\t", file=file, flush=True)
                if count % 50 == 0:
                    print(f"tried {count} of {len(untried)}", flush=True)
        finally:
            pool.shutdown(cancel_futures=True)
    return {mutant: results[mutant.place] for mutant in mutants}


def listed_survivors(text: str) -> list[str]:
    """The entries of the list. Each has a reason in the comment that begins its paragraph."""
    entries = []
    for paragraph in text.split("\n\n"):
        lines = paragraph.strip().splitlines()
        names = [line for line in lines if not line.startswith("#")]
        if names and not re.match(r"# (equivalent|speed|report|assertion): \S", lines[0]):
            raise RuntimeError(f"{SURVIVORS} gives no reason for: {names[0]}")
        entries += names
    return entries


def problems(known: list[Mutant], results: dict[Mutant, str], entries: list[str]) -> Iterator[str]:
    """Compares the survivors with the list. Mutants of one name need an entry each."""
    listed = Counter(entries)
    survivors = [mutant for mutant, result in results.items() if result == "survived"]
    unlisted = Counter(mutant.name for mutant in survivors) - listed
    yield from (f"survived: {mutant.place}" for mutant in survivors if mutant.name in unlisted)

    # A mutant outside the chosen files or shard may still survive.
    possible = [mutant for mutant in known if results.get(mutant, "survived") == "survived"]
    outdated = listed - Counter(mutant.name for mutant in possible)
    yield from (f"listed, but no such mutant survives: {name}" for name in outdated)


def parse_shard(text: str) -> slice:
    index, count = map(int, text.split("/"))
    if not 0 <= index < count:
        raise argparse.ArgumentTypeError("expected K/N with K from 0 to N - 1, such as 3/20")
    return slice(index, None, count)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("files", nargs="*", type=Path, metavar="FILE", help="only these files or directories")
    add("--shard", type=parse_shard, metavar="K/N", help="only every Nth mutant, from the Kth on")
    options = parser.parse_args()
    entries = listed_survivors(SURVIVORS.read_text())

    WORK.mkdir(parents=True, exist_ok=True)
    lock = (WORK / "lock").open("w")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise RuntimeError(f"another run uses {WORK}; wait until it has ended") from None
    crates = [WORK / f"crate-{number}" for number in range(len(os.sched_getaffinity(0)))]
    for crate in crates:
        make_crate(crate)

    known = list(list_mutants(crates[0]))
    paths = [path.resolve() for path in options.files] or [ROOT]
    for path in paths:
        if not any((ROOT / mutant.file).is_relative_to(path) for mutant in known):
            parser.error(f"{path} has no mutants; name product code in {MODULE}")
    chosen = [mutant for mutant in known if any(map((ROOT / mutant.file).is_relative_to, paths))]
    results = try_all(chosen[options.shard or slice(None)], crates)

    found = list(problems(known, results, entries))
    totals = Counter(results.values())
    print(*found, ", ".join(f"{count} {result}" for result, count in totals.items()), sep="\n")
    if found:
        print(f"Test the rule that each survivor breaks, or correct {SURVIVORS}.")
    return 1 if found else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, subprocess.CalledProcessError) as error:
        sys.exit(f"raft_mutants.py: {error}")
    except KeyboardInterrupt:
        sys.exit("raft_mutants.py: interrupted; the same command resumes")
