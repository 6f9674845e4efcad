"""Runs the commands, environment and probes in packaging/ as a container engine would.

scripts/checks/check_containers.sh starts this in namespaces of its own. Each container gets its own
network, host name and mounts, a read-only root, and the image's user. A hosts file stands for DNS.
"""

import itertools
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import tempfile
import threading
import time
import unittest
import urllib.request
from pathlib import Path

import yaml

PACKAGING = Path(__file__).parent.parent / "packaging"
DOCKERFILE = (PACKAGING / "docker/Dockerfile").read_text()
ENTRYPOINT = json.loads(re.search(r"^ENTRYPOINT (.*)", DOCKERFILE, re.MULTILINE)[1])
IMAGE_ENV = dict(re.findall(r"^ENV (\w+)=(.*)", DOCKERFILE, re.MULTILINE))
UID, GID = map(int, re.search(r"^USER (\d+):(\d+)", DOCKERFILE, re.MULTILINE).groups())
AS_USER = ["setpriv", f"--reuid={UID}", f"--regid={GID}", "--clear-groups", "--no-new-privs"]
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SECRETS = {"cluster-secret": "x" * 44, "admin-password": "correct horse"}
BACKUPS = "/var/backups/raftkv"
HOSTS = itertools.count(10)


def run(command):
    subprocess.run(command, shell=True, check=True)


def succeeds(words):
    env = {"PATH": os.environ["PATH"]}
    return subprocess.run(words, env=env, capture_output=True, check=False).returncode == 0


def setUpModule():
    assert os.getpid() == 1, "run scripts/checks/check_containers.sh"
    run("mount -t tmpfs run /run && ip link set lo up")
    run("ip link add br0 up type bridge && ip address add 10.77.0.1/24 dev br0")


