"""A real kube-apiserver and controller manager, while the store's leaders fail."""

import json
import secrets
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from http.client import HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlencode

from harness import (
    HOST,
    ON_ETCD,
    Cluster,
    Production,
    Sandbox,
    end,
    equal,
    execute,
    say,
    setting,
    wait_for,
)
from partitions import Partitionable
from testbed.processes import Process

WRITERS = 8
# In seconds, for anything that waits for Kubernetes.
PATIENCE = 300
# In seconds. The watch cache resumes after "no leader" for 30 seconds from the first such error,
# and starts counting again only after a minute without one. Otherwise it lists again, also on etcd,
# and watches that are behind get 410. Any fault can cause the error, if it leaves a node without a
# leader for three seconds.
BETWEEN_FAULTS = 60
MAPS = "/api/v1/namespaces/load/configmaps"


class Kubernetes:
    """The control plane, and a client of its API."""

    def __init__(self, sandbox: Sandbox, cluster: Cluster, name: str, cache: bool) -> None:
        self.port = sandbox.port()
        self.token = secrets.token_hex(16)
        self.local = threading.local()
        self.repeats = 0
        self.next_fault = 0.0
        folder = sandbox.folder / name
        folder.mkdir(mode=0o700)
        key, certificate = folder / "key.pem", folder / "certificate.pem"
        subject = ["-subj", "/CN=kubernetes", "-addext", f"subjectAltName=IP:{HOST}"]
        files = ["-keyout", str(key), "-out", str(certificate)]
        execute(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, *files])
        self.tls = ssl.create_default_context(cafile=certificate)
        (folder / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        server = {
            "server": f"https://{HOST}:{self.port}",
            "certificate-authority": str(certificate),
        }
        config = {
            "clusters": [{"name": "local", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
            "current-context": "local",
        }
        (folder / "kubeconfig").write_text(json.dumps(config))
        self.sandbox, self.name, self.cache = sandbox, name, cache
        self.api_server = [
            "kube-apiserver",
            f"--etcd-prefix=/{name}",
            f"--watch-cache={str(cache).lower()}",
            # These bring compaction and lease expiry into a short run.
            "--etcd-compaction-interval=1m",
            "--event-ttl=5s",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self.port}",
            f"--cert-dir={folder}",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={folder}/tokens.csv",
            "--authorization-mode=RBAC",
            f"--service-account-issuer=https://{HOST}:{self.port}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        ]
        self.processes = [self.start_api_server(cluster)]
        controllers = [
            "kube-controller-manager",
            f"--kubeconfig={folder}/kubeconfig",
            "--secure-port=0",
            # It would exit if its renewals were sent to a frozen node for ten seconds.
            "--leader-elect=false",
            f"--flex-volume-plugin-dir={folder}/plugins",
        ]
        self.processes.append(sandbox.spawn(f"{name}-controllers", controllers))

    def start_api_server(self, cluster: Cluster) -> Process:
        command = [*self.api_server, f"--etcd-servers={','.join(cluster.urls)}"]
        if isinstance(cluster, Production):
            command += [
                f"--etcd-{kind}file={it}" for kind, it in cluster.kubernetes_files().items()
            ]
        process = self.sandbox.spawn(f"{self.name}-apiserver", command)
        wait_for("kube-apiserver", lambda: self.send("GET", "/readyz")[0] == 200, PATIENCE)
        return process

    @contextmanager
    def apart_from_other_faults(self) -> Iterator[None]:
        if self.cache:
            time.sleep(max(0, self.next_fault - time.monotonic()))
        yield
        self.next_fault = time.monotonic() + BETWEEN_FAULTS

    def connect(self) -> HTTPSConnection:
        return HTTPSConnection(HOST, self.port, context=self.tls, timeout=PATIENCE)

    def headers(self, method: str) -> dict[str, str]:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        return {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}

    def send(self, method: str, path: str, body: Any = None) -> tuple[int, bytes]:
        """One attempt. The status is 503 if the connection fails."""
        if not hasattr(self.local, "connection"):
            self.local.connection = self.connect()
        connection = self.local.connection
        try:
            connection.request(method, path, body and json.dumps(body), self.headers(method))
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, HTTPException):
            connection.close()
            return 503, b""

    def call(self, method: str, path: str, body: Any = None, **query: object) -> Any:
        """Repeats a request until it is answered. None: an earlier attempt had taken effect."""
        deadline = time.monotonic() + PATIENCE
        # The timeout frees a request that the API server has sent to a frozen node.
        url = f"{path}?{urlencode(query | {'timeout': '5s'})}"
        repeated = False
        while True:
            status, answer = self.send(method, url, body)
            if status < 300:
                return json.loads(answer)
            if repeated and (method, status) in (("POST", 409), ("DELETE", 404)):
                return None
            transient = status >= 500 or status == 429
            assert transient and time.monotonic() < deadline, f"{method} {url}: {status} {answer!r}"
            repeated = True
            self.repeats += 1
            time.sleep(0.1)
            if method == "DELETE":
                # Without the cache, a deletion is three calls, which go to the three nodes in turn.
                # Unless another call comes between, each attempt ends at the same partitioned node.
                self.send("GET", url)

    def pages(self, path: str, size: int) -> Iterator[Any]:
        page = self.call("GET", path, limit=size, labelSelector="load")
        yield page
        while token := page["metadata"].get("continue"):
            page = self.call("GET", path, limit=size, labelSelector="load", **{"continue": token})
            yield page

    def count(self, path: str) -> int:
        return len(self.call("GET", path)["items"])


class Watcher(threading.Thread):
    """Records events, and resumes after the last one, as an informer does. It never lists again."""

    def __init__(self, api: Kubernetes, version: int, seconds: int, total: int) -> None:
        super().__init__(daemon=True)
        self.api, self.version, self.seconds, self.total = api, version, seconds, total
        self.events: list[tuple[int, str, str]] = []
        self.error: object = None
        self.start()

    def run(self) -> None:
        while len(self.events) < self.total and not self.error:
            try:
                self.follow()
            except (OSError, HTTPException) as error:
                self.error = error

    def follow(self) -> None:
        query = {
            "watch": "true",
            "labelSelector": "load",
            "resourceVersion": self.version,
            "timeoutSeconds": self.seconds,
        }
        connection = self.api.connect()
        connection.request("GET", f"{MAPS}?{urlencode(query)}", headers=self.api.headers("GET"))
        response = connection.getresponse()
        for line in response:
            event = json.loads(line)
            if response.status != 200 or event["type"] == "ERROR":
                status = event.get("object", event)
                if status["code"] < 500 and status["code"] != 429:
                    self.error = status
                break
            self.version = version_of(event["object"])
            self.events.append((self.version, event["type"], event["object"]["metadata"]["name"]))
            if len(self.events) == self.total:
                break
        connection.close()


def version_of(thing: Any) -> int:
    return int(thing["metadata"]["resourceVersion"])


def under_faults(
    api: Kubernetes, cluster: Cluster, names: list[str], write: Callable[[str], None]
) -> None:
    """Writes each name, while one leader is killed, the next frozen and a third partitioned."""
    faults = [partial(cluster.fail_leader, freeze) for freeze in (False, True)]
    if isinstance(cluster, Partitionable):
        faults.append(cluster.partition_leader)
    # The writers may not finish before all faults have happened.
    permits = threading.Semaphore(0)
    quarter = len(names) // 4
    done: list[str] = []
    failures: list[AssertionError] = []

    def work(name: str) -> None:
        permits.acquire()
        try:
            write(name)
        except AssertionError as error:
            failures.append(error)
        done.append(name)

    def await_writes(count: int) -> None:
        def reached() -> bool:
            assert not failures, failures
            return len(done) >= count

        wait_for(f"{count} writes", reached, PATIENCE + count)

    def write_without_it() -> None:
        count = len(done) + WRITERS
        permits.release(WRITERS)
        await_writes(count)

    pool = ThreadPoolExecutor(WRITERS)
    try:
        for name in names:
            pool.submit(work, name)
        for number, fault in enumerate(faults):
            with api.apart_from_other_faults():
                permits.release(quarter)
                await_writes(number * quarter + quarter // 4)
                fault(write_without_it)
        permits.release(len(names))
        await_writes(len(names))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
        permits.release(WRITERS)


def load(api: Kubernetes, cluster: Cluster, count: int, faults: str) -> None:
    names = [f"object-{number:07}" for number in range(count)]
    updated = names[-10:]
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "load"}})
    start = version_of(api.call("GET", MAPS))
    # One watch stays open, and the other is resumed every three seconds.
    watchers = [Watcher(api, start, seconds, 2 * count + len(updated)) for seconds in (86400, 3)]
    acknowledged: dict[str, int] = {}

    def create(name: str) -> None:
        body = {"metadata": {"name": name, "labels": {"load": ""}}, "data": {"value": name}}
        if created := api.call("POST", MAPS, body):
            acknowledged[name] = version_of(created)

    under_faults(api, cluster, names, create)
    say(f"created {count} objects while leaders were {faults}")

    # All pages show the state at the first one, whatever happens in between.
    with api.apart_from_other_faults():
        pages = api.pages(MAPS, min(500, count // 5))
        items = next(pages)["items"]
        for name in updated:
            api.call("PATCH", f"{MAPS}/{name}", {"data": {"value": "updated"}})
        cluster.fail_leader(False, lambda: items.extend(i for it in pages for i in it["items"]))
    equal([(i["metadata"]["name"], i["data"]["value"]) for i in items], list(zip(names, names)))
    listed = {item["metadata"]["name"]: version_of(item) for item in items}
    equal({name: listed[name] for name in acknowledged}, acknowledged)
    say("listed them in pages of one revision, across updates and a killed leader")

    under_faults(api, cluster, names, lambda name: api.call("DELETE", f"{MAPS}/{name}"))
    equal([item for page in api.pages(MAPS, 500) for item in page["items"]], [])
    say(f"deleted them under the same faults; {api.repeats} requests had to be repeated")

    for watcher in watchers:
        watcher.join(PATIENCE)
        equal(watcher.error, None)
        versions = [version for version, _, _ in watcher.events]
        assert versions == sorted(set(versions)), "a watch repeated or reordered events"
        histories: dict[str, list[str]] = {name: [] for name in names}
        for version, kind, name in watcher.events:
            histories[name].append(kind)
            assert kind != "ADDED" or version == listed[name], (name, version, listed[name])
        for name, history in histories.items():
            expected = ["ADDED", *(["MODIFIED"] if name in updated else []), "DELETED"]
            equal((name, history), (name, expected))
    equal(watchers[0].events, watchers[1].events)
    say(f"both watches saw all {len(watchers[0].events)} events, once and in order")


def controllers(api: Kubernetes) -> None:
    deployments = "/apis/apps/v1/namespaces/default/deployments"
    pods = "/api/v1/namespaces/default/pods"
    labels = {"app": "web"}
    # No kubelet runs, so the image is never pulled.
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "c"}]}}
    spec = {"replicas": 5, "selector": {"matchLabels": labels}, "template": pod}
    api.call("POST", deployments, {"metadata": {"name": "web"}, "spec": spec})
    wait_for("the deployment's pods", lambda: api.count(pods) == 5, PATIENCE)
    api.call("DELETE", f"{deployments}/web")
    wait_for("the garbage collector", lambda: api.count(pods) == 0, PATIENCE)
    events = "/api/v1/namespaces/load/events"
    api.call("POST", events, {"metadata": {"name": "e"}, "involvedObject": {"namespace": "load"}})
    wait_for("the event's lease to expire", lambda: api.count(events) == 0, PATIENCE)
    api.call("DELETE", "/api/v1/namespaces/load")
    wait_for(
        "the namespace", lambda: api.send("GET", "/api/v1/namespaces/load")[0] == 404, PATIENCE
    )
    say("the controllers ran a deployment and deleted a namespace, and an event expired")


