"""Kubernetes, a job queue, a cache and a user with expensive requests, on one cluster."""

import json
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import Production, Sandbox, equal, execute, say, setting
from suites.kubernetes import PATIENCE, Kubernetes, load
from testbed.processes import Process, spawn

CACHE_QUOTA = 4 << 20
# Each Redis application has a user of its name, who may use only this database.
DATABASES = {"queue": 1, "cache": 2, "analyst": 3}


class SharedCluster(Production):
    """Its leaders fail only by being killed."""

    kills = 0

    def configure(self) -> None:
        """Adds the analyst, and shrinks the manual's cache so that a short run fills it."""
        password = secrets.token_hex(16)
        (self.folder / "analyst-password").write_text(password)
        self.kvcli(
            "--db", "3", "user", "add", "analyst", "--write", "", RAFTKV_NEW_PASSWORD=password
        )
        self.kvcli("--db", "2", "quota", str(CACHE_QUOTA))

    def fail_leader(self, freeze: bool, meanwhile: Callable[[], object]) -> None:
        self.kills += 1
        super().fail_leader(False, meanwhile)


def start_role(sandbox: Sandbox, cluster: SharedCluster, role: str) -> Process:
    program = Path(__file__).with_suffix(".js")
    command = ["node", program, role, DATABASES[role], cluster.certs / "ca.pem", *cluster.ports]
    log = sandbox.enter_context((sandbox.folder / f"{role}.log").open("w"))
    variables = {"PASSWORD": cluster.password(role)}
    child = spawn(command, stdin=subprocess.PIPE, errors=log.fileno(), variables=variables)
    return sandbox.enter_context(child)


def result_of(role: Process) -> Any:
    return json.loads(role.communicate(timeout=PATIENCE)[0])


def run(sandbox: Sandbox) -> None:
    cluster = SharedCluster(sandbox)
    cluster.configure()
    files = cluster.kubernetes_files()
    api = Kubernetes(sandbox, cluster, "shared", cache=True)

    etcdctl = ["etcdctl", f"--endpoints={','.join(cluster.urls)}", f"--cacert={files['ca']}"]
    etcdctl += [f"--cert={files['cert']}", f"--key={files['key']}"]
    lease = execute([*etcdctl, "lease", "grant", "10"]).split()[1]
    keeper = sandbox.spawn("keep-alive", [*etcdctl, "lease", "keep-alive", lease])
    execute([*etcdctl, "put", "primary", "me", f"--lease={lease}"])
    lock = cluster.kvcli_command("lock", "backup", "--", "sleep", "infinity")
    holder = sandbox.spawn("lock", lock)

    analyst = start_role(sandbox, cluster, "analyst")
    assert analyst.stdout is not None
    equal(analyst.stdout.readline(), "loaded\n")
    queue, cache = (start_role(sandbox, cluster, role) for role in ("queue", "cache"))
    load(api, cluster, setting("OBJECTS"), faults="killed")
    say(f"{cluster.kills} leaders were killed")

    heavy = result_of(analyst)
    stopped = sum(n for text, n in heavy["scripts"]["errors"].items() if "time limit" in text)
    assert heavy["reads"]["done"] > 0 and stopped > 0, heavy
    say(f"the analyst ran {heavy['reads']['done']} large reads, and {stopped} endless scripts")

    jobs = result_of(queue)
    assert jobs["added"] > 0 and jobs["lost"] == 0, jobs
    say(f"the workers processed all {jobs['added']} jobs")

    refusals = [text for text in result_of(cache)["errors"] if text.startswith("OOM")]
    usage = json.loads(cluster.kvcli("-o", "json", "--db", "2", "quota"))
    assert not refusals and usage["evicted"] > 0 and usage["used"] < 1.125 * CACHE_QUOTA, usage
    say(f"the cache evicted {usage['evicted']} of its own keys")

    equal((keeper.poll(), holder.poll()), (None, None))
    equal(execute([*etcdctl, "get", "primary", "--print-value-only"]), "me")
    say("a lease and a lock of 10 s were held throughout")
