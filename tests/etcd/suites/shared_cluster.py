"""Kubernetes, a job queue, a cache and a user with expensive requests, on one cluster."""

import json
import re
import secrets
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import Production, Sandbox, equal, execute, say, setting
from suites.kubernetes import MAPS, PATIENCE, Kubernetes, load
from testbed.processes import Process, spawn, wait_for

CACHE_QUOTA = 4 << 20
# Each Redis application has a user of its name, who may use only this database.
DATABASES = {"queue": 1, "cache": 2, "analyst": 3}
CULPRITS = {"flood": 4, "values": 5, "script": 6, "leak": 7}
DATABASES |= CULPRITS


class SharedCluster(Production):
    """Its leaders fail only by being killed."""

    kills = 0

    def start(self) -> None:
        # A short leak then fills a node.
        self.settings["RAFTKV_MAX_CLIENTS"] = "400"
        super().start()

    def configure(self) -> None:
        """Adds the other users, and shrinks the manual's cache so that a short run fills it."""
        for name in ("analyst", *CULPRITS):
            password = secrets.token_hex(16)
            (self.folder / f"{name}-password").write_text(password)
            words = ["--db", str(DATABASES[name]), "user", "add", name, "--write", ""]
            self.kvcli(*words, RAFTKV_NEW_PASSWORD=password)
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


def advised_limits(cluster: SharedCluster, api: Kubernetes) -> list[list[str]]:
    """The commands that `doctor` prints. Kubernetes must go on writing meanwhile."""
    api.call("POST", MAPS, {"metadata": {"generateName": "meanwhile-"}})
    with spawn(cluster.kvcli_command("-o", "json", "doctor")) as doctor:
        report = doctor.communicate(timeout=PATIENCE)[0]
    return [shlex.split(words) for words in re.findall(r'kvcli (user limit [^"]+)"', report)]


def stop_culprit(sandbox: Sandbox, cluster: SharedCluster, api: Kubernetes, name: str) -> None:
    def advice() -> list[list[str]]:
        return advised_limits(cluster, api)

    culprit = start_role(sandbox, cluster, name)
    commands = wait_for(f"doctor to find the {name}", advice, PATIENCE)
    equal([words[2] for words in commands], [name])
    cluster.kvcli(*commands[0])
    wait_for(f"the {name} to be stopped", lambda: not advice(), PATIENCE)
    equal(culprit.poll(), None)
    say(f"kvcli doctor, and then kvcli {shlex.join(commands[0])}")
    result_of(culprit)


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

    wait_for("the analyst's load to end", lambda: not advised_limits(cluster, api), PATIENCE)
    for name in CULPRITS:
        stop_culprit(sandbox, cluster, api, name)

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
