"""What limits a node that has enough cores: its busiest thread, or a lock that threads share."""

import re
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from selectors import EVENT_READ, DefaultSelector
from typing import NamedTuple

from testbed.processes import HOST, RunError, call

from .. import builds, resp
from ..load import KEYS, Load
from ..report import Figures
from ..run import Run
from ..systems.etcd import RaftkvGrpc
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp

LOOPS = 4
TLS_CONNECTIONS, TLS_DEPTH, TLS_VALUE_BYTES = 12, 8, 16_000


class Protocol(NamedTuple):
    label: str
    cluster: Callable[[str, Path | None, int], Raftkv]
    is_at_follower: bool = False


def flags(loops: int) -> list[str]:
    return [f"--io-threads={loops}"] if loops else []


PROTOCOLS = {
    "native": Protocol("native", lambda name, of, n: Raftkv(*flags(n), name=name, binaries=of)),
    "redis": Protocol(
        "Redis", lambda name, of, n: RaftkvResp(name=name, binaries=of, flags=flags(n))
    ),
    "grpc": Protocol("gRPC", lambda name, of, n: RaftkvGrpc(*flags(n), name=name, binaries=of)),
    "follower": Protocol(
        "Redis at a follower",
        lambda name, of, n: RaftkvResp("follower", name=name, binaries=of, flags=flags(n)),
        is_at_follower=True,
    ),
}
ROWS = (*PROTOCOLS, "tls")


def spent_us(cluster: Raftkv, node: int) -> Figures:
    """Returns the CPU time of each thread by its id, and the elapsed time under each lock."""
    tasks = Path(f"/proc/{cluster.nodes[node].pid}/task").iterdir()
    spent = {task.name: int((task / "schedstat").read_text().split()[0]) / 1e3 for task in tasks}
    text = cluster.metrics_page(node)
    locks = {
        "serial_us": r"^raftkv_io_serial_seconds_total (\S+)",
        "machine_us": r'^raftkv_stage_duration_seconds_sum\{stage="(?:apply|reply)"\} (\S+)',
    }
    for lock, pattern in locks.items():
        spent[lock] = sum(map(float, re.findall(pattern, text, re.MULTILINE))) * 1e6
    return spent


def limits(cluster: Raftkv, node: int, load: Load, seconds: float) -> Figures:
    cluster.load(load, min(1, seconds / 5))
    before = spent_us(cluster, node)
    figures = cluster.load(load, seconds)
    after = spent_us(cluster, node)
    each = {name: (us - before.get(name, 0)) / figures["requests"] for name, us in after.items()}
    locks = {name: each.pop(name) for name in ("serial_us", "machine_us")}
    times = {"busiest_us": max(each.values()), **locks}
    return figures | times | {"limit_us": max(times.values()), "serving_cpu_us": sum(each.values())}


def encrypted_gets(port: int, trust: ssl.SSLContext, seconds: float) -> Figures:
    """Pipelines GETs, and has the kernel discard the replies: decrypting would need a core."""
    batch, reply_bytes = resp.command("GET", "key") * TLS_DEPTH, TLS_DEPTH * TLS_VALUE_BYTES
    scratch, received = bytearray(1 << 20), 0
    with ExitStack() as stack, DefaultSelector() as selector:
        owed = {}
        for number in range(TLS_CONNECTIONS):
            plain = socket.create_connection((HOST, port))
            secure = stack.enter_context(trust.wrap_socket(plain, server_hostname=HOST))
            secure.sendall(resp.command("SET", "key", "v" * TLS_VALUE_BYTES))
            if secure.recv(16) != resp.OK:
                raise RunError("the node refused a SET over TLS")
            raw = stack.enter_context(socket.fromfd(secure.fileno(), secure.family, secure.type))
            selector.register(raw, EVENT_READ, (number, raw, secure))
            secure.sendall(batch)
            owed[number] = reply_bytes
        began = time.monotonic()
        while (elapsed := time.monotonic() - began) < seconds:
            for key, _ in selector.select(1):
                number, raw, secure = key.data
                count = raw.recv_into(scratch, 0, socket.MSG_TRUNC)
                received += count
                owed[number] -= count
                if owed[number] <= 0:
                    secure.sendall(batch)
                    owed[number] += reply_bytes
    return {"throughput": received / TLS_VALUE_BYTES / elapsed}


def over_tls(run: Run, binaries: Path | None) -> None:
    certs = run.data / "certs"
    call((binaries or builds.current()) / "kvcli", "tls", "init", certs, "--hosts", HOST)
    trust = [f"--tls-ca={certs}/ca.pem"]
    identity = [f"--tls-cert={certs}/{HOST}.pem", f"--tls-key={certs}/{HOST}-key.pem"]
    nodes = [
        Raftkv(*trust, *identity, *flags(n), name=name, size=1, binaries=binaries, client_flags=trust)
        for n, name in ((2, "two loops"), (1, "one loop"))
    ]
    context = ssl.create_default_context(cafile=certs / "ca.pem")
    table = run.table("throughput", caption="A sole node, and GETs of 16 KB over TLS.")
    with run.all_started(nodes):
        for node in run.turns(nodes):
            table.add("GET", node.name, encrypted_gets(node.port(1), context, run.options.seconds))


def threads(run: Run) -> None:
    """Time per request at the node that serves 64 connections, with four event loops and with one.
    The limit is the largest of three: the CPU time of the busiest thread, the CPU time under the
    lock at which the loops take turns, and the time under the state machine's lock. The last is
    elapsed time, which is too high while threads outnumber cores. The replica's lock is taken
    within those two, except for a moment at each sync and tick.
    """
    old, new = (builds.version(it) if it else None for it in (run.options.old, run.options.new))
    variants = [("four loops", new, LOOPS), ("one loop", new, 1)]
    variants += [("old build", old, 0)] if old else []
    table = run.table(
        "limit_us", "busiest_us", "serial_us", "machine_us", "serving_cpu_us", "throughput"
    )
    for protocol in run.select(PROTOCOLS).values():
        clusters = [protocol.cluster(*variant) for variant in variants]
        if not run.has(clusters[0].generator(Load())):
            continue
        with run.all_started(clusters, KEYS, run_in=True):
            for kind in ("get", "put"):
                for cluster in run.turns(clusters):
                    node = cluster.follower() if protocol.is_at_follower else cluster.leader()
                    figures = limits(cluster, node, Load(kind, minimal=True), run.options.seconds)
                    table.add(f"{protocol.label}, {kind}", cluster.name, figures)
    if run.wants("tls"):
        over_tls(run, new)
