"""etcdctl's commands. Consecutive commands go to different nodes."""

import itertools
import json
import shutil
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import streams
from grpc_client import TIMEOUT, Client, WatchStream, pb
from harness import (
    HOST,
    ON_ETCD,
    Background,
    Cluster,
    Raftkv,
    Sandbox,
    contains,
    equal,
    execute,
    run_checks,
    wait_for,
)


class Etcdctl:
    def __init__(self, cluster: Any, *options: str, urls: list[str] | None = None) -> None:
        self.cluster = cluster
        self.options = options
        self.urls = itertools.cycle(urls or cluster.urls)

    def at(self, *nodes: int) -> "Etcdctl":
        endpoints = ",".join(self.cluster.urls[node] for node in nodes)
        return Etcdctl(self.cluster, *self.options, urls=[endpoints])

    def command(self, *words: str) -> list[str]:
        timeouts = [f"--{kind}-timeout={TIMEOUT}s" for kind in ("dial", "command", "keepalive")]
        return ["etcdctl", f"--endpoints={next(self.urls)}", *timeouts, *self.options, *words]

    def __call__(self, *words: str, stdin: str = "") -> list[str]:
        """The lines of the output that are not empty."""
        return [line for line in execute(self.command(*words), stdin).splitlines() if line]

    def json(self, *words: str) -> Any:
        return json.loads(execute(self.command("--write-out=json", *words)))

    def refused(self, text: str, *words: str) -> None:
        contains(execute(self.command(*words), fails=True), text)

    def start(self, *words: str) -> Background:
        return Background(self.command(*words))

    def put(self, *words: str) -> int:
        return int(self.json("put", *words)["header"]["revision"])

    def count(self, prefix: str) -> int:
        return int(self.json("get", "--prefix", prefix).get("count", 0))


def start_lock(client: Client, name: bytes, lease: int) -> Any:
    """Calls the Lock service, for which there is no stub. Both numbers must be below 128."""
    request = bytes([0x0A, len(name)]) + name + bytes([0x10, lease])
    return client.channel.unary_unary("/v3lockpb.Lock/Lock").future(request, timeout=TIMEOUT)


def grant(client: Client, *leases: int) -> None:
    for lease in leases:
        client.lease.LeaseGrant(pb.LeaseGrantRequest(ID=lease, TTL=600), timeout=TIMEOUT)


def revoke(client: Client, lease: int) -> None:
    client.lease.LeaseRevoke(pb.LeaseRevokeRequest(ID=lease), timeout=TIMEOUT)


def put_get_and_del(ctl: Etcdctl) -> None:
    first = ctl.put("kv/a", "1")
    equal(ctl("put", "kv/b", "2"), ["OK"])
    equal(ctl("put", "kv/a", "3", "--prev-kv"), ["OK", "kv/a", "1"])
    equal(ctl("get", "kv/a"), ["kv/a", "3"])
    equal(ctl("get", "kv/", "--prefix", f"--rev={first}"), ["kv/a", "1"])
    equal(ctl("get", "kv/", "--prefix", "--order=DESCEND", "--limit=1"), ["kv/b", "2"])
    equal(ctl("get", "kv/", "kv0", "--sort-by=MODIFY", "--keys-only"), ["kv/b", "kv/a"])
    (stored,) = ctl.json("get", "kv/a")["kvs"]
    equal((stored["create_revision"], stored["version"]), (first, 2))
    equal(ctl("del", "kv/", "--prefix", "--prev-kv"), ["2", "kv/a", "3", "kv/b", "2"])
    equal(ctl("get", "kv/a"), [])


def txn(ctl: Etcdctl) -> None:
    script = 'create("txn") = "0"\n\nput txn new\nget txn\n\nget txn\n\n'
    equal(ctl("txn", stdin=script), ["SUCCESS", "OK", "txn", "new"])
    equal(ctl("txn", stdin=script), ["FAILURE", "txn", "new"])


def watch(ctl: Etcdctl) -> None:
    first = ctl.put("watch/a", "1")
    with ctl.start("watch", "watch/", "--prefix", "--prev-kv", f"--rev={first}") as watcher:
        equal(watcher.read(3), ["PUT", "watch/a", "1"])
        ctl.put("watch/a", "2")
        equal(watcher.read(5), ["PUT", "watch/a", "1", "watch/a", "2"])
        ctl("del", "watch/a")
        equal(watcher.read(5), ["DELETE", "watch/a", "2", "watch/a", ""])


