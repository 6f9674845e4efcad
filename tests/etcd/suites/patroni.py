"""Three Patroni nodes with real PostgreSQL, which use the JSON gateway."""

import json
import os
import pwd
import shutil
import signal
import time
from contextlib import suppress
from http.client import HTTPConnection
from typing import Any

from harness import HOST, Cluster, Production, Sandbox, end, equal, execute, say, wait_for

# Patroni's minimum, in seconds: the time after which a dead primary is replaced.
TTL = 20
PATIENCE = 240
KEYS = b"/service/test/"


class Database:
    def __init__(self, sandbox: Sandbox, cluster: Cluster, name: str) -> None:
        self.name = name
        self.api_port, self.port = sandbox.port(), sandbox.port()
        self.folder = sandbox.folder / name
        self.folder.mkdir()
        rules = [f"host {database} all {HOST}/32 trust" for database in ("all", "replication")]
        api, address = f"{HOST}:{self.api_port}", f"{HOST}:{self.port}"
        store: dict[str, Any] = {"hosts": cluster.addresses}
        if isinstance(cluster, Production):
            # Patroni's account may be unable to read the original.
            authority = shutil.copyfile(cluster.certs / "ca.pem", self.folder / "ca.pem")
            store |= {"protocol": "https", "cacert": str(authority)}
            store |= {"username": "patroni", "password": cluster.password("patroni")}
        config = {
            "scope": "test",
            "name": name,
            "etcd3": store,
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": TTL, "loop_wait": 1, "retry_timeout": 9},
                "initdb": ["no-sync", {"locale": "C"}],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.folder / "data"),
                "pgpass": str(self.folder / "pgpass"),
                "pg_hba": rules,
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
            },
        }
        # JSON is valid YAML.
        (self.folder / "patroni.yml").write_text(json.dumps(config))
        account: dict[str, Any] = {}
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root.
            nobody = pwd.getpwnam("nobody")
            os.chown(self.folder, nobody.pw_uid, nobody.pw_gid)
            account = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        self.patroni = sandbox.spawn(name, ["patroni", self.folder / "patroni.yml"], **account)
        sandbox.callback(self.crash)

    def crash(self) -> None:
        """Ends Patroni without letting it release the leader key, and then PostgreSQL."""
        end(self.patroni)
        pid_file = self.folder / "data/postmaster.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(pid_file.read_text().split()[0]), signal.SIGQUIT)
            wait_for("PostgreSQL to end", lambda: not pid_file.exists())

    def status(self) -> Any:
        connection = HTTPConnection(HOST, self.api_port, timeout=PATIENCE)
        connection.request("GET", "/patroni")
        return json.load(connection.getresponse())

    def is_streaming(self) -> bool:
        return bool(self.status().get("replication_state") == "streaming")

    def sql(self, statement: str) -> str:
        address = ["-h", HOST, "-p", str(self.port), "-U", "postgres"]
        return execute(["psql", "-XAtq", *address, "-c", statement])


def await_primary(databases: list[Database]) -> Database:
    """Waits for one primary, from which all others stream."""

    def settled() -> Database | None:
        primaries = [d for d in databases if d.status().get("role") == "primary"]
        assert len(primaries) <= 1, f"several primaries: {[d.name for d in primaries]}"
        replicas = [d for d in databases if d.is_streaming()]
        return primaries[0] if primaries and len(replicas) == len(databases) - 1 else None

    return wait_for("a primary and its replicas", settled, PATIENCE)


def write_row(primary: Database, databases: list[Database], number: int) -> None:
    primary.sql(f"insert into numbers values ({number})")
    rows = "select count(*) from numbers"
    wait_for("the row", lambda: all(d.sql(rows) == str(number) for d in databases))


def run(sandbox: Sandbox) -> None:
    cluster = sandbox.production()
    databases = [Database(sandbox, cluster, f"pg{number}") for number in (1, 2, 3)]
    primary = await_primary(databases)
    primary.sql("create table numbers (number int)")
    exists = "select count(*) from pg_tables where tablename = 'numbers'"
    wait_for("the table", lambda: all(d.sql(exists) == "1" for d in databases))
    identity = "select pg_postmaster_start_time(), pg_is_in_recovery()"
    before = primary.sql(identity), cluster.clients[0].get(KEYS + b"leader").kvs[0]
    equal(before[1].value.decode(), primary.name)

    def outlast_the_ttl() -> None:
        # Only renewals without the failed node can keep the leader key for that long.
        deadline = time.monotonic() + TTL + 5
        while time.monotonic() < deadline:
            equal(primary.sql(identity), before[0])
            time.sleep(1)

    for row, freeze in enumerate((False, True), start=1):
        cluster.fail_leader(freeze, outlast_the_ttl)
        equal((primary.sql(identity), cluster.clients[0].get(KEYS + b"leader").kvs[0]), before)
        write_row(primary, databases, row)
        say(f"the store's leader was {'frozen' if freeze else 'killed'}: no database failover")

    timeline = primary.status()["timeline"]
    primary.crash()
    databases.remove(primary)
    successor = await_primary(databases)
    write_row(successor, databases, 3)
    equal(successor.status()["timeline"], timeline + 1)
    equal([d for d in databases if d.sql("select pg_is_in_recovery()") == "f"], [successor])
    equal(cluster.clients[0].get(KEYS + b"leader").kvs[0].value.decode(), successor.name)
    say(f"{primary.name} died, and only {successor.name} replaced it, with all rows")
