"""Lists the names that scripts and dashboards rely on, by running kvnode and kvcli."""

import base64
import http.client
import json
import re
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from nodes import PATIENCE_S, Nodes, free_address
from redis_data import Redis

# Fields that kvcli import sends to etcd's JSON gateway. Releases had them as literals, and the
# protobuf schema now names them.
ETCD_FIELDS = "count_only|create_request|keys_only|limit|password|range_end|start_revision"

# Run in this order with -o json. LEASE stands for the id of a lease.
COMMANDS = """
    put k v; put k v --if-version 1; put k v --if-version 9; put t v --ttl 1h; put l v --lease LEASE
    get k; get k --meta; get t --meta; get l --meta; get none; append k v; incr n; decr n; incr k
    cas k vv v; cas k other v; scan; scan --limit 1; ttl t; ttl l; expire t 2h; persist t
    txn if exists k then get k and put p v and append p v and incr n and scan k and delete p
    txn expire t 1h and persist t and clear p; watch k --present --previous --limit 1
    lease grant 1h; lease list; lease show LEASE; lease keep LEASE --once; lease revoke LEASE
    holder none; snapshot; backup file; restore file; delete n; delete --prefix t
    status; status -v; member list; user list; user grant ann read x; doctor
    tls init certificates --hosts localhost; bench -n 20 -w 0
"""
ROUTES = """
    GET /; GET /livez; GET /readyz; GET /status; GET /metrics; GET /user; PUT /keys/h; GET /keys/h
    HEAD /keys/h; GET /keys; GET /keys?prefix=h&after=h&limit=1; DELETE /keys/h
"""


def entries(text: str) -> list[str]:
    return [entry.strip() for entry in re.split("[;\n]", text.strip())]


def json_keys(value: Any, path: str) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key}"
            yield from json_keys(inner, f"{path}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from json_keys(inner, f"{path}[]")


def options(command: str, text: str) -> Iterator[str]:
    """Reads the option list of a help text. A flag that the prose mentions does not count."""
    yield f"command {command}"
    for flags in re.findall(r"(?m)^ {2,6}(?:(-\w), )?(--[\w-]+)", text):
        yield from (f"flag {command} {flag}" for flag in flags if flag)
    yield from (f"flag {command} {it}" for it in re.findall(r"\[alias:\s+([\w-]+)", text))
    yield from (f"env {command} {it}" for it in re.findall(r"\[env:\s+(\w+)", text))


def command_line(nodes: Nodes) -> Iterator[str]:
    tools = [f"kvnode {tool}" for tool in ("inspect", "backup", "restore", "recover")]
    for command in ["kvnode", "kvcli", "kvcli bench", *tools]:
        yield from options(command, nodes.run(*command.split(), "--help"))
    for name in re.findall(r"(?m)^  (\w+)  ", nodes.cli("--help").split("Commands:")[1]):
        text = nodes.cli("help", name)
        yield from options(f"kvcli {name}", text)
        for aliases in re.findall(r"Also called (.*)\.", text):
            yield from (f"command kvcli {it}" for it in re.split(", | or | and ", aliases))
        for verbs in re.findall(rf"\A{name} \[?([a-z|]+)", text):
            yield from (f"command kvcli {name} {verb}" for verb in verbs.split("|"))


def answers(nodes: Nodes) -> Iterator[str]:
    lease = nodes.cli("lease", "grant", "1h").strip()
    for command in entries(COMMANDS):
        text = nodes.cli("-o", "json", *command.replace("LEASE", lease).split(), check=False)
        if text:
            yield from json_keys(json.loads(text), f"json kvcli {command}: ")
    for command in "status", "member list", "lease list", "get k --meta", "restore file":
        fields = re.findall(r"(\w+)=", nodes.cli(*command.split()))
        yield from (f"raw kvcli {command}: {field}" for field in fields)


def routes(address: str) -> Iterator[str]:
    login = {"Authorization": "Basic " + base64.b64encode(b"root:password of root").decode()}
    for route in entries(ROUTES):
        method, path = route.split()
        with closing(http.client.HTTPConnection(address, timeout=PATIENCE_S)) as connection:
            connection.request(method, path, "v" if method == "PUT" else None, login)
            response = connection.getresponse()
            body = response.read().decode()
        yield f"route {route}: {response.status}"
        if "json" in response.getheader("Content-Type", ""):
            yield from json_keys(json.loads(body), f"json {route}: ")
        if path == "/metrics":
            yield from (f"metric {it}" for it in re.findall(r"(?m)^# TYPE (.*)", body))
            for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", body):
                yield from (f"metric {name} label {it}" for it in re.findall(r'(\w+)="', labels))


def redis_commands(address: str) -> Iterator[str]:
    reply = Redis(address).call("COMMAND").replace("\r", "")
    yield from (f"command redis {it}" for it in re.findall(r"\*\d+\n\$\d+\n(\S+)\n:", reply))


def literals(source: Path) -> Iterator[str]:
    """Names in the source. They cover what appears only in states that this run does not reach."""
    patterns = {
        "env": r'"(RAFTKV_\w+)"',
        "metric": r'"((?:raftkv|process)_\w+)"',
        "json": r'"([a-z]\w*)"(?::|\] =)',
    }
    for file in (source / "src").rglob("*.rs"):
        if "test" not in str(file.relative_to(source)):
            code = re.sub(r"(?m)^\s*//.*", "", file.read_text().split("\nmod tests {")[0])
            for kind, pattern in patterns.items():
                yield from (f"{kind} in the source: {it}" for it in re.findall(pattern, code))
            if file.parent == source / "src/etcd/pb":
                fields = re.findall(rf'(?:\d |as ")({ETCD_FIELDS})[:"]', code)
                yield from (f"json in the source: {it}" for it in fields)


def facts(source: Path, binaries: Path) -> Iterator[str]:
    yield from literals(source)
    with tempfile.TemporaryDirectory() as work, closing(Nodes(binaries, Path(work))) as nodes:
        address = nodes.env["RAFTKV_CLUSTER"] = free_address()
        yield from command_line(nodes)
        # With one voter and one learner, node 1 always leads and has a follower to report on.
        nodes.start(1, "--cluster", f"1={address}", "--log-format", "json")
        nodes.wait_for_transactions()
        nodes.start(2, "--join", address, "--listen", free_address(), "--learner")
        nodes.wait_for_role(2, "learner")
        yield from redis_commands(address)
        nodes.add_user("root", "--admin")
        nodes.log_in("root")
        nodes.add_user("ann", "--write", "a")
        yield from answers(nodes)
        yield from routes(address)
        first_line = nodes.log(1).read_text().splitlines()[0]
        yield from json_keys(json.loads(first_line), "json kvnode log: ")
