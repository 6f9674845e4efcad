"""Runs a release's documented command lines. Run by scripts/checks/check_api.sh.

usage: behaviour.py VERSION SOURCE_DIR RELEASE_BINARY_DIR BINARY_DIR

The reference is the release's kvcli against the release's node. What succeeds there must succeed
against today's node, with the release's kvcli and with today's, and with each set of global
options. Key commands must also have the same output and exit code, and JSON must keep its keys.
The lines for kvnode are only parsed.
"""

import json
import re
import shlex
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any

import breaks
from nodes import PATIENCE_S, Nodes, free_address
from redis_data import Redis
from testbed.processes import call, spawn

GLOBAL_OPTIONS = [
    "",
    "--db 0",
    "--db 1",
    "--output json --timing --stats --stop-on-error --timeout 1m --cluster-name raftkv",
]
# Forms that end by themselves, and combinations that the manuals lack.
MORE_LINES = [
    "bench -n 20 -w 0",
    "--backup monday.backup bench -n 20 -w 0",
    "user revoke former write jobs/",
    "user grant former admin",
    "user revoke former admin",
]
# These lines run for long, or wait for other nodes. They are only parsed.
ONLY_PARSED = r"top|watch(?!.*--present --limit)|lease keep(?!.*--once)|member (?!list)|.*--follow"
LONG_BENCH = r"bench (?!-n 20 )"
KEY_COMMANDS = r"(get|show|put|append|incr|decr|delete|cas|scan|count|txn|expire|persist|ttl)\b"
# Revisions, ids and remaining times differ between two runs.
VARYING = r'\b(revision|created|modified|lease|ttl\w*|time\w*)("?[=: ])[\d.]+'


@dataclass
class Result:
    code: int
    output: str
    errors: str


def in_manual(source: Path, program: str) -> Iterator[str]:
    """The arguments of each line that starts with the program."""
    for page in [source / "README.md", *sorted(source.glob("docs/**/*.md"))]:
        if not page.is_relative_to(source / "docs/internals"):
            text = re.sub(r" *\\\n *", " ", page.read_text())
            for line in re.findall(rf"(?m)^ *(?:\$ )?{program} ([\w-].*)", text):
                yield without_shell(line)


def without_shell(line: str) -> str:
    return re.split(r"  | [#|<>] | 2>| &| \|\|", line)[0]


def documented(source: Path, kvcli: Path) -> list[str]:
    """The examples of the help and of the manual. Those that need a login come last."""
    lines: list[str] = []
    for name in re.findall(r"(?m)^  (\w+)  ", call(kvcli, "--help").split("Commands:")[1]):
        examples = re.split(r"(?m)^Examples?:", call(kvcli, "help", name))[1:]
        lines += map(without_shell, re.findall(r"(?m)^  (\S.*)", "".join(examples)))
    lines += in_manual(source, "kvcli")
    # The programs that the examples start must not run here.
    lines = [re.sub(r"^((?:watch|lock|elect) .*? --) .*", r"\1 true", line) for line in lines]
    if len(lines) < 100:
        sys.exit(f"only {len(lines)} command lines were found in {source}")
    return sorted(dict.fromkeys(lines + MORE_LINES), key=needs_login)


def needs_login(line: str) -> bool:
    return "user " in line


def invoke(nodes: Nodes, binaries: Path, line: str) -> Result:
    command = [binaries / "kvcli", *shlex.split(line)]
    # `backup -` writes binary data, which would fail to decode as text. Its exit code is compared.
    stdout = DEVNULL if line.endswith(" backup -") else PIPE
    with spawn(command, stdout, errors=PIPE, variables=nodes.env, cwd=nodes.directory) as child:
        output, errors = child.communicate(timeout=2 * PATIENCE_S)
    return Result(child.returncode, output or "", errors)


def run_line(nodes: Nodes, client: Path, options: str, line: str) -> Result:
    # No example may reach the host that it names.
    line = re.sub(r"(?<=://)[^/ ]+|[\w.$-]+:\d{4,5}\b", nodes.env["RAFTKV_CLUSTER"], line)
    if re.match(LONG_BENCH, line):
        return invoke(nodes, client, f"{options} {line} --help")
    if re.match(ONLY_PARSED, line):
        # kvcli opens the backup after it has accepted the command line.
        result = invoke(nodes, client, f"--backup no-such-file {options} {line}")
        return Result(0 if "no-such-file" in result.errors else 2, "", result.errors)
    return invoke(nodes, client, f"{options} {line}")


