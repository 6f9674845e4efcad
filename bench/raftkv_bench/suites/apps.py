"""Job queues against a replicated Redis, on loopback and with a delay between the nodes."""

import json
import random
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median, quantiles
from subprocess import TimeoutExpired
from typing import NamedTuple

from testbed.processes import HOST, Command, RunError, call, finish, spawn
from testbed.resp import Connection

from .. import builds, host, resp
from ..load import VALUE_BYTES
from ..report import Figures, parse_figures, parse_redis_csv
from ..run import Run
from ..systems.base import System
from ..systems.redis import RaftkvResp, ReplicatedRedis
from ..usage import per_operation

APPS = host.ROOT / "bench/apps"
KEYS = 100_000
CLIENTS = 64
# Without WAIT, WAITAOF can last until the replica's next periodic report.
AWAIT_REPLICA = resp.command("WAIT", 1, 0) + resp.command("WAITAOF", 1, 1, 0)
LABELS = {
    "set": "SET from redis-benchmark",
    "durable": "SET, synced by a majority",
    "bullmq": "BullMQ job",
    "sidekiq": "Sidekiq job",
    "wake": "push to a worker",
}
PROGRAMS = {"set": "redis-benchmark", "bullmq": "npm", "sidekiq": "sidekiq"}
ROWS = (*LABELS, *(f"{load}-delayed" for load in LABELS))


class Target(NamedTuple):
    system: System
    # Whether clients follow their writes with WAITAOF.
    waits: bool = False

    @property
    def name(self) -> str:
        return self.system.name + ", WAITAOF" * self.waits


def apps(run: Run) -> None:
    """Three raftkv nodes against a Redis primary with two replicas, all with `appendfsync always`.
    Redis waits for no replica, unless clients send `WAIT` and `WAITAOF`. Clients connect to the
    leader without a delay. Between nodes, a relay adds the stated delay in each direction.

    32 producers add 600 times `--seconds` jobs of 300 bytes, which are then processed 32 at a time.
    A job counts as one request. See the [method](../docs/internals/benchmarking.md#applications).
    """
    contest = Contest(run)
    for suffix, delay_us in (("", 0), ("-delayed", run.options.delay_us)):
        loads = [load for load in LABELS if run.wants(load + suffix)]
        loads = [load for load in loads if load not in PROGRAMS or run.has(PROGRAMS[load])]
        if loads and (not delay_us or run.has("cc")):
            contest.on_network(loads, delay_us)


class Contest:
    def __init__(self, run: Run) -> None:
        self.run = run
        self.rates = run.table("throughput", "added", "processed", "elections")
        self.costs = run.table(
            *("leader_cpu_us", "cpu_us", "syncs", "written_bytes", "device_bytes", "relay_us"),
            caption="Cost per job or SET, in the same runs. Bytes are those of all three nodes.",
        )
        self.wakes = run.table(
            *("p50_us", "p99_us", "push_us", "pushes", "syncs"),
            caption="From sending `LPUSH` until a worker in `BRPOP` at the same node has the job.",
        )
        self.trips = run.table("p50_us", caption="Round trip through the idle relay.", ratios=False)

    def on_network(self, loads: Sequence[str], delay_us: int) -> None:
        run = self.run
        network = f"{delay_us / 1000:g} ms each way" if delay_us else "loopback"
        systems = [*run.builds(RaftkvResp), *(ReplicatedRedis() for _ in run.redis())]
        keys = min(KEYS, run.options.keys)
        with ExitStack() as stack:
            for system in systems:
                system.delay_us = delay_us
                stack.enter_context(run.started(system, keys, run_in=run.has("redis-benchmark")))
                if delay_us:
                    self.trips.add(network, system.name, {"p50_us": system.round_trip_us()})
            for load in loads:
                row = f"{LABELS[load]}, {network}"
                host.say(f"  {row}")
                if load == "wake":
                    self.wake_workers(systems, network)
                    continue
                for target in run.turns(self.targets(systems, load)):
                    figures = RATES[load](run, target)
                    self.rates.add(row, target.name, figures)
                    self.costs.add(row, target.name, figures)

    def targets(self, systems: Sequence[System], load: str) -> list[Target]:
        targets = []
        for system in systems:
            if not isinstance(system, ReplicatedRedis) or load != "durable":
                targets.append(Target(system))
            # redis-benchmark cannot alternate two commands.
            if isinstance(system, ReplicatedRedis) and load != "set":
                if system.has_waitaof():
                    targets.append(Target(system, waits=True))
                else:
                    self.run.missing.add("Redis 7.2 or later for WAITAOF")
        return targets

    def wake_workers(self, systems: Sequence[System], network: str) -> None:
        for system in self.run.turns(systems):
            nodes = {"the leader": system.leader()}
            if isinstance(system, RaftkvResp):
                nodes["a follower"] = system.follower()
            for place, node in nodes.items():
                self.wakes.add(f"at {place}, {network}", system.name, wake(self.run, system, node))