class Containers(unittest.TestCase):
    """The container engine."""

    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        # In memory: on a busy machine, doctor would report a slow or a stalled disk.
        run(f"mount -t tmpfs -o mode=755,size=16g test {self.folder}")
        self.addCleanup(run, f"umount --lazy {self.folder}")
        for name in ("bin", "secrets"):
            (self.folder / name).mkdir(0o755)
        for name in ("kvnode", "kvcli"):
            shutil.copy(Path(os.environ["RAFTKV_BIN_DIR"]) / name, self.folder / "bin")
        for name, text in SECRETS.items():
            path = self.folder / "secrets" / name
            path.write_text(text)
            path.chmod(0o440)
            os.chown(path, 0, GID)
        (self.folder / "backups").mkdir()
        os.chown(self.folder / "backups", UID, GID)
        (self.folder / "nsswitch.conf").write_text("hosts: files\n")
        self.ips, self.processes = {}, {}
        self.publish()

    def publish(self, domain=""):
        lines = (f"{ip} {name}{domain}\n" for name, ip in self.ips.items())
        (self.folder / "hosts").write_text("".join(lines))

    def start(self, name, command, env, data, secrets, volume=None):
        """Starts a container with a new IP address, and by default with the volume of its name."""
        host, folder = next(HOSTS), self.folder
        self.ips[name] = f"10.77.0.{host}"
        run(f"""ip netns add n{host}
            ip link add v{host} up master br0 type veth peer eth0 netns n{host}
            ip -n n{host} address add {self.ips[name]}/24 dev eth0
            ip -n n{host} link set eth0 up && ip -n n{host} link set lo up""")
        volume = folder / (volume or name)
        if not volume.exists():
            (volume / "lost+found").mkdir(0o700, parents=True)
            os.chown(volume, UID, GID)
        script = f"""hostname {name}
            mount -t tmpfs lib /var/lib; mount -t tmpfs -o mode=755 run /run
            mount -t tmpfs backups /var/backups; mkdir -p {data} {secrets} {BACKUPS}
            mount --bind {folder}/backups {BACKUPS}
            mount --bind {volume} {data}; mount --bind -o ro {folder}/secrets {secrets}
            mount --bind {folder}/bin /usr/local/bin; mount --bind {folder}/hosts /etc/hosts
            mount --bind {folder}/nsswitch.conf /etc/nsswitch.conf
            mount -t tmpfs tmp /tmp; mount -o remount,bind,ro /; cd /
            exec {shlex.join(AS_USER + command)}"""
        enter = ["ip", "netns", "exec", f"n{host}", "unshare", "--uts", "sh", "-ec", script]
        env = {"PATH": PATH, **IMAGE_ENV, **env}
        with open(folder / f"{name}.log", "a") as log:
            process = self.processes[name] = subprocess.Popen(
                enter, env=env, stdout=log, stderr=log
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

    def remove(self, name, signal="terminate"):
        if signal:
            getattr(self.processes[name], signal)()
        code = self.processes[name].wait(60)
        run(f"ip link delete v{self.ips.pop(name).split('.')[3]}")
        return code

    def wait_for(self, holds):
        deadline = time.monotonic() + 60
        while not holds():
            if time.monotonic() > deadline:
                logs = (f"{it.name}:\n{it.read_text()[-3000:]}" for it in self.folder.glob("*.log"))
                self.fail("\n".join(logs))
            time.sleep(0.1)

    def run_kvcli(self, ips, words):
        """Runs kvcli outside, where the members' names do not resolve."""
        login = ["--user", "admin", "--password-file", self.folder / "secrets/admin-password"]
        cluster = ["--cluster", ",".join(f"{ip}:7000" for ip in ips), "--timeout", "30s"]
        command = [self.folder / "bin/kvcli", *cluster, *login, *words]
        return subprocess.run(command, text=True, capture_output=True, check=False)

    def kvcli(self, ips, *words):
        done = self.run_kvcli(ips, words)
        return (done.stdout + done.stderr).strip()

    def await_health(self, ip):
        """Waits until doctor finds nothing that the manifests could cause."""

        def is_healthy():
            report = self.kvcli([ip], "doctor")
            (self.folder / "doctor.log").write_text(report)
            # A thread that waits for a CPU during a sync looks like a slow disk, even on a tmpfs.
            # That warning lasts; the others that load can cause end by themselves.
            findings = [line for line in report.splitlines() if "slow disk" not in line]
            return report == "ok" or (report and not findings)

        self.wait_for(is_healthy)


class Compose(Containers):
    def test_first_start(self):
        services = yaml.safe_load((PACKAGING / "docker/compose.yaml").read_text())["services"]
        for name, service in services.items():
            self.assertEqual(service["hostname"], name)
            self.assertEqual(set(service["secrets"]), set(SECRETS))
            data = service["volumes"][0].split(":")[1]
            self.start(name, ENTRYPOINT + service["command"], {}, data, "/run/secrets")
        self.publish()
        for name, service in services.items():
            enter = ["nsenter", "--net", "--target", str(self.processes[name].pid)]
            check = enter + service["healthcheck"]["test"][1:]
            self.wait_for(lambda check=check: succeeds(check))
        for count, ip in enumerate(self.ips.values(), 1):
            self.assertEqual(self.kvcli([ip], "incr", "n"), str(count))
            self.await_health(ip)


class Pods(Containers):
    """The pods of raftkv.yaml."""

    def setUp(self):
        super().setUp()
        manifests = yaml.safe_load_all((PACKAGING / "kubernetes/raftkv.yaml").read_text())
        self.specs = {it["kind"]: it["spec"] for it in manifests}
        self.spec = self.specs["StatefulSet"]
        (self.container,) = self.spec["template"]["spec"]["containers"]
        self.pods = [f"raftkv-{ordinal}" for ordinal in range(self.spec["replicas"])]

    def start_pod(self, pod, words=None):
        env = {}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], text)

        for variable in self.container["env"]:
            env[variable["name"]] = expand(variable.get("value", "shop"))
        mounts = {it["name"]: it["mountPath"] for it in self.container["volumeMounts"]}
        words = [expand(word) for word in words or self.container["args"]]
        self.start(pod, ENTRYPOINT + words, env, mounts["data"], mounts["secrets"])

    def passes(self, pod, kind):
        ports = {it["name"]: it["containerPort"] for it in self.container["ports"]}
        probe = self.container[kind]["httpGet"]
        url = f"http://{self.ips[pod]}:{ports[probe['port']]}{probe['path']}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(url, timeout=self.container[kind].get("timeoutSeconds", 1)).close()
        except OSError:
            return False
        return True

    def await_ready(self, pod):
        # The name appears only after the pod has started.
        self.wait_for(lambda: self.passes(pod, "startupProbe"))
        self.publish(f".{self.spec['serviceName']}.shop.svc")
        self.wait_for(lambda: self.passes(pod, "readinessProbe"))

    def start_all(self, pods):
        for pod in pods:
            self.start_pod(pod)
        for pod in pods:
            self.await_ready(pod)