def start(nodes: Nodes) -> None:
    address = nodes.env["RAFTKV_CLUSTER"] = free_address()
    nodes.start(1, f"--cluster=1={address}", "--cluster-name=raftkv", "--memory-limit=16GiB")
    nodes.wait_for_transactions()
    redis = Redis(address)
    redis.run("MSET colour red config/colour blue flags/dark on; RPUSH jobs a b")
    redis.run("SELECT 3; RPUSH jobs c; ZADD scores 1 ann")
    redis.run("SETRANGE bitmap 9000 a; SETRANGE bitmap 10 b; XADD events 1-1 kind new")
    redis.connection.close()
    for name in "shop", "prometheus":
        (nodes.directory / f"{name}-password").write_text(f"password of {name}")


def transcript(client: Path, server: Path, options: str, lines: list[str]) -> Iterator[Result]:
    """Runs the lines on a new node."""
    with tempfile.TemporaryDirectory() as work, closing(Nodes(server, Path(work))) as nodes:
        start(nodes)
        for line in lines:
            if needs_login(line) and "RAFTKV_USER" not in nodes.env:
                nodes.add_user("operator", "--admin")
                nodes.log_in("operator")
                nodes.add_user("former", "--write", "jobs/")
                # The example of `user passwd` must not lock the later lines out.
                nodes.env["RAFTKV_NEW_PASSWORD"] = nodes.env["RAFTKV_PASSWORD"]
            if "lease" in line:
                line = re.sub(r"\b812\b|\$lease", nodes.cli("lease", "grant", "1h").strip(), line)
            yield run_line(nodes, client, options, line)
        # Without a working node and login, all runs would fail alike.
        nodes.cli("user", "list")


def json_keys(value: Any, path: str) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key}"
            yield from json_keys(inner, f"{path}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from json_keys(inner, f"{path}[]")


def keys_of(output: str) -> set[str]:
    starts = [found.start() for found in re.finditer(r"(?m)^\{", output)]
    objects = [json.JSONDecoder().raw_decode(output, start)[0] for start in starts]
    return set(json_keys(objects, ""))


def difference(line: str, expected: Result, actual: Result) -> str | None:
    is_key_command = re.match(KEY_COMMANDS, line)
    if expected.code not in ((0, 1) if is_key_command else (0,)):
        return None
    if actual.code != expected.code:
        return f"exits with {actual.code} instead of {expected.code}: {actual.errors.strip()}"
    if lost := keys_of(expected.output) - keys_of(actual.output):
        return f"lacks the JSON keys {sorted(lost)}"
    outputs = {re.sub(VARYING, r"\1\2", it.output) for it in (expected, actual)}
    if is_key_command and len(outputs) > 1:
        return f"prints {actual.output[:300]!r} instead of {expected.output[:300]!r}"
    return None


def kvnode_refusal(binaries: Path, line: str) -> str | None:
    """With --help at the end, kvnode parses the arguments and starts nothing."""
    with spawn([binaries / "kvnode", *shlex.split(line), "--help"], errors=PIPE) as child:
        errors = child.communicate(timeout=PATIENCE_S)[1]
    return f"exits with {child.returncode}: {errors.strip()}" if child.returncode else None


def main() -> None:
    version = sys.argv[1]
    source, released, current = (Path(it).resolve() for it in sys.argv[2:])
    listed = breaks.deliberate(version, "kvcli", "kvnode")
    broken: dict[str, str] = {}

    node_lines = [it for it in in_manual(source, "kvnode") if not kvnode_refusal(released, it)]
    if len(node_lines) < 5:
        sys.exit(f"only {len(node_lines)} command lines for kvnode were found in {source}")
    for line in node_lines:
        if why := kvnode_refusal(current, line):
            broken[f"kvnode {line}"] = f"    {why}"

    lines = documented(source, released / "kvcli")
    compared = len(node_lines)
    for options in GLOBAL_OPTIONS:
        reference = list(transcript(released, released, options, lines))
        count = sum(result.code == 0 for result in reference)
        if count < len(lines) / 2:
            sys.exit(f"only {count} lines succeed on {version} itself with '{options}'")
        compared += count
        for name, client in (f"kvcli {version}", released), ("today's kvcli", current):
            results = transcript(client, current, options, lines)
            for line, expected, actual in zip(lines, reference, results, strict=True):
                if why := difference(line, expected, actual):
                    broken.setdefault(f"kvcli {line}", f"    {name} with '{options}' {why}")

    breaks.judge(broken, listed)
    print(f"{version}: {compared} command lines compared; {len(listed)} listed breaks")


if __name__ == "__main__":
    main()
