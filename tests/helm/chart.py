"""Tests the Helm chart and the manifests generated from it. check_helm.sh starts this."""

import copy
import json
import os
import random
import re
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path

import yaml

PACKAGING = Path(__file__).parents[2] / "packaging"
CHART = PACKAGING / "helm/raftkv"
MANIFESTS = PACKAGING / "kubernetes"
EVERYTHING = yaml.safe_load((Path(__file__).parent / "everything.yaml").read_text())
# The branches that neither the defaults nor EVERYTHING take.
ALTERNATIVES = {
    "clusterSecret": {"name": "peers", "key": "secret"},
    "users": {"applications": {"shop": EVERYTHING["users"]["applications"]["shop"]}},
    "backups": {"enabled": True, "volume": "data", "archiveSize": "1GiB"},
    "monitoring": {"podMonitor": {"enabled": True}},
    "zones": {"spread": "preferred"},
}
SERVER_TLS = {
    "replicas": 1,
    "tls": {"secretName": "certificates"},
    "users": ALTERNATIVES["users"],
    "backups": {"enabled": True, "existingClaim": "archive"},
}
PROGRAMS = Path(os.environ["RAFTKV_BIN_DIR"])
PORT = int(os.environ["RAFTKV_HELM_PORTS"])
HOST = "127.0.0.1"
SEED = int(os.environ.get("RAFTKV_SEED", "1"))
# Each list ascends.
QUANTITIES = {
    "cpu": ["100m", 0.25, "500m", "0.75", 1, "1500m", "2"],
    "memory": ["512M", "0.5Gi", "1G", "1Gi", "2100M", "2Gi", "2049Mi", "16Gi", "1T"],
    "ephemeral-storage": ["900Mi", "1G", "1T", "1Ti"],
}
FRAGMENTS = [*" :,#{}[]'\"\\/*&é😀", "..", "true", "1e3", "$(PEERS)", "<no value>", "x" * 60]


def attempt(*words, stdin="", env=None):
    return subprocess.run(
        words, input=stdin, env=env, text=True, capture_output=True, check=False, timeout=120
    )


def run(*words, **options):
    done = attempt(*words, **options)
    assert done.returncode == 0, f"{str(words)[:300]}:\n{done.stdout}{done.stderr}"
    return done.stdout


def template(values, chart=CHART):
    words = ["helm", "template", "raftkv", chart, "--namespace=shop", "--values=-"]
    return attempt(*words, stdin=json.dumps(values, ensure_ascii=False))


def parse(text):
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(text) if it}


def render(values, chart=CHART):
    done = template(values, chart)
    assert done.returncode == 0, done.stderr
    return parse(done.stdout)


def generate_values(draw: random.Random) -> dict:
    def text() -> str:
        return "".join(draw.choices(FRAGMENTS, k=draw.randint(1, 4)))

    def some(choices: dict) -> dict:
        return {name: value for name, value in choices.items() if draw.random() < 0.7}

    def quantities() -> dict:
        return some({name: draw.choice(them) for name, them in QUANTITIES.items()})

    def annotations() -> dict:
        return {"example.org/a": text(), "true": f"{text()}\n{text()}"}

    user = {"passwordSecret": {"name": "a", "key": "b"}}
    kind = draw.choice(["ClusterIP", "NodePort", "LoadBalancer"])
    optional = {
        "enabled": True,
        "replicas": draw.choice([1, 3, 5, 7]),
        "service": some({"type": kind, "annotations": annotations()}),
        "annotations": annotations(),
        "podAnnotations": annotations(),
        "priorityClassName": "system-cluster-critical",
        "userId": draw.choice([1, 1000680000, 2**31 - 1, "auto"]),
        **{name: EVERYTHING[name] for name in ("tls", "backups", "zones", "monitoring")},
    }
    return some(optional) | {
        "resources": {"requests": quantities(), "limits": quantities()},
        "users": {"applications": {text(): user, text(): user}, "podAnnotations": annotations()},
    }


GENERATED = [generate_values(random.Random(f"{SEED}/{case}")) for case in range(12)]


def pod_of(workload):
    return workload["spec"]["template"]["spec"]


