"""What limits a deployment: the cost at one node, overload, and moving data in and out."""

import os
import random
import subprocess
import tempfile
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from testbed.processes import RunError, finish, spawn

from .. import resp
from ..host import say
from ..load import COSTED, KEYS, RESP, Load
from ..report import TOTALS, Figures
from ..run import Run
from ..systems.base import System
from ..systems.etcd import Etcd
from ..systems.raftkv import Raftkv
from ..systems.redis import RaftkvResp
from .speed import against_redis
from .state import restarts_against_redis

FOLLOWED_RATES = (5_000, 50_000)
SWITCH = ("throughput", "ready_ms", "downtime_ms")
# Value size, clients in each closed loop, and clients in the open loop.
SIZES = {
    "128B": (128, (64, 256), 1024),
    "64KiB": (64 << 10, (16, 64), 512),
    "1MiB": (1 << 20, (4, 16), 128),
    "4MiB": (4 << 20, (2, 8), 64),
    "8MiB": (8 << 20, (2, 8), 32),
}
OVERLOAD_KEYS = 8


def cost(run: Run) -> None:
    """One node's cost under Redis clients, against one Redis with `appendfsync always`.

    CPU time is that of the leader's process with its snapshots, and of Redis without the child that
    rewrites its log. Other suites publish the same loads, so this one only prints its figures.
    """
    if run.wants("cpu"):
        against_redis(run, COSTED)
    if run.wants("get") and run.has("redis-benchmark"):
        table = run.table("throughput", "p50_us", "p99_us", "cpu_us")
        with ExitStack() as stack:
            systems = [RaftkvResp(size=1, name="raftkv, one node"), *run.redis()]
            for system in systems:
                stack.enter_context(run.started(system, KEYS))
            run.measure(table, RESP["GET64p16"].redis_label, RESP["GET64p16"], *systems)
    if run.wants("restart"):
        restarts_against_redis(run)


def overload(run: Run) -> None:
    """Completed writes per second when twice the peak rate is offered in an open loop, and at the
    peak, which is the better of two closed loops.

    Each size, system and round gets new servers. Each client has one write in flight, and *not
    begun* counts the writes that still wait for a client at the end. Only acknowledged writes count
    towards the rate, so large values need long loads. *Elections* is the growth of the highest
    term.

    `kvcli bench` retries a write for 10 s. The Redis load comes from a Python client, which can
    limit the peak of small values. It never retries: an error, a lost connection or no reply within
    10 s of the load's end is a failure.
    """
    rates = ("throughput", "offered", "clients", "not_begun", "generator_us")
    columns = (*rates, "failures", "elections", "crashes")
    native, seconds = Raftkv(), run.options.seconds
    native_table = run.table(*columns, caption="Native clients.", subject="load")
    redis_table = run.table(*columns, caption="Redis clients.", subject="load")
    for row, (size, closed_clients, open_clients) in run.select(SIZES).items():
        loads = [Load(clients=n, keys=OVERLOAD_KEYS, value_bytes=size) for n in closed_clients]
        for system in run.turns([native, RaftkvResp(), *run.redis()]):
            say(f"  {row}")
            table = native_table if system is native else redis_table
            case = f"{system.name}, {size:,}-byte values"
            with run.started(system):
                warm_up = attempt(system, loads[0], 1)
                closed = [attempt(system, load, seconds) for load in loads]
                peak = max(closed, key=lambda figures: figures["throughput"])
                peak |= {n: sum(f.get(n, 0) for f in (warm_up, *closed)) for n in TOTALS}
                if rate := 2 * peak["throughput"]:
                    load = replace(loads[0], clients=open_clients, rate=rate)
                    figures = attempt(system, load, seconds) | {"offered": rate}
                    table.add(case, "overload", figures)
                table.add(case, "peak", peak)


def attempt(system: System, load: Load, seconds: float) -> Figures:
    """Offers `load`. A collapse is a result, and must not discard the other cases' figures."""
    figures: Figures = {"throughput": 0, "clients": load.clients}
    if system.exited():
        return figures
    term = system.term()
    try:
        figures |= system.offer(load, seconds)
    except (RunError, OSError) as error:
        say(f"  the clients could not start: {error}")
        figures["failures"] = load.clients
    return figures | {"elections": max(0, system.term() - term), "crashes": len(system.exited())}


