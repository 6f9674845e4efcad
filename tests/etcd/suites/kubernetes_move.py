"""Moves Kubernetes from etcd with `kvcli import --follow`. Only the API server is restarted."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness import Etcd, Production, Sandbox, end, equal, say, setting, wait_for
from suites.kubernetes import MAPS, PATIENCE, WRITERS, Kubernetes, controllers, version_of
from testbed.processes import finish, spawn

DEPLOYMENTS = "/apis/apps/v1/namespaces/kept/deployments"
PODS = "/api/v1/namespaces/kept/pods"


def objects(api: Kubernetes) -> dict[str, Any]:
    """The identity and the data of each object."""
    items = [item for path in (MAPS, DEPLOYMENTS, PODS) for item in api.call("GET", path)["items"]]
    return {item["metadata"]["uid"]: (item["metadata"]["name"], item.get("data")) for item in items}


def scale(api: Kubernetes, replicas: int) -> None:
    api.call("PATCH", f"{DEPLOYMENTS}/web", {"spec": {"replicas": replicas}})
    wait_for(f"{replicas} pods", lambda: api.count(PODS) == replicas, PATIENCE)


def run(sandbox: Sandbox) -> None:
    source, target = Etcd(sandbox, 1), Production(sandbox)
    api = Kubernetes(sandbox, source, "moved", cache=True)
    for name in "load", "kept":
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
    labels = {"app": "web"}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "c"}]}}
    spec = {"selector": {"matchLabels": labels}, "template": pod}
    api.call("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec})
    scale(api, 3)
    count = setting("OBJECTS")

    def write(number: int) -> None:
        name = f"object-{number:07}"
        api.call("POST", MAPS, {"metadata": {"name": name}, "data": {"value": name}})
        if number % 10 == 1:
            api.call("PATCH", f"{MAPS}/{name}", {"data": {"value": "updated"}})
        elif number % 10 == 2:
            api.call("DELETE", f"{MAPS}/{name}")

    command = target.kvcli_command("import", f"etcd://{source.addresses[0]}", "--follow")
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(count // 4)))
        writes = pool.map(write, range(count // 4, count // 2))
        importer = sandbox.enter_context(spawn(command, errors=subprocess.PIPE))
        assert any("following" in line for line in importer.stderr or ()), "the import has ended"
        list(writes)
        writes = pool.map(write, range(count // 2, count))
        target.fail_leader(False, lambda: scale(api, 5))
        list(writes)
    before, revision = objects(api), version_of(api.call("GET", MAPS))

    end(api.processes[0])
    importer.terminate()
    say(finish(importer, PATIENCE).replace("\n", "; "))
    source.kill(0)
    api.start_api_server(target)
    equal(objects(api), before)
    assert version_of(api.call("GET", MAPS)) > revision, "the revision fell"
    say(f"all {len(before)} objects were kept, across a killed leader of raftkv")

    scale(api, 8)
    for name in [item["metadata"]["name"] for item in api.call("GET", PODS)["items"]][:2]:
        api.call("DELETE", f"{PODS}/{name}")
    wait_for("the replacements of two pods", lambda: api.count(PODS) == 8, PATIENCE)
    controllers(api)
    equal(api.processes[1].poll(), None)
    say("the controller manager saw every later change, without a restart")