def fetch(port, path):
    """The body of a successful answer, or None."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{HOST}:{port}{path}", timeout=5) as answer:
            return answer.read().decode()
    except OSError:
        return None


class Templates(unittest.TestCase):
    def test_bad_values_are_refused(self):
        def user(name="ann", **fields):
            secret = {"passwordSecret": {"name": "a", "key": "b"}}
            return {"users": {"applications": {name: secret | fields}}}

        for values, cause in [
            ({"replica": 3}, "replica"),
            ({"replicas": 2}, "replicas"),
            ({"tls": {"secret": "a"}}, "secret"),
            ({"tls": {"clientAuth": True}}, "needs tls.secretName"),
            ({"image": {"tag": "a\nb: c"}}, "tag"),
            ({"storage": {"size": "10GB"}}, "size"),
            ({"resources": {"limits": {"memory": "2m"}}}, "memory"),
            ({"backups": {"keep": 0}}, "keep"),
            ({"zones": {"spread": True}}, "spread"),
            (user("admin"), "admin"),
            (user("a\tb"), "propertyName"),
            (user("(node)"), "(node)"),
            (user("é" * 129), "256 bytes"),
            ({"userId": 0}, "userId"),
            ({"service": {"type": "ExternalName"}}, "type"),
            ({"podAnnotations": {"a": 1}}, "podAnnotations"),
            ({"enabled": False}, "condition: raftkv.enabled"),
            (user(password="secret"), "password"),
            (user(certificate=True), "ann"),
            (user(share=20), "share"),
            (user(share="101%"), "share"),
            (user(connections=0), "connections"),
            (user(grants=[{"right": "read"}]), "prefix"),
            (user(grants=[{"right": "admin", "prefix": "a/"}]), "grants"),
            (user(grants=[{"right": "read", "prefix": "", "db": 16}]), "db"),
            ({"users": {"applications": {"ann": {"certificate": True}}}}, "needs tls.secretName"),
        ]:
            with self.subTest(values):
                done = template(values)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(cause, done.stderr.partition("Error:")[2])

    def check_values(self, values: dict) -> None:
        objects = render(values)
        nodes = objects["StatefulSet", "raftkv"]
        job = objects["Job", "raftkv-users"]
        service = objects["Service", "raftkv"]
        given = values.get("service", {})
        self.assertEqual(service["spec"].get("type", "ClusterIP"), given.get("type", "ClusterIP"))
        for it, annotations in [
            (service, given.get("annotations")),
            (nodes, values.get("annotations")),
            (nodes["spec"]["template"], values.get("podAnnotations")),
            (job["spec"]["template"], values["users"]["podAnnotations"]),
        ]:
            self.assertEqual(it["metadata"].get("annotations"), annotations)
        user_id = values.get("userId", 65532)
        for pod in map(pod_of, (nodes, job)):
            self.assertEqual(pod.get("priorityClassName"), values.get("priorityClassName"))
            for field in ("runAsUser", "runAsGroup", "fsGroup"):
                self.assertEqual(str(pod["securityContext"].get(field, "auto")), str(user_id))

        limits = {"memory": "2Gi"} | values["resources"]["limits"]
        requests = {"cpu": "500m", "memory": "2Gi"} | values["resources"]["requests"]
        for name in requests.keys() & limits.keys():
            requests[name] = min(requests[name], limits[name], key=QUANTITIES[name].index)
        resources = pod_of(nodes)["containers"][0]["resources"]
        self.assertEqual(resources, {"requests": requests, "limits": limits})

        names = [it.replace("$$", "$") for it in pod_of(job)["containers"][0]["args"][1::5]]
        self.assertCountEqual(names, values["users"]["applications"])
        remembered = objects["ConfigMap", "raftkv-users"]["data"]["names"]
        self.assertCountEqual(json.loads(remembered), names)

    def test_generated_values_reach_the_objects(self) -> None:
        for values in GENERATED:
            with self.subTest(values, RAFTKV_SEED=SEED):
                self.check_values(values)

    def test_a_dependency_renders_as_the_chart_alone(self) -> None:
        parent = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(CHART, parent / "charts/raftkv")
        for alias, values in [({}, EVERYTHING), ({"alias": "store"}, GENERATED[0])]:
            name = alias.get("alias", "raftkv")
            dependency = {"name": "raftkv", "version": "*", "condition": f"{name}.enabled"} | alias
            chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0"}
            (parent / "Chart.yaml").write_text(json.dumps(chart | {"dependencies": [dependency]}))
            nested = {name: values | {"enabled": True}, "global": {"team": "shop"}}
            self.assertEqual(render(nested, parent), render(values))
            self.assertEqual(render({name: {"enabled": False}}, parent), {})

    def test_reused_values_of_an_older_chart_render_as_the_defaults(self) -> None:
        added = "enabled service annotations podAnnotations priorityClassName userId"
        self.assertEqual(render(dict.fromkeys(added.split())), render({}))

    def test_existing_installations_keep_their_pods_and_volumes(self):
        label = {"app.kubernetes.io/name": "raftkv"}
        for values in ({}, EVERYTHING):
            spec = render(values)["StatefulSet", "raftkv"]["spec"]
            self.assertEqual(spec["selector"], {"matchLabels": label})
            self.assertEqual(spec["template"]["metadata"]["labels"], label)
            self.assertEqual(spec["serviceName"], "raftkv-peers")
            claims = [it["metadata"] for it in spec["volumeClaimTemplates"]]
            self.assertEqual(claims, [{"name": "data"}])

    def test_the_kustomization_equals_the_chart_with_backups(self):
        overlay = parse(run("kubectl", "kustomize", MANIFESTS))
        self.assertEqual(overlay, render({"backups": {"enabled": True}}))

    def test_a_packaged_chart_has_the_alert_rules(self):
        rules = yaml.safe_load((PACKAGING / "prometheus/raftkv.rules.yml").read_text())
        with tempfile.TemporaryDirectory() as folder:
            run("helm", "package", CHART, "--destination", folder)
            objects = render(EVERYTHING, next(Path(folder).iterdir()))
        self.assertEqual(objects["PrometheusRule", "raftkv"]["spec"], rules)


class Servers(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}

    def start(self, name, words, env):
        with open(self.folder / f"{name}.log", "w") as log:
            process = subprocess.Popen(words, env=env, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def wait_for(self, holds):
        deadline = time.monotonic() + 90
        while not holds():
            if time.monotonic() > deadline:
                logs = (f"{it.name}:\n{it.read_text()[-3000:]}" for it in self.folder.glob("*.log"))
                self.fail("\n".join(logs))
            time.sleep(0.2)

    def create_certificates(self):
        folder = self.folder / "certificates"
        run("kvcli", "tls", "init", folder, "--hosts", HOST, env=self.env)
        return folder / "ca.pem", folder / f"{HOST}.pem", folder / f"{HOST}-key.pem"


def operator_definition(kind, **spec):
    """A stand-in for a definition of the Prometheus Operator, with the fields that we use."""

    def schema(shape):
        if isinstance(shape, dict):
            return {"type": "object", "properties": {k: schema(v) for k, v in shape.items()}}
        if isinstance(shape, list):
            return {"type": "array", "items": schema(shape[0])}
        if shape is dict:
            return {"type": "object", "additionalProperties": {"type": "string"}}
        return {"type": "string"}

    group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
    version = {"name": "v1", "served": True, "storage": True}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [version | {"schema": {"openAPIV3Schema": schema({"spec": spec})}}],
        },
    }


class ApiServer(Servers):
    def start_api_server(self):
        store, token = f"{HOST}:{PORT}", secrets.token_hex()
        ca, certificate, key = self.create_certificates()
        node = ["kvnode", "--dev", f"--listen={store}", f"--data={self.folder}/store"]
        self.start("store", node, self.env)
        self.wait_for(lambda: fetch(PORT, "/readyz") is not None)
        (self.folder / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        server = [
            "kube-apiserver",
            f"--etcd-servers=http://{store}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            "--endpoint-reconciler-type=none",
            f"--secure-port={PORT + 1}",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={self.folder}/tokens.csv",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--service-account-issuer=https://{HOST}:{PORT + 1}",
            f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}",
            # No controller creates the namespaces' accounts.
            "--disable-admission-plugins=ServiceAccount",
        ]
        self.start("kube-apiserver", server, self.env)
        cluster = {"server": f"https://{HOST}:{PORT + 1}", "certificate-authority": str(ca)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").touch(0o600)
        (self.folder / "kubeconfig").write_text(json.dumps(config))
        self.env |= {"KUBECONFIG": f"{self.folder}/kubeconfig", "HOME": str(self.folder)}
        self.wait_for(lambda: not attempt("kubectl", "get", "--raw=/readyz", env=self.env).stderr)

    def kubectl(self, *words, stdin=""):
        return run("kubectl", "--warnings-as-errors", *words, stdin=stdin, env=self.env)

    def apply(self, objects, *options):
        # PyYAML would not quote a string such as 1e3, which kubectl reads as a number.
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.kubectl("apply", "--validate=strict", "--filename=-", *options, stdin=text)

    def helm(self, namespace, values, *words):
        # No pod runs, so the Job would never finish.
        options = ["raftkv", CHART, f"--namespace={namespace}", "--no-hooks", "--values=-"]
        run("helm", *words, *options, stdin=json.dumps(values), env=self.env)

    def create_namespace(self, name):
        labels = {f"pod-security.kubernetes.io/{it}": "restricted" for it in ("enforce", "warn")}
        metadata = {"name": name, "labels": labels}
        self.apply([{"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}])

    def define_monitoring(self):
        relabeling = {"action": str, "targetLabel": str, "replacement": str, "sourceLabels": [str]}
        endpoint = {"port": str, "path": str, "interval": str, "relabelings": [relabeling]}
        rule = {"alert": str, "expr": str, "for": str, "labels": dict, "annotations": dict}
        monitor = {"selector": {"matchLabels": dict}, "podMetricsEndpoints": [endpoint]}
        rules = {"groups": [{"name": str, "rules": [rule]}]}
        self.apply([operator_definition("PodMonitor", **monitor)])
        self.apply([operator_definition("PrometheusRule", **rules)])
        self.kubectl("wait", "--for=condition=Established", "crd", "--all")

    def validate(self, objects):
        """Also submits the pods, because a StatefulSet's template is not validated in full."""
        pods = []
        for (_, name), it in objects.items():
            if "template" in it.get("spec", {}):
                pod = copy.deepcopy(pod_of(it))
                for claim in it["spec"].get("volumeClaimTemplates", []):
                    pod["volumes"].append({"name": claim["metadata"]["name"], "emptyDir": {}})
                metadata = {"name": name}
                pods.append({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod})
        self.apply([*objects.values(), *pods], "--namespace=shop", "--dry-run=server")

    def deleted_users(self, names):
        """Upgrades to these users. Returns the deleted ones that Helm has given to the Job."""
        user = {"passwordSecret": {"name": "a", "key": "b"}}
        users = {"applications": dict.fromkeys(names, user)}
        values = json.dumps({"users": users}, ensure_ascii=False)
        words = ["upgrade", "raftkv", CHART, "--namespace=users", "--values=-", "--timeout=2s"]
        # No pod runs, so the Job times out.
        done = attempt("helm", *words, stdin=values, env=self.env)
        self.assertIn("post-upgrade hooks failed", done.stderr)
        job = self.kubectl("get", "job", "raftkv-users", "--namespace=users", "--output=json")
        words = pod_of(json.loads(job))["containers"][0]["args"][5 * len(names) :]
        self.assertLessEqual(set(words[::2]), {"deleted"})
        return {name.replace("$$", "$") for name in words[1::2]}

    def check_deleted_users(self):
        self.create_namespace("users")
        self.helm("users", {}, "install")
        names = {"blog", "123", "".join(FRAGMENTS)}
        self.assertEqual(self.deleted_users(names | {"shop"}), set())
        for _ in range(2):
            self.assertEqual(self.deleted_users({"shop"}), names)
        self.assertEqual(self.deleted_users(set()), names | {"shop"})
        self.assertEqual(self.deleted_users(names), {"shop"})
        self.kubectl("delete", "configmap", "raftkv-users", "--namespace=users")
        self.assertEqual(self.deleted_users(names), set())

    def test_chart_and_manifests(self):
        self.start_api_server()
        self.define_monitoring()
        self.create_namespace("shop")
        for values in ({}, EVERYTHING, ALTERNATIVES, SERVER_TLS, *GENERATED[:4]):
            self.validate(render(values))
        misspelled = render(EVERYTHING)
        pod_of(misspelled["Job", "raftkv-users"])["volume"] = []
        with self.assertRaisesRegex(AssertionError, "unknown field"):
            self.validate(misspelled)

        self.helm("shop", {"storage": EVERYTHING["storage"]}, "install")
        self.helm("shop", EVERYTHING, "upgrade")
        run("helm", "uninstall", "raftkv", "--namespace=shop", env=self.env)
        self.kubectl("get", "pvc", "raftkv-backups", "--namespace=shop")

        self.check_deleted_users()

        # Helm takes over the plain manifests without a change to the pods.
        self.create_namespace("plain")
        apply = ("apply", "--validate=strict", "--namespace=plain")
        self.kubectl(*apply, "--filename", MANIFESTS / "raftkv.yaml")
        self.kubectl(*apply, "--filename", MANIFESTS / "maintenance.yaml")
        self.kubectl(*apply, "--kustomize", MANIFESTS)
        spec = ("get", "statefulset", "raftkv", "--namespace=plain", "--output=jsonpath={.spec}")
        before = self.kubectl(*spec)
        values = {"backups": {"enabled": True}}
        self.helm("plain", values, "install", "--take-ownership", "--server-side=false")
        self.assertEqual(self.kubectl(*spec), before)
        self.helm("plain", values | {"image": {"tag": "next"}}, "upgrade")


