"""Moves from a real etcd under generated requests and faults, and back as the manual says.

Each round stops the import in one phase, by holding its connections, and injects one fault. The
import must then succeed, unless the source has lost most of its keys. The oracle reads both sides
with another gRPC library.
"""

import random
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import grpc
from generator import KEYS, OPEN, VALUES, Generator
from grpc_client import TIMEOUT, Client, pb
from harness import (
    HOST,
    NODES,
    Cluster,
    Etcd,
    Raftkv,
    Sandbox,
    contains,
    equal,
    execute,
    run_checks,
    say,
    setting,
    wait_for,
)
from partitions import Relay
from testbed.processes import Process, spawn

PHASES = ("copy", "comparison", "following", "switch")
# Each round begins with these keys, so that the bytes read so far tell its phase.
FILLERS = 300
FILLER_BYTES = 1000


class Gate(Relay):
    """A relay that holds its connections once `budget` bytes have passed."""

    budget: int | None = None
    passed = 0

    def passing(self, count: int) -> None:
        self.passed += count
        if self.budget is not None and self.passed >= self.budget:
            self.budget = None
            self.connected.clear()


class Requests(Generator):
    def revision(self) -> int:
        """etcd's members diverge if a read in a transaction fails, because only one runs it."""
        return 0

    def delete(self) -> Any:
        """Deleting the fillers on both sides would hide an earlier difference."""
        request = super().delete()
        if request.key < b"f" and (request.range_end == OPEN or request.range_end > b"f"):
            request.range_end = b"f"
        return request


def keys_of(client: Client) -> Any:
    return wait_for("all keys", lambda: client.get(OPEN, range_end=OPEN))


def leases_of(client: Client) -> dict[int, int]:
    listed = client.lease.LeaseLeases(pb.LeaseLeasesRequest(), timeout=TIMEOUT).leases
    requests = [pb.LeaseTimeToLiveRequest(ID=lease.ID) for lease in listed]
    found = [client.lease.LeaseTimeToLive(request, timeout=TIMEOUT) for request in requests]
    return {lease.ID: lease.grantedTTL for lease in found if lease.TTL > 0}


def empty(client: Client) -> None:
    client.kv.DeleteRange(pb.DeleteRangeRequest(key=OPEN, range_end=OPEN), timeout=TIMEOUT)
    for lease in leases_of(client):
        with suppress(grpc.RpcError):
            client.lease.LeaseRevoke(pb.LeaseRevokeRequest(ID=lease), timeout=TIMEOUT)


def compact(cluster: Cluster) -> None:
    client = cluster.clients[0]
    client.put(b"compaction", b"")
    deleted = client.kv.DeleteRange(pb.DeleteRangeRequest(key=b"compaction"), timeout=TIMEOUT)
    request = pb.CompactionRequest(revision=deleted.header.revision, physical=True)
    client.kv.Compact(request, timeout=TIMEOUT)


