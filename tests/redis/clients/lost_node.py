"""redis-py, whose own node is lost again and again: python3 lost_node.py MODE PORT LOSSES SCRIPT

MODE: plain, cluster, sentinel or numbered. PORT: of the first of three nodes. SCRIPT:
scripts/cluster.sh with its options, which kills nodes and starts them again.
"""

import subprocess
import sys
import time

import redis
from redis.backoff import ExponentialBackoff, NoBackoff
from redis.retry import Retry

mode, first, losses, script = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4]
nodes = [("127.0.0.1", first + place) for place in range(3)]


class Idempotent:
    """Sets one key after the other. That may be done twice, so the library repeats it."""

    def __init__(self):
        # For long enough that a node is back.
        retry = Retry(ExponentialBackoff(cap=0.2, base=0.01), 100)
        if mode == "plain":
            self.client = redis.Redis(*nodes[0], retry=retry)
            self.port = lambda: first
        elif mode == "cluster":
            startup = [redis.cluster.ClusterNode(*node) for node in nodes]
            self.client = redis.cluster.RedisCluster(startup_nodes=startup, retry=retry)
            self.port = lambda: self.client.get_primaries()[0].port
        else:
            sentinel = redis.sentinel.Sentinel(nodes)
            self.client = sentinel.master_for("mymaster", retry=retry)
            self.port = lambda: sentinel.discover_master("mymaster")[1]

    def write(self, number):
        assert self.client.set(f"key{number}", number)

    def check(self, client, writes):
        # In parts: a fast machine writes more keys than one command may have.
        for start in range(1, writes + 1, 1000):
            keys = range(start, min(start + 1000, writes + 1))
            assert client.mget(f"key{key}" for key in keys) == [b"%d" % key for key in keys]


class Numbered:
    """Counts. A number that gets no answer is sent again to the next node, and counts once."""

    def __init__(self):
        self.place = 0
        self.connect()
        self.session = self.client.execute_command("ONCE", "OPEN")

    def connect(self):
        # Without the library's own repeats, which are sent to the same node.
        self.client = redis.Redis(*nodes[self.place], retry=Retry(NoBackoff(), 0))

    def port(self):
        return nodes[self.place][1]

    def write(self, number):
        deadline = time.monotonic() + 60
        while True:
            try:
                command = ["ONCE", self.session, number, "INCR", "count"]
                assert self.client.execute_command(*command) == number
                return
            except redis.RedisError:
                # Whatever has become of it, it may be sent again under its number.
                if time.monotonic() > deadline:
                    raise
                self.place = (self.place + 1) % len(nodes)
                self.connect()

    def check(self, client, writes):
        assert int(client.get("count")) == writes


redis.Redis(*nodes[0]).flushall()
client = Numbered() if mode == "numbered" else Idempotent()
writes = 0
for _ in range(losses):
    node = client.port() - first + 1
    lose = subprocess.Popen(f"{script} kill {node} && {script} restart {node}", shell=True)
    while lose.poll() is None:
        writes += 1
        client.write(writes)
    assert lose.returncode == 0
for node in nodes:
    client.check(redis.Redis(*node), writes)
print(f"{mode}: {writes} writes while {losses} nodes were lost")