def lease(ctl: Etcdctl) -> None:
    lease = ctl("lease", "grant", "3600")[0].split()[1]
    ctl.put("lease/a", "1", f"--lease={lease}")
    (shown,) = ctl("lease", "timetolive", lease, "--keys")
    contains(shown, "granted with TTL(3600s)")
    contains(shown, "attached keys([lease/a])")
    equal(ctl("lease", "keep-alive", "--once", lease), [f"lease {lease} keepalived with TTL(3600)"])
    assert lease in ctl("lease", "list")
    equal(ctl("lease", "revoke", lease), [f"lease {lease} revoked"])
    equal(ctl.count("lease/"), 0)
    equal(ctl("lease", "timetolive", lease), [f"lease {lease} already expired"])
    ctl.refused("etcdserver: requested lease not found", "lease", "revoke", lease)


def lease_expiry(ctl: Etcdctl) -> None:
    first = ctl.put("expiry", "0")

    def attach() -> bool:
        # On a slow machine the lease may expire before the put.
        lease = int(ctl("lease", "grant", "2")[0].split()[1], 16)
        return bool(ctl.cluster.clients[0].put(b"expiry", b"1", lease=lease))

    wait_for("a put with a lease", attach)
    with ctl.start("watch", "expiry", f"--rev={first + 1}") as watcher:
        equal(watcher.read(5), ["PUT", "expiry", "1", "DELETE", "expiry"])


def lock(ctl: Etcdctl) -> None:
    equal(ctl("lock", "lock", "echo", "inside"), ["inside"])
    with ctl.start("lock", "lock") as holder:
        (key,) = holder.read()
        with ctl.start("lock", "lock") as waiter:
            wait_for("the waiter's key", lambda: ctl.count("lock/") == 2)
            equal(ctl("get", "lock/", "--prefix", "--sort-by=CREATE", "--keys-only")[0], key)
            assert waiter.lines.empty(), "the lock has two holders"
            holder.interrupt()
            assert waiter.read() != [key]
            waiter.interrupt()
    equal(ctl.count("lock/"), 0)


def elect(ctl: Etcdctl) -> None:
    with ctl.start("elect", "vote", "one") as first, ctl.start("elect", "-l", "vote") as observer:
        equal(first.read(2)[1], "one")
        equal(observer.read(2)[1], "one")
        with ctl.start("elect", "vote", "two") as second:
            wait_for("the second candidate", lambda: ctl.count("vote/") == 2)
            assert second.lines.empty(), "the election has two leaders"
            first.interrupt()
            equal(second.read(2)[1], "two")
            equal(observer.read(2)[1], "two")
            second.interrupt()


def compaction(ctl: Etcdctl) -> None:
    old, new = ctl.put("compact", "1"), ctl.put("compact", "2")
    equal(ctl("compaction", str(new)), [f"compacted revision {new}"])
    equal(ctl("get", "compact", f"--rev={new}"), ["compact", "2"])
    compacted = "etcdserver: mvcc: required revision has been compacted"
    ctl.refused(compacted, "get", "compact", f"--rev={old}")
    ctl.refused(compacted, "compaction", str(new))
    ctl.refused(compacted, "watch", "compact", f"--rev={old}")
    ctl.refused("required revision is a future revision", "get", "compact", f"--rev={new + 10**9}")


def members_and_endpoints(ctl: Etcdctl) -> None:
    members = ctl.json("member", "list")["members"]
    equal(sorted(url for member in members for url in member["clientURLs"]), ctl.cluster.urls)
    equal([line.split(", ")[1] for line in ctl("member", "list")], ["started"] * 3)
    status = [row["Status"] for row in ctl.json("endpoint", "status", "--cluster")]
    equal({row["header"]["member_id"] for row in status}, {member["ID"] for member in members})
    equal(len({row["header"]["cluster_id"] for row in status}), 1)
    assert all(row["dbSize"] and row["raftTerm"] and row["raftIndex"] for row in status), status
    equal([row["health"] for row in ctl.json("endpoint", "health", "--cluster")], [True] * 3)


def alarm_and_defrag(ctl: Etcdctl) -> None:
    equal(ctl("alarm", "list"), [])
    equal(ctl("alarm", "disarm"), [])
    equal([line.split()[0] for line in ctl("defrag", "--cluster")], ["Finished"] * 3)


def move_leader(ctl: Etcdctl) -> None:
    cluster: Cluster = ctl.cluster
    target = (cluster.leader() + 1) % 3
    member = cluster.clients[target].status().header.member_id
    contains(ctl.at(0, 1, 2)("move-leader", f"{member:x}")[0], f"to {member:x}")
    wait_for("the new leader", lambda: cluster.leader() == target)


def unimplemented_calls_name_kvcli(ctl: Etcdctl) -> None:
    peer = f"--peer-urls=http://{HOST}:{ctl.cluster.sandbox.port()}"
    for words in (
        ["endpoint", "hashkv"],
        ["member", "add", "new", peer],
        ["member", "remove", "1"],
    ):
        output = execute(ctl.command(*words), fails=True)
        contains(output, "Unimplemented")
        contains(output, "kvcli")