class Move:
    """The import reads member 0 of the source, and the application uses member 1."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        self.source = Etcd(sandbox, 3)
        self.target = Raftkv(sandbox)
        self.application = self.source.clients[1]
        self.gate = Gate(sandbox, self.source.ports[0])
        self.generator = Requests(setting("SEED"))
        self.random = random.Random(setting("SEED"))
        self.log = sandbox.folder / "import.log"

    def write(self) -> None:
        self.generator.current = keys_of(self.application).header.revision
        changed, deleted = (b"f/%d" % n for n in self.random.sample(range(FILLERS), 2))
        wait_for("a write", lambda: self.application.put(changed, self.random.randbytes(8)))
        self.application.kv.DeleteRange(pb.DeleteRangeRequest(key=deleted), timeout=TIMEOUT)
        for _ in range(40):
            method, request = self.generator.call()
            if method in ("Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke"):
                service = self.application.lease if "Lease" in method else self.application.kv
                # The generator makes invalid requests too.
                with suppress(grpc.RpcError):
                    getattr(service, method)(request, timeout=TIMEOUT)

    def fill(self) -> None:
        for first in range(0, FILLERS, 100):
            value = self.random.randbytes(FILLER_BYTES)
            puts = [pb.PutRequest(key=b"f/%d" % n, value=value) for n in range(first, first + 100)]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
            self.application.kv.Txn(request, timeout=TIMEOUT)

    @contextmanager
    def importing(self, *options: str) -> Iterator[Process]:
        empty(self.target.clients[0])
        self.gate.passed = 0
        url = f"etcd://{HOST}:{self.gate.port}"
        command = self.target.kvcli_command("import", url, "--follow", *options)
        with self.log.open("w") as log, spawn(command, log) as self.importer:
            try:
                yield self.importer
            finally:
                self.gate.connected.set()

    def await_import(self, condition: Callable[[], bool]) -> None:
        wait_for("the import", lambda: self.importer.poll() is not None or condition())
        assert self.importer.poll() is None, self.log.read_text()

    def await_ready(self) -> None:
        self.await_import(lambda: "Ctrl-C" in self.log.read_text())

    def await_exit(self, code: int) -> None:
        assert self.importer.wait(2 * TIMEOUT) == code, self.log.read_text()

    def check_equal(self, keeps_order: bool = True) -> None:
        def contents(reply: Any) -> set[tuple[bytes, int, int, bytes]]:
            return {(kv.key, kv.version, kv.lease, kv.value) for kv in reply.kvs}

        def has_same_leases() -> bool:
            return leases_of(self.target.clients[0]) == leases_of(self.application)

        ours = keys_of(self.target.clients[0])
        theirs = keys_of(self.application)
        equal(contents(ours) - contents(theirs), contents(theirs) - contents(ours))
        wait_for("the same leases", has_same_leases)
        assert ours.header.revision > theirs.header.revision
        for field in ("create_revision", "mod_revision") if keeps_order else ():
            pairs = [(getattr(a, field), getattr(b, field)) for a, b in zip(theirs.kvs, ours.kvs)]
            for before, after in pairwise(sorted(pairs)):
                assert before[0] == after[0] or before[1] < after[1], (field, before, after)

    @contextmanager
    def importing_after(self, fault: Callable[["Move"], None], phase: str) -> Iterator[Process]:
        say(f"{fault.__name__} in the {phase} phase, with seed {setting('SEED')}")
        self.write()
        self.fill()
        is_early = phase in PHASES[:2]
        if is_early:
            passes = PHASES.index(phase) + self.random.uniform(0.2, 0.5)
            self.gate.budget = int(passes * FILLERS * FILLER_BYTES)
        with self.importing() as importer:
            if is_early:
                self.await_import(lambda: not self.gate.connected.is_set())
            else:
                self.await_ready()
                self.write()
                self.gate.connected.clear()
            if phase == "switch":
                importer.terminate()
            self.write()
            fault(self)
            self.gate.connected.set()
            yield importer

    def round(self, fault: Callable[["Move"], None], phase: str) -> None:
        with self.importing_after(fault, phase) as importer:
            if phase != "switch":
                self.write()
                self.await_ready()
                importer.terminate()
            self.await_exit(0)
        self.check_equal(keeps_order=fault is not source_is_replaced)


def member_crashes(move: Move) -> None:
    move.source.kill(0)
    move.write()
    move.gate.connected.set()
    move.source.restart(0)
    move.source.await_nodes()


def member_restarts(move: Move) -> None:
    member = move.source.servers.running[1]
    member.terminate()
    member.wait(TIMEOUT)
    member_crashes(move)


def source_changes_leader(move: Move) -> None:
    move.source.fail_leader(True, move.gate.connected.set)


def source_compacts(move: Move) -> None:
    move.source.kill(0)
    move.write()
    move.source.restart(0)
    move.source.await_nodes()
    compact(move.source)


def replace_source(move: Move, restore: Callable[[], None]) -> None:
    """The new history passes the old revision, so a watch resumes without an error."""
    revision = keys_of(move.application).header.revision
    for node in NODES:
        move.source.kill(node)
        shutil.rmtree(move.source.servers.data(node + 1))
    move.source.start()
    move.source.await_nodes()
    restore()
    move.write()
    while move.application.put(b"counter", b"") <= revision:
        pass


def source_is_replaced(move: Move) -> None:
    replace_source(move, move.fill)


def source_is_emptied(move: Move) -> None:
    replace_source(move, lambda: None)


def member_is_cut_off(move: Move) -> None:
    move.source.pause(0)
    move.source.leader([1, 2])
    move.write()
    for node in 1, 2:
        move.source.kill(node)
    move.source.resume(0)
    move.gate.connected.set()
    wait_for("a member without a leader", lambda: move.source.clients[0].status().leader == 0)
    assert move.importer.poll() is None, move.log.read_text()
    for node in 1, 2:
        move.source.restart(node)
    move.source.await_nodes()


def target_leader_crashes(move: Move) -> None:
    move.gate.connected.set()
    move.target.fail_leader(False, lambda: None)


def target_restarts(move: Move) -> None:
    for node in NODES:
        move.target.kill(node)
    move.gate.connected.set()
    move.target.start()
    move.target.await_nodes()


def target_compacts(move: Move) -> None:
    compact(move.target)


FAULTS = (
    source_is_replaced,
    member_crashes,
    member_restarts,
    source_changes_leader,
    source_compacts,
    member_is_cut_off,
    target_leader_crashes,
    target_restarts,
    target_compacts,
)


def faults(move: Move) -> None:
    for fault in FAULTS:
        for phase in move.random.sample(PHASES, setting("PHASES")):
            move.round(fault, phase)


def emptied_source_leaves_the_copy(move: Move) -> None:
    for phase in PHASES[1:]:
        with move.importing_after(source_is_emptied, phase):
            move.await_exit(1)
        contains(move.log.read_text(), "The copy is kept")
        kept = [kv for kv in keys_of(move.target.clients[0]).kvs if kv.key.startswith(b"f/")]
        # Each write() deletes one filler, and at most two ran between fill() and the fault.
        assert len(kept) >= FILLERS - 2, len(kept)


def switch_reads_little_and_finds_foreign_writes(move: Move) -> None:
    move.fill()
    # A watch begins by repeating the last revision.
    move.application.put(b"last", b"")
    with move.importing() as importer:
        move.await_ready()
        target = move.target.clients[0]
        target.put(b"f/1", b"changed")
        target.put(b"foreign", b"")
        target.kv.DeleteRange(pb.DeleteRangeRequest(key=b"f/2"), timeout=TIMEOUT)
        move.gate.passed = 0
        importer.terminate()
        move.await_exit(1)
    contains(move.log.read_text(), "differing=3 ")
    assert move.gate.passed < FILLERS * FILLER_BYTES / 10, move.gate.passed


def write_while_leases_are_read_fails_the_switch(move: Move) -> None:
    empty(move.application)
    # A watch begins by repeating the last revision.
    move.application.put(b"last", b"")
    for _ in range(100):
        move.application.lease.LeaseGrant(pb.LeaseGrantRequest(TTL=3600), timeout=TIMEOUT)
    with move.importing() as importer:
        move.await_ready()
        # The lookups take about 30,000 bytes, and the rest of the switch under 5,000.
        move.gate.budget = move.gate.passed + 15_000
        importer.terminate()
        move.await_import(lambda: not move.gate.connected.is_set())
        move.application.put(b"late", b"")
        move.gate.connected.set()
        move.await_exit(1)
    contains(move.log.read_text(), "clients still write")


def expiring_leases_are_no_activity(move: Move) -> None:
    # One lease ends each second, for longer than the import may take.
    for seconds in range(3 * TIMEOUT, 1, -1):
        request = pb.LeaseGrantRequest(TTL=seconds)
        lease = move.application.lease.LeaseGrant(request, timeout=TIMEOUT).ID
        move.application.put(b"session/%d" % seconds, b"", lease=lease)
    try:
        with move.importing("--until-idle", "4s"):
            move.await_exit(0)
    finally:
        empty(move.application)


def way_back(move: Move) -> None:
    manual = (Path(__file__).parents[3] / "docs/clients/migration.md").read_text()
    section = manual.split("# Back to etcd\n")[1].split("\n#")[0]
    mirror, compare, drop_leased = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    addresses = {"RAFTKV": move.target.addresses[0], "ETCD": move.source.addresses[0]}
    raftkv = move.target.clients[0]

    def shell(lines: str) -> list[str]:
        return ["bash", "-euo", "pipefail", "-c", lines]

    def is_mirrored() -> bool:
        with spawn(shell(compare), variables=addresses, cwd=move.sandbox.folder) as child:
            child.communicate(timeout=TIMEOUT)
            return child.returncode == 0

    empty(move.application)
    empty(raftkv)
    lease = raftkv.lease.LeaseGrant(pb.LeaseGrantRequest(TTL=3600), timeout=TIMEOUT).ID
    raftkv.put(b"-lock of a client", b"", lease=lease)
    expected = {key: move.random.choice(VALUES) for key in KEYS}
    for key, value in expected.items():
        raftkv.put(key, value)
    assert not is_mirrored()
    with spawn(shell(f"exec {mirror}"), None, variables=addresses):
        wait_for("the copy", is_mirrored)
        raftkv.put(b"later", b"1")
        expected[b"later"] = b"1"
        raftkv.kv.DeleteRange(pb.DeleteRangeRequest(key=b"a"), timeout=TIMEOUT)
        del expected[b"a"]
        wait_for("the later changes", is_mirrored)
        execute(shell(drop_leased), "", False, **addresses)
    equal({kv.key: kv.value for kv in keys_of(move.application).kvs}, expected)


def certificates_and_users(move: Move) -> None:
    """The server's certificate is self-signed, and so is each client's."""
    folder = move.sandbox.folder
    for name in "server", "root", "reader":
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        names = ["-subj", f"/CN={name}", "-addext", f"subjectAltName=IP:{HOST}"]
        files = ["-keyout", f"{folder}/{name}.key", "-out", f"{folder}/{name}.crt"]
        execute(["openssl", "req", "-x509", *key, *names, *files])
    clients = [(folder / f"{name}.crt").read_text() for name in ("root", "reader")]
    (folder / "clients.crt").write_text("".join(clients))
    address = f"{HOST}:{move.sandbox.port()}"
    server = [f"--{kind}-client-urls=https://{address}" for kind in ("listen", "advertise")]
    server += [f"--listen-peer-urls=http://{HOST}:{move.sandbox.port()}", "--client-cert-auth"]
    server += ["--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=clients.crt"]
    move.sandbox.spawn("secured", ["etcd", *server])
    etcdctl = ["etcdctl", f"--endpoints=https://{address}", f"--command-timeout={TIMEOUT}s"]
    etcdctl += [f"--cacert={folder}/server.crt", f"--cert={folder}/root.crt"]
    for line in (
        "put app/colour green",
        "user add root:secret",
        "user add reader --no-password",
        "role add app",
        "role grant-permission app read app/ --prefix",
        "user grant-role reader app",
        "auth enable",
    ):
        execute([*etcdctl, f"--key={folder}/root.key", *line.split()])
    empty(move.target.clients[0])
    for login, user, pin, options, fails, expected in (
        ("", "reader", "server", "--prefix app/", False, "imported=1"),
        ("", "root", "server", "--follow --until-idle 1s", False, "equal=true"),
        ("root:secret@", "reader", "server", "--follow --until-idle 1s", False, "equal=true"),
        ("", "reader", "server", "--dry-run", True, "permission denied"),
        ("", "reader", "server", "--prefix app/ --dry-run --follow", True, "must watch all keys"),
        ("", "root", "reader", "", True, "certificate"),
    ):
        words = [f"etcds://{login}{address}", "--etcd-ca", f"{folder}/{pin}.crt", *options.split()]
        words += ["--etcd-cert", f"{folder}/{user}.crt", "--etcd-key", f"{folder}/{user}.key"]
        contains(execute(move.target.kvcli_command("import", *words), fails=fails), expected)
    equal(move.target.clients[0].get(b"app/colour").kvs[0].value, b"green")


def run(sandbox: Sandbox) -> None:
    checks = [
        faults,
        emptied_source_leaves_the_copy,
        switch_reads_little_and_finds_foreign_writes,
        write_while_leases_are_read_fails_the_switch,
        expiring_leases_are_no_activity,
        way_back,
        certificates_and_users,
    ]
    equal(run_checks(checks, Move(sandbox)), [])
