"""Records upgrade fixtures with the binaries of a release. Run by scripts/release/make_fixtures.sh.

usage: fixtures.py SOURCE_DIR BINARY_DIR OUTPUT_DIR

Writes two clusters, `open` (no users) and `users`. Each has keys, TTLs, leases, history and member
changes both in its snapshots and in the log behind them. From 0.3.0, a third cluster, `redis`,
has the Redis data types, and from 0.4.0 a fourth, `etcd`, has what etcd clients wrote. From 0.5.0,
`archive` has a backup directory with its log archive. From 0.10.0, `outages` has outages, large
flushes and erased history. From 0.12.0, `limits` has users with limits. tests/upgrade/recorded
asserts the contents.

A .lz4 file is the original length (four bytes, little-endian) and one LZ4 block.
"""

import json
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import etcd_data
import lz4.block  # type: ignore[import-untyped]
import redis_data
from nodes import Nodes, free_address
from recorder import Recorder
from redis_data import Redis
from testbed.processes import wait_for


def pack(data: bytes, to: Path) -> None:
    to.parent.mkdir(parents=True, exist_ok=True)
    to.with_name(f"{to.name}.lz4").write_bytes(lz4.block.compress(data, mode="high_compression"))


def write_keys(nodes: Nodes, prefix: str) -> None:
    """Makes 12 changes below the prefix."""
    lease = nodes.cli("lease", "grant", "2h").strip()
    for line in [
        "put @plain one",
        "append @plain ,two",
        "cas @plain one,two three",
        "txn if missing @count then incr @count 42 and put @deleted x",
        "delete --prefix @del",
        "put @ttl hour --ttl 1h",
        f"put @leased held --lease {lease}",
        "put @removed x",
        "delete @removed",
        "put @expired x --ttl 100ms",
    ]:
        nodes.cli(*line.replace("@", prefix).split())
    wait_for("expiry", lambda: not nodes.cli("get", f"{prefix}expired", check=False))
    nodes.cli("lease", "keep", lease, "--once")


def change_users(nodes: Nodes) -> None:
    nodes.cli("user", "grant", "ann", "write", "log/")
    nodes.cli("user", "remove", "bob")
    # These two are refused, which adds the refusals to the recorded frames.
    for name in "ann", "bob":
        nodes.log_in(name)
        nodes.cli("transfer", check=False)
    nodes.log_in("root")


def pack_nodes(nodes: Nodes, ids: str, to: Path) -> None:
    for file in nodes.directory.glob(f"node-[{ids}]/*"):
        # A node recreates its lock file and removes unfinished files when it starts.
        if file.name != "lock" and file.suffix != ".new":
            pack(file.read_bytes(), to / file.relative_to(nodes.directory))


def record(nodes: Nodes, recorder: Recorder, to: Path, has_users: bool, has_redis: bool) -> None:
    listen = {node: free_address() for node in range(1, 6)}
    address = {node: recorder.proxy(target) for node, target in listen.items()}
    nodes.env.update(RAFTKV_CLUSTER=f"{address[1]},{address[2]}", RAFTKV_CLUSTER_NAME="upgrade")

    def join(node: int, *options: str) -> None:
        own = ["--listen", listen[node], "--address", address[node]]
        nodes.start(node, "--join", address[1], *own, *options)

    founders = ",".join(f"{node}={address[node]}" for node in (1, 2, 3))
    for node in 1, 2, 3:
        nodes.start(node, "--cluster", founders, "--listen", listen[node])
    nodes.wait_for_transactions()
    write_keys(nodes, "snapshot/")
    join(4)
    nodes.wait_for_role(4, "voter")
    nodes.cli("member", "remove", "3")
    nodes.kill(3)
    if has_users:
        nodes.add_user("root", "--admin")
        nodes.log_in("root")
        nodes.add_user("ann", "--read", "snapshot/")
        nodes.add_user("bob", "--write", "")
    nodes.cli("backup", "backup")
    nodes.cli("snapshot")

    join(5, "--learner")
    if has_users:
        # The nodes have no secret, so an administrator must add this one, once it listens.
        add = ["member", "add", f"5={address[5]}", "--learner"]
        wait_for("node 5 to be added", lambda: bool(nodes.cli(*add, check=False)))
    nodes.wait_for_role(5, "learner")
    for node in 1, 2:
        nodes.cli("transfer", str(node))
    write_keys(nodes, "log/")
    if has_users:
        change_users(nodes)
    elif has_redis:
        # Node 1 follows, so this adds forwarded requests and the feed to the recorded frames.
        Redis(listen[1]).run("SELECT 1; RPUSH list x; LLEN list; BLPOP none 0.2; SUBSCRIBE news")
    nodes.cli("scan")
    nodes.cli("lease", "list")
    first = str(nodes.json("get", "snapshot/plain", "--meta")["created"])
    history = nodes.cli("watch", "--prefix", "", "--from", first, "--limit", "24")
    nodes.close()

    pack((nodes.directory / "backup").read_bytes(), to / "backup")
    (to / "history.txt").write_text(history)
    pack_nodes(nodes, "1245", to)


