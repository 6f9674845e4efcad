"""What limits a node that has enough cores: its busiest thread, or a lock that threads share."""

import re
import select
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from testbed.processes import HOST, RunError, call

from .. import builds, resp
from ..load import KEYS, PATIENCE_SECONDS, Load
from ..report import Figures
from ..run import Run
from ..systems.etcd import RaftkvGrpc
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp

LOOPS = 4
TLS_CONNECTIONS, TLS_PIPELINES_EACH, TLS_DEPTH = 120, 200, 32
VALUE = "v" * 16
# One TLS 1.3 record has a header of 5 bytes, a type and a tag of 16.
REPLY_BYTES = TLS_DEPTH * len(f"${len(VALUE)}\r\n{VALUE}\r\n") + 22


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


def encrypted_requests(connection: socket.socket, trust: ssl.SSLContext) -> list[bytes]:
    """Shakes hands, writes the key, and returns the TLS records of the GETs that may follow."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = trust.wrap_bio(incoming, outgoing, server_hostname=HOST)

    def complete(step: Callable[[], object]) -> object:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                connection.sendall(outgoing.read())
                incoming.write(connection.recv(1 << 16))

    def record(request: bytes) -> bytes:
        session.write(request)
        return outgoing.read()

    complete(session.do_handshake)
    session.write(resp.command("SET", "key", VALUE))
    if complete(session.read) != resp.OK:
        raise RunError("the node refused a SET over TLS")
    pipeline = resp.command("GET", "key") * TLS_DEPTH
    return [record(pipeline) for _ in range(TLS_PIPELINES_EACH)][::-1]


def encrypted_gets(port: int, trust: ssl.SSLContext) -> Figures:
    """Encrypts all requests first, and has the kernel discard the replies, to need little CPU."""
    with ExitStack() as stack, select.epoll() as ready:
        clients = {}
        for _ in range(TLS_CONNECTIONS):
            connection = stack.enter_context(socket.create_connection((HOST, port)))
            clients[connection.fileno()] = (connection, encrypted_requests(connection, trust))
            # The socket is ready only when it has all replies to a pipeline.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, REPLY_BYTES)
            ready.register(connection, select.EPOLLIN)

        scratch, received, began = bytearray(1 << 16), 0, time.monotonic()
        for connection, requests in clients.values():
            connection.send(requests.pop())
        while events := ready.poll(PATIENCE_SECONDS):
            for descriptor, _ in events:
                connection, requests = clients[descriptor]
                received += connection.recv_into(scratch, 0, socket.MSG_TRUNC)
                if not requests:
                    elapsed = time.monotonic() - began
                    return {"throughput": received / REPLY_BYTES * TLS_DEPTH / elapsed}
                connection.send(requests.pop())
    raise RunError("the node stopped answering over TLS")


def over_tls(run: Run, binaries: Path | None) -> None:
    certs = run.data / "certs"
    call((binaries or builds.current()) / "kvcli", "tls", "init", certs, "--hosts", HOST)
    trust = [f"--tls-ca={certs}/ca.pem"]
    identity = [f"--tls-cert={certs}/{HOST}.pem", f"--tls-key={certs}/{HOST}-key.pem"]
    node_of = partial(Raftkv, *trust, *identity, size=1, binaries=binaries, client_flags=trust)
    nodes = [node_of(*flags(2), name="two loops"), node_of(*flags(1), name="one loop")]
    context = ssl.create_default_context(cafile=certs / "ca.pem")
    shape = f"{TLS_CONNECTIONS} connections, pipelines of {TLS_DEPTH}, {len(VALUE)}-byte values"
    table = run.table("throughput", caption=f"A sole node over TLS: {shape}.")
    with run.all_started(nodes):
        for node in run.turns(nodes):
            table.add("GET", node.name, encrypted_gets(node.port(1), context))


def threads(run: Run) -> None:
    """Time per request at the node that serves 64 connections, with four event loops and with one.
    The limit is the largest of three: the CPU time of the busiest thread, the CPU time under the
    lock at which the loops take turns, and the time under the state machine's lock. The last is
    elapsed time, which is too high while threads outnumber cores. The replica's lock is taken
    within those two, except for a moment at each sync and tick.
    """
    names = run.options.old, run.options.new
    old, new = (builds.version(name) if name else None for name in names)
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