class Pods(Servers):
    """Runs the containers' commands with local paths, and with ports in place of DNS names."""

    def setUp(self):
        super().setUp()
        ca, certificate, key = (it.read_text() for it in self.create_certificates())
        self.secrets = {
            "raftkv": {"admin-password": "correct horse"},
            "root": {"password": "battery staple"},
            "peers": {"secret": "x" * 44},
            "certificates": {"ca.crt": ca, "tls.crt": certificate, "tls.key": key},
            "shop": {"password": "$(PEERS) 'a' \\ b"},
            "123": {"true": "another"},
        }

    def mount(self, volume, folder):
        folder.mkdir(parents=True, exist_ok=True)
        sources = [volume] if "secret" in volume else volume.get("projected", {}).get("sources", [])
        for source in (it["secret"] for it in sources):
            secret = self.secrets[source.get("name") or source["secretName"]]
            for item in source.get("items", [{"key": key, "path": key} for key in secret]):
                (folder / item["path"]).touch(0o640)
                (folder / item["path"]).write_text(secret[item["key"]])

    def prepare(self, name, pod):
        """Fills a pod's volumes. Returns its command line and its environment."""
        (container,), root, env = pod["containers"], self.folder / name, {}
        volumes = {it["name"]: it for it in pod["volumes"]}
        for mount in container["volumeMounts"]:
            self.mount(volumes.get(mount["name"], {}), root / mount["mountPath"][1:])

        def expand(text):
            variables = env | {None: "$"}
            text = re.sub(r"\$\$|\$\((\w+)\)", lambda it: variables.get(it[1], it[0]), text)
            pods = r"raftkv-(\d)\.raftkv-peers\.shop\.svc:7000"
            text = re.sub(pods, lambda it: f"{HOST}:{PORT + int(it[1])}", text)
            return re.sub(r"(^|=)/(run|var)/", rf"\1{root}/\2/", text)

        fields = {"metadata.name": name, "metadata.namespace": "shop"}
        for it in container["env"]:
            value = it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            env[it["name"]] = expand(value)
        words = [expand(it) for it in container.get("command", ["kvnode"]) + container["args"]]
        return words, self.env | env

    def start_node(self, statefulset: dict, n: int) -> subprocess.Popen:
        (container,) = pod_of(statefulset)["containers"]
        ports = {it["name"]: it["containerPort"] for it in container["ports"]}
        words, env = self.prepare(f"raftkv-{n}", pod_of(statefulset))
        words[words.index("--id=ordinal")] = f"--id={n + 1}"
        listen = words.index(f"--metrics-listen=[::]:{ports['metrics']}")
        words[listen] = f"--metrics-listen={HOST}:{PORT + 5 + n}"
        env["RAFTKV_DATA"] = f"{self.folder}/raftkv-{n}/var/lib/raftkv/node"
        return self.start(f"raftkv-{n}", words, env)