def start_alone(nodes: Nodes, *options: str) -> str:
    address = nodes.env.get("RAFTKV_CLUSTER") or free_address()
    nodes.env.update(RAFTKV_CLUSTER=address, RAFTKV_CLUSTER_NAME="upgrade")
    nodes.start(1, "--cluster", f"1={address}", "--memory-limit", "1GiB", *options)
    nodes.wait_for_transactions()
    return address


def back_up(nodes: Nodes, to: Path) -> None:
    nodes.cli("backup", to.name)
    pack((nodes.directory / to.name).read_bytes(), to)


@contextmanager
def logged_after_snapshot(nodes: Nodes, to: Path) -> Iterator[None]:
    """Writes node 1 with the snapshot from before the block, so that it has to replay the rest."""
    (snapshot,) = nodes.data(1).glob("snapshot-*")
    first = snapshot.read_bytes()
    yield
    nodes.close()
    for file in nodes.data(1).glob("snapshot-*"):
        file.unlink()
    snapshot.write_bytes(first)
    pack_nodes(nodes, "1", to)


def record_etcd(nodes: Nodes, to: Path) -> None:
    """Writes one node with its whole log, two backups, and what clients read of each."""
    etcd = etcd_data.Etcd(start_alone(nodes))

    def write(number: int) -> None:
        etcd.write(number)
        pack(json.dumps(list(etcd.contents())).encode(), to / f"contents-{number}")
        back_up(nodes, to / f"backup-{number}")

    nodes.cli("history", "2MiB")
    write(1)
    with logged_after_snapshot(nodes, to):
        write(2)


def record_redis(nodes: Nodes, source: Path, to: Path, is_since_0_4: bool) -> None:
    """Writes one node with its whole log, three backups, and what clients read of two of them."""
    redis = Redis(start_alone(nodes))

    def write(prefix: str) -> None:
        redis_data.write_types(redis, prefix)
        if is_since_0_4:
            redis_data.write_types_of_0_4(redis, prefix)

    def read(name: str, *prefixes: str) -> None:
        contents = redis_data.contents(redis, list(prefixes), is_since_0_4)
        pack(json.dumps(list(contents)).encode(), to / name)

    nodes.cli("quota", "100MiB")
    write("snapshot/")
    read("contents-1", "snapshot/")
    back_up(nodes, to / "backup-1")
    with logged_after_snapshot(nodes, to):
        write("log/")
        redis_data.write_every_command(redis, source)
        write_keys(nodes, "native/")
        nodes.cli("verify")
        # The large changes push everything before them out of the history.
        back_up(nodes, to / "backup-2")
        redis_data.write_large_changes(redis)
        if is_since_0_4:
            redis.run("CONFIG SET maxmemory-policy noeviction")
        nodes.cli("quota", "1MiB")
        redis.expect_error("OOM", "SETRANGE refused 900000 x")
        redis.expect_error("OOM", "MULTI", "DEL log/hash", "SETRANGE refused 900000 x", "EXEC")
        nodes.cli("quota", "200MiB")
        read("contents-3", "snapshot/", "log/")
        back_up(nodes, to / "backup-3")