class Kubernetes(Pods):
    def add_members(self, ordinals, through):
        """Starts pods with empty volumes, and adds them to the cluster of the pod `through`."""
        for ordinal in ordinals:
            self.start_pod(f"raftkv-{ordinal}")
        domain = f".{self.spec['serviceName']}.shop.svc"
        self.publish(domain)
        for ordinal in ordinals:
            pod = f"raftkv-{ordinal}"
            add = ("member", "add", f"{ordinal + 1}={pod}{domain}:7000")
            self.wait_for(lambda pod=pod: self.passes(pod, "startupProbe"))
            # The command is idempotent, and fails if the pod is slow to answer.
            self.wait_for(lambda add=add: self.run_kvcli([self.ips[through]], add).returncode == 0)
            self.await_ready(pod)
        self.await_health(self.ips[through])

    def run_offline(self, pod, *words):
        """Runs a kvnode command on the volume of a stopped pod, as in maintenance.yaml."""
        self.start_pod(pod, words)
        code = self.remove(pod, signal=None)
        self.assertEqual(code, 0, (self.folder / f"{pod}.log").read_text())

    def test_only_evictions_replace_pods(self):
        self.assertEqual(self.spec["updateStrategy"]["type"], "OnDelete")
        budget = self.specs["PodDisruptionBudget"]
        self.assertEqual(budget, {"maxUnavailable": 1, "selector": self.spec["selector"]})
        pod = yaml.safe_load((PACKAGING / "kubernetes/maintenance.yaml").read_text())
        self.assertNotIn("labels", pod["metadata"])
        self.assertEqual(pod["spec"]["containers"][0]["image"], self.container["image"])

    def test_recovery_restore_and_growth(self):
        overlay = yaml.safe_load((PACKAGING / "kubernetes/kustomization.yaml").read_text())
        flag, mount, _ = (it["value"] for it in yaml.safe_load(overlay["patches"][0]["patch"]))
        self.assertEqual(mount["mountPath"], BACKUPS)
        args = self.container["args"]
        (members,) = (word for word in args if word.startswith("--cluster="))
        self.start_all(self.pods)
        self.assertEqual(self.kvcli([self.ips["raftkv-1"]], "incr", "n"), "1")

        # All pods restart at once, with backups.
        for pod in self.pods:
            self.remove(pod)
        args.append(flag)
        self.start_all(self.pods)
        self.wait_for(lambda: len(list(self.folder.glob("backups/*.backup"))) == 3)
        backup = next(self.folder.glob("backups/*.backup")).name

        # Two volumes are lost.
        for pod in self.pods:
            self.remove(pod)
        self.run_offline("raftkv-1", "recover", IMAGE_ENV["RAFTKV_DATA"], "--yes")
        for pod in ("raftkv-0", "raftkv-2"):
            shutil.rmtree(self.folder / pod)
        self.start_all(["raftkv-1"])
        self.add_members([0, 2], through="raftkv-1")
        self.assertEqual(self.kvcli([self.ips["raftkv-0"]], "incr", "n"), "2")

        # All volumes are lost.
        for number, pod in enumerate(self.pods, 1):
            self.remove(pod)
            shutil.rmtree(self.folder / pod)
            self.run_offline(pod, "restore", f"{BACKUPS}/{backup}", f"--id={number}", members)
        self.start_all(self.pods)
        self.assertEqual(self.kvcli([self.ips["raftkv-0"]], "incr", "n"), "2")

        args[args.index(members)] += ",4=raftkv-3.$(PEERS),5=raftkv-4.$(PEERS)"
        self.add_members([3, 4], through="raftkv-0")
        self.remove("raftkv-0")
        self.start_all(["raftkv-0"])
        self.assertEqual(self.kvcli([self.ips["raftkv-4"]], "incr", "n"), "3")

    def test_first_start_rollout_and_lost_volumes(self):
        self.assertEqual(self.spec["template"]["spec"]["securityContext"]["runAsUser"], UID)
        pods = self.pods
        for pod in pods:
            self.start_pod(pod)
        self.wait_for(lambda: all(self.passes(pod, "livenessProbe") for pod in pods))
        self.assertFalse(self.passes(pods[0], "readinessProbe"))
        for pod in pods:
            self.await_ready(pod)

        answers, done = [], threading.Event()

        def write():
            while not done.wait(0.05):
                answers.append(self.kvcli(list(self.ips.values()), "incr", "n"))

        def await_write():
            # A kvcli knows only the addresses at its start, so it must not outlast them all.
            count = len(answers)
            self.wait_for(lambda: len(answers) > count)

        writer = threading.Thread(target=write)
        writer.start()
        self.addCleanup(writer.join)
        self.addCleanup(done.set)
        for pod in reversed(pods):
            self.assertEqual(self.remove(pod), 0)
            self.start_all([pod])
            await_write()
        # Each pod in turn loses its volume, so the last one's data comes from rebuilt pods.
        for pod in pods:
            self.remove(pod, "kill")
            shutil.rmtree(self.folder / pod)
            self.start_all([pod])
            self.await_health(self.ips[pod])
            await_write()
        done.set()
        writer.join()
        self.assertEqual(answers, [str(n) for n in range(1, len(answers) + 1)])

        # Without a quorum, a pod leaves the Service but is not restarted.
        for pod in pods[1:]:
            self.remove(pod, "kill")
        self.wait_for(lambda: not self.passes(pods[0], "readinessProbe"))
        self.wait_for(lambda: self.passes(pods[0], "livenessProbe"))