def cached_reads(api: Kubernetes) -> int:
    """Consistent lists that the watch cache served, for which it needs the store's progress."""
    lines = api.send("GET", "/metrics")[1].decode().splitlines()
    name = "apiserver_watch_cache_consistent_read_total"
    served = [line for line in lines if line.startswith(name) and 'success="true"' in line]
    return sum(int(line.split()[-1]) for line in served if 'fallback="false"' in line)


def run(sandbox: Sandbox) -> None:
    # etcd has one address for all peers of a node, so a relay could not tell them apart.
    cluster = sandbox.cluster() if ON_ETCD else Partitionable(sandbox)
    faults = "killed and frozen" if ON_ETCD else "killed, frozen and partitioned"
    for name, cache in (("cached", True), ("uncached", False)):
        say(f"kube-apiserver {'with' if cache else 'without'} its watch cache:")
        api = Kubernetes(sandbox, cluster, name, cache)
        load(api, cluster, setting("OBJECTS"), faults)
        controllers(api)
        # Kubernetes does not trust the progress of etcd 3.4.23.
        if cache and not ON_ETCD:
            assert cached_reads(api), "the watch cache served no consistent list"
        for process in reversed(api.processes):
            equal(process.poll(), None)
            end(process)
    compactor = cluster.clients[0].get(b"compact_rev_key").kvs
    say(f"Kubernetes' compactor ran {compactor[0].version if compactor else 0} times")
