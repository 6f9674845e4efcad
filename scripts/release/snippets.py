"""Records and compiles the Rust in a release's user docs. Run by scripts/checks/check_api.sh.

usage: snippets.py record VERSION SOURCE_DIR RUSTDOC_JSON
       snippets.py check VERSION DEPENDENT_DIR
"""

import json
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import breaks
from library import Library

RECORDING = breaks.ROOT / "tests/compat/rust.txt"
HEAD = "The Rust in the user docs of {}. Written by scripts/checks/check_api.sh --record.\n"
# The fewest snippets that each source can plausibly have.
FEWEST = {"README.md": 1, "docs/": 10, "examples/": 1, "rustdoc:": 30}
# A benchmark, which imports hidden names.
LEFT_OUT = {"examples/leases_and_watches.rs"}
# Rustdoc does not show the line that calls this.
UNSHOWN = "raftkv::testkit::free_addresses(1)?[0]", '"127.0.0.1:7001"'

# What the manual's fragments take from its tutorial.
BANK = """\
use raftkv::{embed::{Machine, State}, machine::At, node::Config};
use serde::{Deserialize, Serialize};
#[derive(Clone, Default, Serialize, Deserialize)]
struct Bank { fee: u64, queue: Vec<u64>, history: Vec<u64> }
#[derive(Serialize, Deserialize)]
enum Command { Deposit(), Transfer(), Close() }
"""
IMPL = "impl State for Bank {\n"
REQUIRED = """\
    const NAME: &str = "bank";
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = ();
    fn apply(&mut self, _: At, _: Command) {}
    fn query(&self, (): ()) {}
"""
CONFIG = 'let mut config = raftkv::node::Config::new(1, [], "data");\n'
OK = "Ok::<(), Box<dyn std::error::Error>>(())\n"


def rust_blocks(markdown: str, is_default: bool) -> Iterator[str]:
    """`is_default` says whether a block without a language is Rust."""
    for info, code in re.findall(r"(?ms)^ *```([^\n]*)\n(.*?)^ *```$", markdown):
        language = info.split(",")[0]
        if language == "rust" or (is_default and language in ("", "no_run", "should_panic")):
            yield textwrap.dedent(code)


def with_main(code: str) -> str:
    """Wraps statements as rustdoc does."""
    if "fn main(" in code:
        return code
    result = " -> Result<(), impl std::fmt::Debug>" if code.endswith("(())\n") else ""
    return f"fn main(){result} {{\n{code}}}\n"


def from_manual(code: str) -> str:
    """Completes a fragment: items of the bank's `State`, or statements that use its `config`."""
    if "fn main(" in code:
        return code
    if code.startswith("fn "):
        code = f"{IMPL}{code}}}\n"
    if code.startswith(IMPL):
        return BANK + code.replace(IMPL, IMPL + REQUIRED)
    context = f"{BANK}{IMPL}{REQUIRED}}}\n" if re.search(r"\b(Bank|Config)\b", code) else ""
    return context + with_main(CONFIG + code + OK)


def from_rustdoc(code: str) -> str:
    return with_main(re.sub(r"(?m)^ *#( |$)", "", code).replace(*UNSHOWN))


def documented(source: Path, library: Library) -> Iterator[tuple[str, list[str]]]:
    """Each page, example or item, with its programs."""
    for page in [source / "README.md", *sorted(source.glob("docs/**/*.md"))]:
        if not page.is_relative_to(source / "docs/internals"):
            blocks = rust_blocks(page.read_text(), is_default=False)
            # The program for the crate redis does not use this library.
            programs = [from_manual(it) for it in blocks if not it.startswith("use redis::")]
            yield str(page.relative_to(source)), programs
    for example in sorted(source.glob("examples/*.rs")):
        if (name := f"examples/{example.name}") not in LEFT_OUT:
            yield name, [example.read_text()]
    for export in library.supported():
        blocks = rust_blocks(export.item["docs"] or "", is_default=True)
        yield f"rustdoc:{export.path}", [from_rustdoc(it) for it in blocks]


def record(version: str, source: Path, rustdoc: Path) -> None:
    text = HEAD.format(version)
    for name, programs in documented(source, Library(rustdoc)):
        for number, code in enumerate(programs, 1):
            text += f"\n=== rust {name}{f'#{number}' * (len(programs) > 1)}\n{code}"
    RECORDING.write_text(text)


def recorded(version: str) -> dict[str, str]:
    head, *rest = re.split(r"\n=== (.*)\n", RECORDING.read_text())
    if head != HEAD.format(version):
        sys.exit(f"{RECORDING} is not of {version}; run scripts/checks/check_api.sh --record")
    snippets = dict(zip(rest[::2], rest[1::2], strict=True))
    for origin, fewest in FEWEST.items():
        if (count := sum(name.startswith(f"rust {origin}") for name in snippets)) < fewest:
            sys.exit(f"{RECORDING} has only {count} snippets of {origin}, not {fewest} or more")
    return snippets


def compile_errors(dependent: Path, snippets: dict[str, str], listed: set[str]) -> dict[str, str]:
    """Runs `cargo check`, and returns the errors of each snippet that has any.

    The snippets are modules of one crate, which is quicker than a crate for each. A listed one gets
    its own crate, because its errors would end the compilation before others show.
    """
    files, modules = {}, ""
    (dependent / "src/bin").mkdir()
    for name, code in snippets.items():
        module = re.sub(r"\W+", "_", name)
        file = f"src/bin/{module}.rs" if name in listed else f"src/{module}.rs"
        files[file] = name
        if name in listed:
            code += "" if "fn main(" in code else "fn main() {}\n"
        else:
            modules += f"mod {module};\n"
        (dependent / file).write_text(code)
    (dependent / "src/main.rs").write_text(f"#![allow(warnings)]\n{modules}fn main() {{}}\n")

    command = ["cargo", "check", "--quiet", "--bins", "--keep-going", "--message-format=json"]
    done = subprocess.run(command, cwd=dependent, capture_output=True, text=True, check=False)
    errors: dict[str, str] = {}
    features = None
    for event in map(json.loads, done.stdout.splitlines()):
        if event["reason"] == "compiler-artifact" and event["target"]["name"] == "raftkv":
            features = event["features"]
        elif event["reason"] == "compiler-message" and event["message"]["level"] == "error":
            text = event["message"]["rendered"]
            named = [files[it] for it in re.findall(r"src/[\w/]+\.rs", text) if it in files]
            if not named:
                sys.exit(text)
            errors[named[0]] = errors.get(named[0], "") + text

    if features is None or (done.returncode and not errors):
        sys.exit(f"cargo check failed:\n{done.stderr}")
    if "unstable" in features:
        sys.exit("the feature unstable is on, but its items are not part of the API")
    return errors


def check(version: str, dependent: Path) -> None:
    snippets, listed = recorded(version), breaks.deliberate(version, "rust")
    breaks.judge(compile_errors(dependent, snippets, listed), listed)
    print(f"{version}: {len(snippets) - len(listed)} snippets compile; {len(listed)} listed breaks")


if __name__ == "__main__":
    action, release, *paths = sys.argv[1:]
    if action == "record":
        record(release, *map(Path, paths))
    else:
        check(release, *map(Path, paths))