def migration(run: Run) -> None:
    """Keys per second that `kvcli import` writes to three empty nodes and `kvcli export` reads,
    with 128-byte values in random key order. Pipelined SETs of the same keys show the cluster's own
    rate. With `--follow`, the source is offered writes at a fixed rate once the import is ready to
    switch. On the shared CPUs it may complete fewer. The downtime runs from the last write until
    the import has exited with 0, when the application may start. Redis's keys have TTLs.
    """
    if run.wants("import"):
        import_and_export(run)
    if run.wants("redis"):
        import_from_redis(run)
    if run.wants("switch"):
        switch_from_redis(run)
    if run.wants("etcd"):
        import_from_etcd(run)


def import_and_export(run: Run) -> None:
    keys, table = run.options.keys, run.table("keys_per_second")
    with tempfile.TemporaryDirectory() as folder:
        source, copy = Path(folder, "keys.jsonl"), Path(folder, "copy.jsonl")
        with source.open("w") as out:
            for key in random.sample(range(keys), keys):
                out.write(f'{{"key":"key:{key:012}","value":"{os.urandom(64).hex()}"}}\n')
        for system in run.turns([Raftkv()]):
            with run.started(system):
                imported, exported = timed(system, "import", source), timed(system, "export", copy)
                copy.unlink()
            table.add(f"import of {keys:,} keys", "", {"keys_per_second": keys / imported})
            table.add(f"export of {keys:,} keys", "", {"keys_per_second": keys / exported})


def import_from_redis(run: Run) -> None:
    keys, rates = run.options.keys, run.table("keys_per_second")
    for source in run.turns(run.redis("--appendonly", "no", "--repl-diskless-sync-delay", 0)):
        with run.started(source, keys):
            resp.pipeline(source.port(1), [b"SAVE\r\n"])
            with run.started(Raftkv()) as target:
                rate = keys / timed(target, "import", source.data / "dump.rdb")
            rates.add(f"import of {keys:,} keys from RDB", "", {"keys_per_second": rate})
            with run.started(RaftkvResp()) as target:
                began = time.monotonic()
                target.fill(keys)
                rate = keys / (time.monotonic() - began)
            rates.add("the same as pipelined SETs", "", {"keys_per_second": rate})


def switch_from_redis(run: Run) -> None:
    keys, delays = run.options.keys, run.table(*SWITCH)
    for source in run.turns(run.redis("--appendonly", "no", "--repl-diskless-sync-delay", 0)):
        with run.started(source, keys):
            for start in range(0, keys, resp.BATCH):
                batch = range(start, min(keys, start + resp.BATCH))
                commands = [b"EXPIRE key:%012d 86400\r\n" % key for key in batch]
                if {reply.strip() for reply in resp.exchange(source.port(1), commands)} != {b":1"}:
                    raise RunError("a key did not get its TTL")
            for offered in FOLLOWED_RATES:
                with run.started(Raftkv()) as target:
                    figures = follow(source, target, Load(rate=offered), run.options.seconds)
                delays.add(f"following Redis with {keys:,} keys, {offered:,} SETs/s", "", figures)


def import_from_etcd(run: Run) -> None:
    keys, delays = run.options.keys, run.table(*SWITCH)
    load = Load(clients=64, rate=FOLLOWED_RATES[0])
    for source in run.turns(run.etcd()):
        source.size = 1
        with run.started(source, keys), run.started(Raftkv()) as target:
            figures = follow(source, target, load, run.options.seconds)
        delays.add(f"following etcd with {keys:,} keys, {load.rate:,} puts/s", "", figures)


def follow(source: System, target: Raftkv, load: Load, seconds: float) -> Figures:
    scheme = "etcd" if isinstance(source, Etcd) else "redis"
    command = target.kvcli("import", f"{scheme}://{source.address(1)}", "--follow")
    began = time.monotonic()
    with spawn(command, errors=subprocess.PIPE) as cli:
        if not any("ready to switch" in line for line in cli.stderr or ()):
            raise RunError("the import has ended before it was ready")
        ready_ms = (time.monotonic() - began) * 1000
        figures = source.offer(load, seconds)
        last_write = time.monotonic()
        cli.terminate()
        finish(cli)
    return figures | {"ready_ms": ready_ms, "downtime_ms": (time.monotonic() - last_write) * 1000}


def timed(system: Raftkv, *args: object) -> float:
    began = time.monotonic()
    subprocess.run([str(word) for word in system.kvcli(*args)], check=True, capture_output=True)
    return time.monotonic() - began