def record_archive(nodes: Nodes, to: Path) -> None:
    """Writes a backup directory, two backups that its archive leads to, and a time between them."""
    backups = nodes.directory / "backups"
    start_alone(nodes, f"--backup-dir={backups}")
    wait_for("the scheduled backup", lambda: list(backups.glob("*.backup")))

    def await_archive(marker: str) -> None:
        nodes.cli("delete", marker, check=False)
        listing = ["kvnode", "inspect", str(backups), "--entries"]
        wait_for("the archive", lambda: marker in nodes.run(*listing))

    write_keys(nodes, "early/")
    back_up(nodes, to / "backup-1")
    await_archive("first-marker")
    # The cluster's clock is not exactly this one, so no write may be close to the time.
    time.sleep(2)
    (to / "time.txt").write_text(f"{datetime.now(UTC).isoformat(timespec='seconds')}\n")
    time.sleep(2)
    nodes.kill(1)
    start_alone(nodes, f"--backup-dir={backups}")
    write_keys(nodes, "late/")
    nodes.cli("quota", "64KiB", "--db", "1")
    nodes.add_user("root", "--admin")
    nodes.log_in("root")
    nodes.add_user("ann", "--write", "", "--db", "1")
    back_up(nodes, to / "backup-2")
    await_archive("second-marker")
    nodes.close()
    for file in filter(Path.is_file, backups.rglob("*")):
        pack(file.read_bytes(), to / file.relative_to(nodes.directory))


def record_outages(nodes: Nodes, to: Path) -> None:
    """Writes one node with its whole log, and a backup after each of two like rounds."""
    address = start_alone(nodes)

    def write(prefix: str, number: int) -> None:
        redis = Redis(address)
        # More keys than a flush deletes one by one.
        pairs = [word for key in range(10_001) for word in (str(key), "x")]
        for database in 1, 0:
            redis.pipeline([["SELECT", str(database)], ["MSET", *pairs], ["FLUSHDB"]])

        etcd = etcd_data.Etcd(address)
        for value in "old password", "new password":
            key = etcd_data.encoded(f"{prefix}secret")
            etcd.change("kv/put", key=key, value=etcd_data.encoded(value))
        etcd.change("kv/compaction", revision=etcd.revisions[-1], physical=True)

        redis.run("SET @hour x EX 3600; SET @overdue x EX 3", prefix)
        nodes.kill(1)
        time.sleep(5)
        start_alone(nodes)
        if nodes.cli("get", f"{prefix}overdue", check=False):
            raise SystemExit("a TTL has not run on through the outage")
        back_up(nodes, to / f"backup-{number}")

    write("snapshot/", 1)
    with logged_after_snapshot(nodes, to):
        write("log/", 2)


def record_limits(nodes: Nodes, to: Path) -> None:
    """Writes one node with its whole log, and a backup after each of two changes of limits."""
    start_alone(nodes)
    nodes.add_user("root", "--admin")
    nodes.log_in("root")
    for name in "ann", "bob", "eve":
        nodes.add_user(name, "--write", "")
    nodes.cli("user", "limit", "ann", "--share", "20%", "--connections", "100")
    nodes.cli("user", "limit", "eve", "--share", "50%")
    back_up(nodes, to / "backup-1")
    with logged_after_snapshot(nodes, to):
        nodes.cli("user", "limit", "bob", "--share", "0%")
        nodes.cli("user", "limit", "eve", "--share", "none")
        back_up(nodes, to / "backup-2")


def main() -> None:
    source, binaries, output = map(Path, sys.argv[1:])
    recorder = Recorder(source)
    has_redis = (source / "src/kv/redis").exists()
    is_since_0_4 = (source / "src/kv/etcd").exists()
    for name in "open", "users":
        with tempfile.TemporaryDirectory() as work, closing(Nodes(binaries, Path(work))) as nodes:
            record(nodes, recorder, output / name, name == "users", has_redis)
    if has_redis:
        with tempfile.TemporaryDirectory() as work, closing(Nodes(binaries, Path(work))) as nodes:
            record_redis(nodes, source, output / "redis", is_since_0_4)
    if is_since_0_4:
        with tempfile.TemporaryDirectory() as work, closing(Nodes(binaries, Path(work))) as nodes:
            record_etcd(nodes, output / "etcd")
    if (source / "src/storage/archive").exists():
        with tempfile.TemporaryDirectory() as work, closing(Nodes(binaries, Path(work))) as nodes:
            record_archive(nodes, output / "archive")
    if (source / "src/kv/keyspace/outages.rs").exists():
        with tempfile.TemporaryDirectory() as work, closing(Nodes(binaries, Path(work))) as nodes:
            record_outages(nodes, output / "outages")
    if (source / "src/users/limits.rs").exists():
        with tempfile.TemporaryDirectory() as work, closing(Nodes(binaries, Path(work))) as nodes:
            record_limits(nodes, output / "limits")
    pack(recorder.lines().encode(), output / "frames")


if __name__ == "__main__":
    main()