class Nodes(Pods):
    def start_nodes(self, objects):
        statefulset = objects["StatefulSet", "raftkv"]
        (container,) = pod_of(statefulset)["containers"]
        ordinals = range(statefulset["spec"]["replicas"])
        for n in ordinals:
            self.start_node(statefulset, n)
        return container, [{"raftkv": PORT + n, "metrics": PORT + 5 + n} for n in ordinals]

    def check(self, values):
        objects = render(values)
        container, ports = self.start_nodes(objects)

        def run_job(*more):
            words, env = self.prepare("job", pod_of(objects["Job", "raftkv-users"]))
            return attempt(*words, *more, env=env)

        # The Job starts before the cluster is ready.
        done = run_job()
        self.assertEqual(done.returncode, 0, done.stderr)
        for port in ports:
            for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
                probe = container[kind]["httpGet"]
                target = port[probe["port"]], probe["path"]
                self.wait_for(lambda target=target: fetch(*target) is not None)
            self.assertIn("raftkv_is_leader", fetch(port["metrics"], "/metrics"))
        self.wait_for(lambda: list(self.folder.glob("raftkv-0/var/**/*.backup")))

        # As with kubectl exec. The image names the local node.
        _, env = self.prepare("raftkv-0", pod_of(objects["StatefulSet", "raftkv"]))
        env = {"RAFTKV_CLUSTER": f"{HOST}:{PORT}"} | env
        password = self.folder / "raftkv-0/run/secrets/raftkv/admin-password"
        listing = ("kvcli", "--output=json", "--timeout=5s", "user", "list")
        admin = {"RAFTKV_USER": "admin", "RAFTKV_PASSWORD_FILE": str(password)}
        users = run(*listing, env=env | admin)
        listed = {it["name"]: it for it in json.loads(users)["users"]}
        for name, user in values["users"]["applications"].items():
            self.assertCountEqual(listed[name]["rights"], user["grants"])
            share = int(user["share"][:-1]) if "share" in user else None
            limits = {"share_percent": share, "connections": user.get("connections")}
            self.assertEqual(listed[name]["limits"], limits)
        self.assertEqual(run_job().stdout, "the users are up to date\n")

        def change(verb, *grant):
            run("kvcli", "user", verb, *grant, env=env | admin)

        change("limit", "--share=0%", "--connections=1", "--", "shop")
        lifted = "changing the limits of shop\nok\nthe users are up to date\n"
        self.assertEqual(run_job().stdout, lifted)

        # The values cover these, so they give no further access.
        change("grant", "--", "shop", "read", "config/old/")
        change("grant", "--db=3", "--", "shop", "read", "users")
        self.assertEqual(run_job().returncode, 0)

        surplus = [["write", "config/"], ["read", '"a\\\n$b]} é'], ["read", ""]]
        surplus += [["backup"], ["admin"]]
        for grant in surplus:
            change("grant", "--", "shop", *grant)
        change("grant", "--db=1", "--", "shop", "write", "")
        done = run_job()
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        advice = done.stderr.split("or revoke them:\n")[1].splitlines()
        self.assertEqual(len(advice), len(surplus) + 1, advice)
        # A revocation that leaves access exits with 1.
        attempt("bash", "-c", "\n".join(advice), env=env | admin)
        self.assertEqual(run_job().returncode, 0)

        # A user that the chart never had is no concern of the Job.
        name = "-a \"b' $c\\"
        run("kvcli", "user", "add", "--", name, env=env | admin | {"RAFTKV_NEW_PASSWORD": "x"})
        self.assertEqual(run_job("deleted", "gone").returncode, 0)
        done = run_job("deleted", "gone", "deleted", name)
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        run("bash", "-c", done.stderr.split("remove them:\n")[1], env=env | admin)
        self.assertEqual(run_job("deleted", name).returncode, 0)

        def logs_in(password, env=env):
            login = env | {"RAFTKV_USER": "shop", "RAFTKV_PASSWORD": password}
            return attempt(*listing, env=login).returncode == 0

        old, self.secrets["shop"]["password"] = self.secrets["shop"]["password"], "new"
        self.assertTrue(logs_in(old))
        self.assertIn("changing the login of shop", run_job().stdout)
        self.assertTrue(logs_in("new"))
        self.assertFalse(logs_in(old))
        if "RAFTKV_TLS_CERT" in env:
            del env["RAFTKV_TLS_CERT"], env["RAFTKV_TLS_KEY"]
            self.assertFalse(logs_in("new"))

        self.secrets["root"]["password"] = self.secrets["raftkv"]["admin-password"] = "wrong"
        self.assertEqual(run_job().returncode, 1)

    def test_a_user_that_is_deleted_between_two_renderings_fails_the_job(self):
        self.start_nodes(render(ALTERNATIVES | {"replicas": 1}))
        user = {"passwordSecret": {"name": "shop", "key": "password"}}

        def run_job(*names):
            values = {"replicas": 1, "users": {"applications": dict.fromkeys(names, user)}}
            words, self.admin = self.prepare("job", pod_of(render(values)["Job", "raftkv-users"]))
            self.assertIn("MAX_GRANTS=64", words[2])
            # A few users then fill a record.
            words[2] = words[2].replace("MAX_GRANTS=64", "MAX_GRANTS=2")
            return attempt(*words, env=self.admin)

        def follow(heading, done, count):
            self.assertEqual(done.returncode, 1, "a deleted user keeps access unnoticed")
            lines = re.search(f"{heading}\n((    .*\n)*)", done.stderr)[1]
            self.assertEqual(lines.count("\n"), count, done.stderr)
            run("bash", "-ec", lines, env=self.admin)

        odd = ["@", "-a/] \"b' $(c) é\\"]
        self.assertEqual(run_job("shop", "shop2", *odd).returncode, 0)
        self.assertEqual(run_job("shop2").returncode, 1)
        follow("out of the record:", run_job("shop2", *odd), 1)
        follow("remove them:", run_job("shop2"), 2)
        self.assertEqual(run_job("shop2", "new").returncode, 0)
        users = json.loads(run("kvcli", "--output=json", "user", "list", env=self.admin))["users"]
        records = [len(it["rights"]) for it in users if it["name"].startswith("helm:record-")]
        self.assertEqual((len(records), sum(records)), (2, 2))
        self.assertIn("shop", [it["name"] for it in users])

    def test_client_certificates(self):
        self.check(EVERYTHING)

    def test_server_certificates(self):
        self.check(SERVER_TLS)

    def test_cluster_secret(self):
        self.check(ALTERNATIVES)


