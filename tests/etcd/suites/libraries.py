"""Client libraries. Those with one address get that of a node that does not lead."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aetcd
import etcd3gw
from grpc_client import OPTIONS, TIMEOUT
from harness import HOST, ON_ETCD, Cluster, Raftkv, Sandbox, equal, execute, run_checks, wait_for


def follower(cluster: Cluster) -> int:
    return cluster.ports[(cluster.leader() + 1) % 3]


async def use_aetcd(port: int) -> None:
    async with aetcd.Client(HOST, port, timeout=TIMEOUT, options=dict(OPTIONS)) as client:
        first = (await client.put(b"aetcd/a", b"1")).header.revision
        assert await client.replace(b"aetcd/a", b"1", b"2")
        assert not await client.replace(b"aetcd/a", b"1", b"3")
        lease = await client.lease(3600)
        await client.put(b"aetcd/b", b"4", lease=lease)
        equal((await lease.refresh()).TTL, 3600)
        equal(list(await lease.keys()), [b"aetcd/b"])
        equal([item.value for item in await client.get_prefix(b"aetcd/")], [b"2", b"4"])
        await lease.revoke()
        equal(await client.get(b"aetcd/b"), None)
        watch = await client.watch_prefix(b"aetcd/", start_revision=first)
        seen = []
        async for event in watch:
            seen.append((event.kind, event.kv.value))
            if len(seen) == 4:
                break
        await watch.cancel()
        equal(seen, [("PUT", b"1"), ("PUT", b"2"), ("PUT", b"4"), ("DELETE", b"")])
        async with client.lock(b"aetcd-lock") as lock:
            assert await lock.is_acquired()
        equal(len([member async for member in client.members()]), 3)
        assert (await client.status()).leader


def python_aetcd(cluster: Cluster) -> None:
    asyncio.run(asyncio.wait_for(use_aetcd(follower(cluster)), TIMEOUT))


def python_etcd3gw(cluster: Cluster) -> None:
    """This one uses the JSON gateway."""
    client = etcd3gw.client(HOST, follower(cluster), timeout=TIMEOUT)
    client.session.trust_env = False
    assert client.create("gateway/a", "1")
    assert not client.create("gateway/a", "2")
    ((_, stored),) = client.get("gateway/a", metadata=True)
    assert client.replace("gateway/a", "1", "3")
    lease = client.lease(3600)
    client.put("gateway/b", "4", lease=lease)
    equal((lease.refresh(), lease.keys()), (3600, [b"gateway/b"]))
    equal([value for value, _ in client.get_prefix("gateway/")], [b"3", b"4"])
    event = client.watch_once("gateway/a", TIMEOUT, start_revision=int(stored["mod_revision"]) + 1)
    equal(event["kv"]["value"], b"3")
    lease.revoke()
    equal(client.get("gateway/b"), [])
    with client.lock("gateway") as lock:
        assert lock.is_acquired()
        assert not client.lock("gateway").acquire()
    assert client.delete_prefix("gateway/")
    equal(len(client.members()), 3)
    assert client.status()["leader"]


def node_etcd3(cluster: Cluster) -> None:
    program = Path(__file__).with_name("etcd3.js")
    equal(execute(["node", program, f"http://{HOST}:{follower(cluster)}"]), "done")


def go_clientv3(cluster: Cluster) -> None:
    equal(execute(["etcd-go-client", ",".join(cluster.urls)]), "done")


def rust_etcd_client(cluster: Cluster) -> None:
    command = ["etcd-rust-client", f"http://{HOST}:{follower(cluster)}"]
    if isinstance(cluster, Raftkv):
        cluster.kvcli("user", "add", "root", "--admin", RAFTKV_NEW_PASSWORD="root-secret")
        root = {"RAFTKV_USER": "root", "RAFTKV_PASSWORD": "root-secret"}
        rights = ["--write", "rust/"]
        cluster.kvcli("user", "add", "ann", *rights, RAFTKV_NEW_PASSWORD="secret-1", **root)
        command += ["ann", "secret-1"]
    equal(execute(command), "done")


def forwarded_puts_take_effect_once(cluster: Cluster) -> None:
    """Nothing here repeats a request, so the node must hide the loss of its leader."""
    client = cluster.clients[(cluster.leader() + 1) % 3]
    finished = threading.Event()

    def write() -> list[int]:
        revisions: list[int] = []
        while not finished.is_set() and len(revisions) < 100_000:
            revisions.append(client.put(b"once", b""))
        return revisions

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write) for _ in range(4)]
        try:
            wait_for("the first put", lambda: client.get(b"once").count)
            cluster.fail_leader(False, lambda: client.put(b"after", b""))
        finally:
            finished.set()
    revisions = [revision for writer in writers for revision in writer.result()]
    equal(len(set(revisions)), len(revisions))
    equal(client.get(b"once").kvs[0].version, len(revisions))


def run(sandbox: Sandbox) -> None:
    cluster = sandbox.cluster(RAFTKV_ELECTION_MS="1000")
    checks = [python_aetcd, python_etcd3gw, node_etcd3, go_clientv3]
    if not ON_ETCD:
        checks.append(forwarded_puts_take_effect_once)
    # The last one, because the cluster then requires a login.
    checks.append(rust_etcd_client)
    failed = run_checks(checks, cluster)
    assert not failed, f"failed: {', '.join(failed)}"