def protocols_share_keys_and_watches(ctl: Etcdctl) -> None:
    cluster: Raftkv = ctl.cluster
    redis = [shutil.which("redis-cli") or "valkey-cli", "-h", HOST, "-p", str(cluster.ports[1])]
    first = ctl.put("shared", "start")
    native_watch = cluster.kvcli_command("watch", "shared", "--from", str(first + 1))
    with (
        ctl.start("watch", "shared", f"--rev={first + 1}") as etcd_watcher,
        Background(native_watch) as native_watcher,
        Background([*redis, "SUBSCRIBE", "__keyspace@0__:shared"]) as subscriber,
    ):
        equal(subscriber.read(3)[0], "subscribe")
        for value, command in (
            ("etcd", ctl.command("put")),
            ("native", cluster.kvcli_command("put")),
            ("redis", [*redis, "SET"]),
        ):
            execute([*command, "shared", value])
            equal(ctl("get", "shared"), ["shared", value])
            equal(cluster.kvcli("get", "shared"), value)
            equal(execute([*redis, "GET", "shared"]), value)
            revision = ctl.json("get", "shared")["kvs"][0]["mod_revision"]
            equal(etcd_watcher.read(3), ["PUT", "shared", value])
            equal(native_watcher.read(), [f"{revision} put shared {value}"])
            equal(subscriber.read(3)[2], "set")
        ctl("del", "shared")
        equal(etcd_watcher.read(2), ["DELETE", "shared"])
        contains(native_watcher.read()[0], "delete shared")
        equal(subscriber.read(3)[2], "del")


def quota_raises_and_lifts_the_alarm(ctl: Etcdctl) -> None:
    ctl("put", "quota", stdin="x" * 100_000)
    ctl.cluster.kvcli("quota", "64KiB")
    try:
        ctl.refused("etcdserver: mvcc: database space exceeded", "put", "quota/more", "1")
        wait_for("the alarm", lambda: "NOSPACE" in "".join(ctl("alarm", "list")))
        equal(ctl("del", "quota"), ["1"])
    finally:
        ctl.cluster.kvcli("quota", "auto")
    ctl.put("quota/more", "1")
    wait_for("the end of the alarm", lambda: not ctl("alarm", "list"))


def retried_lock_survives_the_end_of_its_first_call(ctl: Etcdctl) -> None:
    first, second = ctl.cluster.clients[:2]

    def lock(client: Client, lease: int) -> Any:
        return start_lock(client, b"retry", lease)

    def versions() -> list[int]:
        return [found.version for found in first.get(b"retry/2").kvs]

    grant(first, 1, 2)
    lock(first, 1).result()
    abandoned = lock(first, 2)
    wait_for("the first call to queue", lambda: versions() == [1])
    retry = lock(second, 2)
    wait_for("the retry to queue", lambda: versions() == [2])
    abandoned.cancel()
    # On the same connection, so the node sees the cancellation first.
    first.put(b"unwatched", b"")
    revoke(first, 1)
    assert b"retry/2" in retry.result()
    equal(versions(), [2])


def waiter_is_told_when_its_lease_ends(ctl: Etcdctl) -> None:
    client = ctl.cluster.clients[1]
    grant(client, 3, 4)
    start_lock(client, b"ended", 3).result()
    waiter = start_lock(client, b"ended", 4)
    wait_for("the waiter's key", lambda: client.get(b"ended/4").count)
    revoke(client, 4)
    contains(waiter.exception().details(), "session is expired")


def restore_ends_watches_and_keeps_locks(ctl: Etcdctl) -> None:
    cluster: Raftkv = ctl.cluster
    client, backup = cluster.clients[0], cluster.folder / "etcdctl.backup"
    grant(client, 5)
    start_lock(client, b"restored", 5).result()
    (held,) = client.get(b"restored/5").kvs
    kept = ctl.put("restore", "kept")
    cluster.kvcli("backup", str(backup))
    lost = max(client.put(b"restore", b"lost") for _ in range(20))

    for node in range(3):
        cluster.kill(node)
        shutil.rmtree(cluster.servers.data(node + 1))
        execute(cluster.kvnode(node, "restore", backup))
    cluster.start()
    cluster.await_nodes()

    for start in (kept, kept + 1, lost + 1):
        with WatchStream(client) as stream:
            stream.create(key=b"restore", start_revision=start)
            assert stream.receive().compact_revision > lost + 1
    ctl.refused("required revision has been compacted", "get", "restore", f"--rev={kept}")
    listed = ctl.json("get", "restore")["header"]["revision"]
    assert len(str(listed)) <= 14, listed
    ctl.put("restore", "new")
    equal(ctl("get", "restore", f"--rev={listed}"), ["restore", "kept"])
    with ctl.start("watch", "restore", f"--rev={listed + 1}") as watcher:
        equal(watcher.read(3), ["PUT", "restore", "new"])

    guarded = f'create("restored/5") = "{held.create_revision}"\n\nput restore stale\n\n\n'
    equal(ctl("txn", stdin=guarded), ["FAILURE"])
    contains(start_lock(client, b"restored", 5).exception().details(), "lease not found")
    with ctl.start("lock", "restored") as waiter:
        wait_for("the waiter's key", lambda: ctl.count("restored/") == 2)
        queue = ctl("get", "restored/", "--prefix", "--sort-by=CREATE", "--keys-only")
        equal(queue[0], "restored/5")
        assert waiter.lines.empty(), "the lock has two holders"
        revoke(client, 5)
        equal(waiter.read(), queue[1:])