def plain_sets(run: Run, target: Target) -> Figures:
    count = 6000 * run.options.seconds
    server = ["-h", HOST, "-p", target.system.leader_port()]
    load = ["-t", "set", "-n", count, "-r", KEYS, "-d", VALUE_BYTES, "-c", CLIENTS]
    with per_operation(run, target.system, count) as figures:
        figures |= parse_redis_csv(call(builds.tool("redis-benchmark"), "--csv", *server, *load))
    return figures


def durable_sets(run: Run, target: Target) -> Figures:
    count = 6000 * run.options.seconds
    barrier = AWAIT_REPLICA * target.waits
    sets = [resp.random_set(random.randrange(KEYS), VALUE_BYTES) + barrier for _ in range(count)]
    loop = resp.ClosedLoop(CLIENTS, depth=1, lines=5 if target.waits else 1)
    with (
        loop.connected(target.system.leader_port()) as send,
        per_operation(run, target.system, count) as figures,
    ):
        figures["throughput"] = count * 1000 / host.elapsed_ms(partial(send, sets))
    return figures


def bullmq_modules() -> Path:
    return builds.node_modules("bullmq", "ioredis")


def bullmq_program() -> Command:
    """The command that takes a port and a number of jobs."""
    return ["env", f"NODE_PATH={bullmq_modules()}", "node", APPS / "bullmq_jobs.js"]


def bullmq(run: Run, target: Target) -> Figures:
    package = json.loads((bullmq_modules() / "bullmq/package.json").read_text("utf-8"))
    run.versions.add(f"BullMQ {package['version']}")
    return jobs(run, target, bullmq_program())


def sidekiq(run: Run, target: Target) -> Figures:
    run.versions.add("Sidekiq " + call("ruby", "-rsidekiq/version", "-e", "puts Sidekiq::VERSION"))
    return jobs(run, target, ["ruby", APPS / "sidekiq_jobs.rb"])


def jobs(run: Run, target: Target, program: Command) -> Figures:
    count = 600 * run.options.seconds
    command = [*program, target.system.leader_port(), count, *["waitaof"] * target.waits]
    with per_operation(run, target.system, count) as figures, spawn(command) as child:
        try:
            phases = parse_figures(finish(child, 60 + count / 10).splitlines()[-1])
        except TimeoutExpired:
            raise RunError(f"{target.name} did not complete {count:,} jobs in time") from None
    return figures | {
        "throughput": count / sum(phases.values()),
        "added": count / phases["add_seconds"],
        "processed": count / phases["work_seconds"],
    }


RATES = {"set": plain_sets, "durable": durable_sets, "bullmq": bullmq, "sidekiq": sidekiq}


def wake(run: Run, system: System, node: int) -> Figures:
    count = 20 * run.options.seconds
    # The worker must be waiting, also where its first attempt needs the leader.
    pause_seconds = 0.005 + 4 * system.delay_us / 1e6
    with (
        closing(Connection(system.port(node))) as producer,
        closing(Connection(system.port(node))) as worker,
    ):

        def push_us() -> float:
            time.sleep(pause_seconds)
            return 1000 * host.elapsed_ms(partial(resp.checked, producer, [b"LPUSH idle job\r\n"]))

        push = median(push_us() for _ in range(count))
        with per_operation(run, system, count) as figures:
            times = [resp.hand_over_us(producer, worker, pause_seconds) for _ in range(count)]
    return figures | {
        "p50_us": median(times),
        "p99_us": quantiles(times, n=100, method="inclusive")[-1],
        "push_us": push,
        "pushes": median(times) / push,
    }
