"""The largest calls that docs/reference/limits.md promises succeed, and cause no election.

Each is sent to a follower, while another client writes a small key at the leader. That write may
be refused with -TRYAGAIN, and its wait includes the retries.

RAFTKV_SCALE is the percentage of the full sizes.
"""

import contextlib
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from common import PORTS, connect

import redis

SCALE = int(os.environ["RAFTKV_SCALE"])
KEYS = 1_000_000 * SCALE // 100
JOBS = 500_000 * SCALE // 100
REPLY_MIB = 512 * SCALE // 100
KEPT_JOBS = 1000


def leader_and_term() -> tuple[int, int]:
    """Returns the leader's index in PORTS, and its term."""
    addresses = ",".join(f"127.0.0.1:{port}" for port in PORTS)
    kvcli = Path(os.environ["RAFTKV_BIN_DIR"], "kvcli")
    status = subprocess.check_output([kvcli, "--cluster", addresses, "-o", "raw", "status"])
    for line in status.decode().splitlines():
        fields = dict(word.split("=", 1) for word in line.split() if "=" in word)
        if fields.get("role") == "leader":
            return int(fields["id"]) - 1, int(fields["term"])
    raise AssertionError(f"there is no leader: {status!r}")


LEADER, TERM = leader_and_term()
FOLLOWER = (LEADER + 1) % len(PORTS)


def longest_write(stop: threading.Event) -> float:
    client, longest = connect(LEADER), 0.0
    while True:
        started = time.monotonic()
        while True:
            with contextlib.suppress(redis.exceptions.TryAgainError):
                client.set("small", 1)
                break
            assert time.monotonic() < started + 60, "a small write was refused for a minute"
        longest = max(longest, time.monotonic() - started)
        if stop.wait(0.02):
            return longest


@contextlib.contextmanager
def measured(name: str) -> Iterator[None]:
    stop, started = threading.Event(), time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        wait = pool.submit(longest_write, stop)
        try:
            yield
        finally:
            stop.set()
        seconds = time.monotonic() - started
    print(f"{name:<36} {seconds:5.1f} s, longest small write {wait.result():5.2f} s", flush=True)
    assert leader_and_term() == (LEADER, TERM), "there was an election"


def many_keys(client: redis.Redis) -> None:
    values = {f"cache:1:key:{n}": b"%d" % n for n in range(KEYS)}
    with measured(f"MSET of {KEYS:,} keys"):
        assert client.mset(values)
    with measured(f"MGET of {KEYS:,} keys"):
        assert client.mget(list(values)) == list(values.values())
    with measured(f"EXISTS of {KEYS:,} keys"):
        assert client.exists(*values) == KEYS
    with measured(f"DEL of {KEYS:,} keys"):
        assert client.delete(*values) == KEYS


def many_commands(client: redis.Redis) -> None:
    for command, arguments, reply in (
        ("SET", ("v", "EX", 3600), True),
        ("GET", (), b"v"),
        ("DEL", (), 1),
    ):
        transaction = client.pipeline(transaction=True)
        for n in range(KEYS):
            transaction.execute_command(command, f"cache:1:key:{n}", *arguments)
        with measured(f"MULTI of {KEYS:,} {command}"):
            assert transaction.execute() == [reply] * KEYS


def large_replies(client: redis.Redis) -> None:
    elements = [os.urandom(64 << 10) for _ in range(16)]
    for _ in range(REPLY_MIB):
        client.rpush("list", *elements)
    with measured(f"LRANGE of {REPLY_MIB} MiB"):
        assert client.lrange("list", 0, -1) == elements * REPLY_MIB
    client.delete("list")

    value, fields = os.urandom(1024), [b"%d" % n for n in range(REPLY_MIB * 1024)]
    for start in range(0, len(fields), 1024):
        client.hset("hash", mapping=dict.fromkeys(fields[start : start + 1024], value))
    with measured(f"HGETALL of {REPLY_MIB} MiB"):
        assert client.hgetall("hash") == dict.fromkeys(fields, value)
    with measured(f"DEL of a hash of {REPLY_MIB} MiB"):
        assert client.delete("hash") == 1


def cleanup(client: redis.Redis) -> None:
    """Writes finished jobs as BullMQ stores them: running them would take much longer."""
    job = {"name": "old", "data": '{"a":1}', "opts": '{"attempts":0}', "returnvalue": "null"}
    job |= dict.fromkeys(("timestamp", "processedOn", "finishedOn"), "1700000000000")
    job |= {"delay": "0", "priority": "0", "ats": "1", "atm": "1"}
    for start in range(0, JOBS, 5000):
        pipeline, ids = client.pipeline(transaction=False), range(start, start + 5000)
        for n in ids:
            pipeline.hset(f"bull:sizes:old{n}", mapping=job)
        pipeline.zadd("bull:sizes:completed", {f"old{n}": n for n in ids}).execute()
    command = ["node", "sizes_bullmq.js", str(FOLLOWER), str(KEPT_JOBS)]
    with measured(f"BullMQ's cleanup of {JOBS:,} jobs"):
        subprocess.run(command, cwd=Path(__file__).parent, check=True)
    assert client.zcard("bull:sizes:completed") == KEPT_JOBS
    # The new job is one of those kept.
    assert len(client.keys("bull:sizes:old*")) == KEPT_JOBS - 1


if __name__ == "__main__":
    for check in (many_keys, many_commands, large_replies, cleanup):
        check(connect(FOLLOWER))