def users(ctl: Etcdctl) -> None:
    cluster: Raftkv = ctl.cluster
    cluster.kvcli("user", "add", "root", "--admin", RAFTKV_NEW_PASSWORD="root-secret")
    as_root = {"RAFTKV_USER": "root", "RAFTKV_PASSWORD": "root-secret"}
    rights = ["--read", "config/", "--write", "jobs/"]
    cluster.kvcli("user", "add", "ann", *rights, RAFTKV_NEW_PASSWORD="ann-secret", **as_root)
    first = Etcdctl(cluster, "--user=root:root-secret").put("config/a", "1")
    ctl.refused("etcdserver: user name is empty", "get", "config/a")
    equal(len(ctl.json("member", "list")["members"]), 3)
    with closing(HTTPConnection(cluster.addresses[0], timeout=TIMEOUT)) as gateway:
        # The token is checked before the body is parsed.
        gateway.request("POST", "/v3/kv/txn", "not JSON", {"Authorization": "forged"})
        equal(gateway.getresponse().status, 401)
    ctl.refused("invalid user ID or password", "--user=ann:wrong", "get", "config/a")
    ann = Etcdctl(cluster, "--user=ann:ann-secret")
    # With all endpoints, the token of one node is shown to others.
    equal(ann.at(0, 1, 2)("lock", "jobs/lock", "echo", "inside"), ["inside"])
    equal(ann("get", "config/", "--prefix"), ["config/a", "1"])
    ann.refused("etcdserver: permission denied", "put", "config/a", "2")
    ann.refused("etcdserver: permission denied", "get", "", "--from-key")
    ann.refused("permission denied", "watch", "secret")
    with ann.start("watch", "config/", "--prefix", f"--rev={first}") as watcher:
        equal(watcher.read(3), ["PUT", "config/a", "1"])


def tls_and_client_certificates(ctl: Etcdctl) -> None:
    cluster = Raftkv(ctl.cluster.sandbox, tls=True, RAFTKV_ELECTION_MS="1000")
    certs = cluster.folder / "certs"
    urls = [f"https://{address}" for address in cluster.addresses]
    ctl = Etcdctl(cluster, f"--cacert={certs}/ca.pem", urls=urls)
    first = ctl.put("tls", "1")
    members = ctl.json("member", "list")["members"]
    equal(sorted(url for member in members for url in member["clientURLs"]), urls)
    files = ["--tls-ca", f"{certs}/ca.pem", "--tls-cert", f"{certs}/admin.pem"]
    files += ["--tls-key", f"{certs}/admin-key.pem"]
    cluster.kvcli(*files, "user", "add", "admin", "--admin", "--certificate")
    identity = [f"--cert={certs}/admin.pem", f"--key={certs}/admin-key.pem"]
    admin = Etcdctl(cluster, *ctl.options, *identity, urls=urls)
    with admin.start("watch", "tls", f"--rev={first}") as watcher:
        admin.put("tls", "2")
        equal(watcher.read(6), ["PUT", "tls", "1", "PUT", "tls", "2"])
    ctl.refused("etcdserver: user name is empty", "get", "tls")


def run(sandbox: Sandbox) -> None:
    cluster = sandbox.cluster(RAFTKV_ELECTION_MS="1000")
    checks = [put_get_and_del, txn, watch, lease, lease_expiry, lock, elect, compaction]
    checks += [members_and_endpoints, alarm_and_defrag, move_leader]
    if not ON_ETCD:
        checks += [unimplemented_calls_name_kvcli, protocols_share_keys_and_watches]
        checks += [retried_lock_survives_the_end_of_its_first_call]
        checks += [waiter_is_told_when_its_lease_ends, restore_ends_watches_and_keeps_locks]
        # After `users`, the cluster requires a login.
        checks += [quota_raises_and_lifts_the_alarm, users, tls_and_client_certificates]
    failed = run_checks(streams.CHECKS, cluster) + run_checks(checks, Etcdctl(cluster))
    assert not failed, f"failed: {', '.join(failed)}"