# Stands for kubectl. It passes its arguments to the test, which replies.
KUBECTL = """
kubectl() {
    local code output
    if [[ $* == 'apply -f -' ]]; then set -- apply "$(grep -o 'data-raftkv-[0-9]*')"; fi
    echo "${*@Q}" >&"$CHANNEL"
    read -r -d '' code output <&"$CHANNEL"
    [[ -z $output ]] || echo "$output"
    return "$code"
}
"""
MAINTENANCE = "raftkv-maintenance"


def blocks(heading):
    """The commands under a heading of the manual's page on containers."""
    page = (PACKAGING.parent / "docs/operate/containers.md").read_text()
    section = re.split(r"\n##+ ", page.split(f"# {heading}\n")[1])[0]
    return re.findall(r"```sh\n(.*?)```", section.replace(".default.", ".shop."), re.DOTALL)


_, DEFINE_KV = blocks("Kubernetes")
DEFINE_FUNCTIONS, STOP, RECOVER, ADD_MEMBERS = blocks("Recovering from a lost majority")
(RESTORE,) = blocks("Restoring a backup")


class Procedures(Pods):
    """Pastes the manual's recovery and restore. The test plays Kubernetes, with real nodes."""

    def setUp(self):
        super().setUp()
        (self.folder / "packaging").symlink_to(PACKAGING.resolve())
        self.replicas, self.config_maps = 0, set()
        self.scale(3)
        self.increment(1)

    def running(self):
        return [pod for pod in self.pods if pod in self.ips]

    def ready(self):
        return [pod for pod in self.running() if self.passes(pod, "readinessProbe")]

    def scale(self, replicas):
        self.replicas = replicas
        for pod in self.running():
            if pod not in self.pods[:replicas]:
                self.remove(pod)
        for pod in self.pods[:replicas]:
            if pod not in self.ips:
                self.start_pod(pod)
        self.wait_for(lambda: all(self.passes(pod, "startupProbe") for pod in self.running()))
        self.publish(f".{self.spec['serviceName']}.shop.svc")

    def execute(self, pod, command, **options):
        enter = ["nsenter", "--net", "--mount", "--target", str(self.processes[pod].pid)]
        env = {"PATH": PATH, **IMAGE_ENV, "RAFTKV_TIMEOUT": "30s"}
        words = enter + AS_USER + command
        done = subprocess.run(words, env=env, capture_output=True, check=False, **options)
        return done.returncode, (done.stdout + done.stderr).decode()

    def kubectl(self, words):
        match words:
            case ["get", "statefulset", "raftkv", "--output", "jsonpath={.status.readyReplicas}"]:
                return 0, len(self.ready()) or ""
            case ["get", "statefulset", "raftkv", "--output", "jsonpath={.spec.replicas}"]:
                return 0, self.replicas
            case ["scale", "statefulset", "raftkv", "--replicas", replicas]:
                self.scale(int(replicas))
            case ["wait", "--for", "delete", *_]:
                self.assertEqual(self.running(), [])
            case ["apply", claim]:
                sleep, volume = ["sleep", "infinity"], claim.removeprefix("data-")
                self.start(MAINTENANCE, sleep, {}, "/var/lib/raftkv", "/run/secrets", volume)
            case ["wait", "--for", "condition=Ready", "pod", pod, *_]:
                program = Path(f"/proc/{self.processes[pod].pid}/comm")
                self.wait_for(lambda: program.read_text() == "sleep\n")
            case ["exec", pod, "--", *command]:
                return self.execute(pod, command)
            case ["cp", file, target]:
                pod, path = target.split(":")
                content = (self.folder / file).read_bytes()
                return self.execute(pod, ["dd", f"of={path}", "status=none"], input=content)
            case ["delete", "pod", pod, *_]:
                if pod in self.ips:
                    self.remove(pod)
            case ["get", "configmap", name, "--ignore-not-found", "--output", "name"]:
                return 0, f"configmap/{name}" if name in self.config_maps else ""
            case ["create", "configmap", name]:
                self.config_maps.add(name)
            case _:
                self.fail(f"unexpected: kubectl {words}")
        return 0, ""

    def paste(self, block, failing_call=None):
        """Runs a block in a new terminal. Returns whether it succeeds, and sets self.calls."""
        near, far = socket.socketpair()
        with near, near.makefile("rw") as channel, open(self.folder / "terminal.log", "w") as log:
            with far:
                shell = subprocess.Popen(
                    ["bash", "-c", KUBECTL + DEFINE_KV + DEFINE_FUNCTIONS + block],
                    cwd=self.folder,
                    env={"PATH": f"{self.folder}/bin:{PATH}", "CHANNEL": str(far.fileno())},
                    stdout=log,
                    stderr=log,
                    pass_fds=[far.fileno()],
                )
            self.calls = []
            while line := channel.readline():
                self.calls.append(shlex.split(line))
                fails = len(self.calls) == failing_call
                code, output = (1, "connection refused") if fails else self.kubectl(self.calls[-1])
                print(code, output, end="\0", file=channel, flush=True)
        return shell.wait() == 0

    def output(self):
        return (self.folder / "terminal.log").read_text()

    def paste_with_an_error_at_each_step(self, block):
        """Each attempt gets one call further than the last. It must end at the call that fails."""
        for failing_call in itertools.count(1):
            succeeds = self.paste(block, failing_call)
            if len(self.calls) < failing_call:
                self.assertTrue(succeeds, self.output())
                return
            self.assertEqual((succeeds, len(self.calls)), (False, failing_call), self.calls)

    def assert_refused(self, *blocks):
        for block in blocks:
            self.assertFalse(self.paste(block), block)
            self.assertEqual([words for words in self.calls if words[0] != "get"], [], block)

    def increment(self, expected):
        self.wait_for(lambda: self.ready() == self.pods)
        self.assertEqual(self.kvcli([self.ips["raftkv-1"]], "incr", "n"), str(expected))
        self.await_health(self.ips["raftkv-1"])

    def back_up(self):
        (self.folder / "last.backup").unlink()
        self.kvcli([self.ips["raftkv-1"]], "backup", self.folder / "last.backup")

    def lose(self, *pods):
        for pod in pods:
            self.remove(pod, "kill")
        for pod in pods:
            shutil.rmtree(self.folder / pod)

    def recover(self):
        self.wait_for(lambda: not self.ready())
        self.assert_refused(RECOVER)
        self.paste_with_an_error_at_each_step(STOP)
        self.paste_with_an_error_at_each_step(RECOVER)

        # The recovered pod serves alone until the others are added.
        self.wait_for(self.ready)
        self.assert_refused(STOP, RECOVER)
        # The commands are idempotent, and fail if a pod is slow to answer.
        self.wait_for(lambda: self.paste(f"set -e\n{ADD_MEMBERS}"))

    def test_a_recovery_runs_whenever_it_is_needed_and_never_otherwise(self):
        self.assert_refused(STOP, RECOVER)

        # The other pods stay down.
        self.lose("raftkv-0", "raftkv-2")
        self.recover()
        self.increment(2)
        self.assert_refused(STOP, RECOVER)
        self.assertTrue(self.paste(ADD_MEMBERS), self.output())

        # They run on empty volumes.
        self.lose("raftkv-0", "raftkv-2")
        self.scale(3)
        self.recover()
        self.increment(3)

        # They are only down, and keep their files.
        for pod in ("raftkv-0", "raftkv-2"):
            self.remove(pod, "kill")
        self.recover()
        self.increment(4)
        for pod in ("raftkv-0", "raftkv-2"):
            self.assertTrue(list(self.folder.glob(f"{pod}/old.*/node/log-*")))

        # A majority serves without the chosen survivor, whose volume is therefore not locked.
        self.remove("raftkv-1")
        self.wait_for(self.ready)
        self.assert_refused(STOP, RECOVER)

    def test_a_restore_runs_once_before_and_after_a_recovery(self):
        self.assert_refused(RESTORE)
        (self.folder / "last.backup").write_text("damaged")
        self.assert_refused(RESTORE)
        self.back_up()
        self.increment(2)
        self.assert_refused(f"unset peers\n{RESTORE}", f"unset stop_pods\n{RESTORE}")

        # After an error in its last command, the page says to run that alone.
        *steps, last, end = RESTORE.splitlines(keepends=True)
        self.paste_with_an_error_at_each_step("".join([*steps, end]))
        self.assertTrue(self.paste(last), self.output())
        self.increment(2)
        self.assert_refused(RESTORE)

        self.lose("raftkv-0", "raftkv-2")
        self.recover()
        self.increment(3)
        self.assert_refused(RESTORE)

        # Another backup is no repetition.
        self.back_up()
        self.increment(4)
        self.assertTrue(self.paste(RESTORE), self.output())
        self.increment(4)


if __name__ == "__main__":
    unittest.main()