# Stands for kubectl and sleep. It passes its arguments to the test, which replies.
STAND_IN = """#!/usr/bin/env bash
echo "${0##*/} $*" >&"$CHANNEL"
read -r -d '' code output <&"$CHANNEL"
[[ -z $output ]] || echo "$output"
exit "$code"
"""


class Rollout(Pods):
    """Runs rollout.sh with real nodes. The test plays Kubernetes, and allows every eviction.

    A pod stays ready once its probe has passed, as it does until Kubernetes notices a lost machine.
    After each eviction, the other nodes must commit a write before the new pod starts.
    """

    def begin(self, values: dict, change: dict | None = None) -> None:
        values = values | {"backups": {"enabled": False}}
        self.statefulset = render(values)["StatefulSet", "raftkv"]
        ordinals = range(self.statefulset["spec"]["replicas"])
        self.pods = {n: self.start_node(self.statefulset, n) for n in ordinals}
        self.updated = render(values | (change or {}))["StatefulSet", "raftkv"]
        self.ready: set[int] = set()
        self.replaced: list[int] = []
        self.loses_volume: set[int] = set()
        self.may_exec = True
        self.wait_for(lambda: len(self.probe()) == len(ordinals))
        self.await_spare_voters(len(ordinals) // 2)

        for name in ("kubectl", "sleep"):
            (self.folder / name).touch(0o700)
            (self.folder / name).write_text(STAND_IN)
        near, far = socket.socketpair()
        with near, far, open(self.folder / "rollout.log", "w") as log:
            env = {"PATH": f"{self.folder}:{os.environ['PATH']}", "CHANNEL": str(far.fileno())}
            self.script = subprocess.Popen(
                [MANIFESTS / "rollout.sh"], env=env, stdout=log, stderr=log, pass_fds=[far.fileno()]
            )
            self.channel = self.enterContext(near.makefile("rw"))
        self.addCleanup(self.script.wait)
        self.addCleanup(self.script.kill)

    def probe(self) -> set[int]:
        waiting = self.pods.keys() - self.ready
        self.ready |= {n for n in waiting if fetch(PORT + 5 + n, "/readyz") is not None}
        return self.ready

    def stop(self, n: int) -> None:
        self.pods[n].terminate()
        self.pods[n].wait()

    def running(self) -> list[int]:
        return [n for n, process in self.pods.items() if process.poll() is None]

    def execute(self, n: int, words: list[str]) -> subprocess.CompletedProcess:
        revision = self.updated if n in self.replaced else self.statefulset
        _, env = self.prepare(f"raftkv-{n}", pod_of(revision))
        words = [re.sub("^/run/", f"{self.folder}/raftkv-{n}/run/", it) for it in words]
        return attempt(*words, env={"RAFTKV_CLUSTER": f"{HOST}:{PORT + n}"} | env)

    def kvcli(self, *words: str) -> str:
        login = ["--user=admin", "--password-file", "/run/secrets/raftkv/admin-password"]
        done = self.execute(self.running()[-1], ["kvcli", "--timeout=30s", *login, *words])
        self.assertEqual(done.returncode, 0, f"RAFTKV_SEED={SEED}: {done.stderr}")
        return done.stdout

    def spare_voters(self) -> int | None:
        return json.loads(self.kvcli("--output=json", "member", "list"))["may_fail"]

    def await_spare_voters(self, count: int) -> None:
        self.wait_for(lambda: self.spare_voters() == count)

    def evict(self, n: int) -> None:
        self.stop(n)
        self.ready.discard(n)
        self.replaced.append(n)
        if len(self.pods) > 2:
            self.assertEqual(int(self.kvcli("incr", "evictions")), len(self.replaced))
        if n in self.loses_volume:
            shutil.rmtree(self.folder / f"raftkv-{n}/var/lib/raftkv/node")
        self.pods[n] = self.start_node(self.updated, n)

    def kubectl(self, words: list[str]) -> tuple[int, str]:
        match words:
            case ["get", "poddisruptionbudget", "raftkv"]:
                return 0, ""
            case ["get", "statefulset", "raftkv", *_]:
                return 0, f"shop,1,1,new,{len(self.pods)},{len(self.replaced)},{len(self.probe())}"
            case ["get", "pods", "--selector", selector, *_]:
                pods = self.pods.keys() - (self.replaced if selector.endswith("!=new") else [])
                return 0, "\n".join(f"ready={n in self.ready} raftkv-{n}" for n in pods)
            case ["exec", pod, "--container", "kvnode", "--", *command]:
                if not self.may_exec or int(pod[-1]) not in self.running():
                    return 1, "Error from server"
                done = self.execute(int(pod[-1]), command)
                return done.returncode, done.stdout + done.stderr
            case ["create", "--raw", url, *_]:
                self.evict(int(url.removesuffix("/eviction")[-1]))
                return 0, ""
        self.fail(f"unexpected: kubectl {words}")

    def advance(self) -> bool:
        """Serves the script until it sleeps. Returns whether it has ended instead."""
        while line := self.channel.readline():
            program, *words = line.split()
            code, output = self.kubectl(words) if program == "kubectl" else (0, "")
            print(code, output, end="\0", file=self.channel, flush=True)
            if program == "sleep":
                return False
        return True

    def output(self) -> str:
        return (self.folder / "rollout.log").read_text()

    def assert_waits(self, reason: str, checks: int = 1) -> None:
        self.wait_for(lambda: self.advance() or reason in self.output())
        before = list(self.replaced)
        for _ in range(checks):
            self.assertFalse(self.advance(), self.output())
        self.assertEqual(self.replaced, before)

    def finish(self) -> None:
        # Each pod gets its own deadline.
        for count in range(len(self.pods)):
            self.wait_for(lambda count=count: self.advance() or len(self.replaced) > count)
        self.wait_for(self.advance)
        self.assertEqual(self.script.wait(), 0, self.output())
        self.assertCountEqual(self.replaced, self.pods)

    def test_a_ready_pod_with_a_dead_node_or_a_new_volume_is_no_voter(self) -> None:
        draw = random.Random(SEED)
        self.begin(SERVER_TLS | {"replicas": 3})
        dead = draw.choice([1, 2])
        self.loses_volume = {draw.choice([0, 1]), 2}
        self.stop(dead)
        self.await_spare_voters(0)
        self.assert_waits("without raftkv-0, 1 of 3 voters")
        self.may_exec = False
        self.assert_waits("cannot list the members", checks=6)
        self.may_exec = True
        self.ready.remove(dead)
        self.finish()
        self.assertEqual(self.replaced[0], dead)
        self.assertEqual(self.spare_voters(), 1)
        self.assertNotIn("warning", self.output())

    def test_members_without_pods_count_until_they_are_removed(self) -> None:
        self.begin(ALTERNATIVES | {"replicas": 5})
        for n in (3, 4):
            self.stop(n)
            self.ready.remove(n)
            del self.pods[n]
        self.await_spare_voters(0)
        self.assert_waits("2 of 5 voters")
        for node in ("4", "5"):
            self.kvcli("member", "remove", node)
        self.wait_for(lambda: self.advance() or self.replaced)
        self.assertEqual(self.replaced, [0])

    def test_a_new_pod_may_lack_the_client_certificate_that_the_leader_demands(self) -> None:
        tls = SERVER_TLS["tls"]
        self.begin(SERVER_TLS | {"replicas": 3, "tls": tls | {"clientAuth": True}}, {"tls": tls})
        self.finish()
        self.assertNotIn("warning", self.output())

    def test_a_single_node_is_replaced_with_a_warning(self) -> None:
        self.begin(SERVER_TLS)
        self.finish()
        self.assertIn("warning: the cluster has one voter", self.output())

    def test_two_voters_are_replaced_with_a_warning_unless_a_third_pod_may_join(self) -> None:
        self.begin(SERVER_TLS | {"replicas": 3})
        self.stop(2)
        self.kvcli("member", "remove", "3")
        self.assert_waits("1 of 2 voters")
        self.ready.remove(2)
        del self.pods[2]
        self.finish()
        self.assertIn("warning: the cluster has two voters", self.output())

    def test_an_account_without_exec_gets_a_warning(self) -> None:
        self.begin(SERVER_TLS)
        self.may_exec = False
        self.finish()
        self.assertIn("warning: the quorum is not checked", self.output())


if __name__ == "__main__":
    unittest.main()
