"""redis-py at one node: python3 client.py URL WRITES"""

import sys
import time

import redis

url, writes = sys.argv[1], int(sys.argv[2])
client = redis.from_url(url, decode_responses=True)
client.flushdb()
login = redis.connection.parse_url(url)
address, database = (login.pop("host"), login.pop("port")), login.pop("db")

# In Sentinel mode, the client goes to the leader itself.
assert client.incr("modes") == 1
sentinel = redis.sentinel.Sentinel([address], sentinel_kwargs=login, db=database, **login)
assert sentinel.master_for("mymaster").incr("modes") == 2
assert sentinel.slave_for("mymaster").get("modes") == b"2"

assert client.set("colour", "green", ex=100) and client.get("colour") == "green"
assert 0 < client.ttl("colour") <= 100
assert client.mget(["colour", "missing"]) == ["green", None]
assert sorted(client.scan_iter("col*")) == ["colour"]

with client.pubsub(ignore_subscribe_messages=True) as listener:
    listener.subscribe(f"__keyspace@{database}__:colour")
    assert listener.get_message(timeout=10) is None
    client.set("colour", "blue")
    assert listener.get_message(timeout=10)["data"] == "set"

# A client that keeps copies is told when they are out of date.
keeps = redis.from_url(url, protocol=3, decode_responses=True,
                       cache_config=redis.cache.CacheConfig())
assert keeps.get("colour") == "blue" and keeps.get_cache().size == 1
client.set("colour", "grey")
deadline = time.monotonic() + 10
while keeps.get("colour") != "grey":
    assert time.monotonic() < deadline, "the copy is out of date"

# It sees its own writes at once.
for number in range(200):
    assert int(keeps.get("own") or 0) == number
    if number % 2:
        keeps.set("own", number + 1)
    else:
        keeps.eval("return redis.call('INCR', KEYS[1])", 1, "own")

with client.pipeline(transaction=False) as pipe:
    for number in range(1000):
        pipe.set(f"key{number}", number)
    assert all(pipe.execute())

# A transaction that begins again if somebody else changes the key.
meddled = []
def add(pipe):
    present = int(pipe.get("sum") or 0)
    if not meddled:
        meddled.append(client.incr("sum"))
    pipe.multi()
    pipe.set("sum", present + 10)
client.transaction(add, "sum")
assert client.get("sum") == "11", client.get("sum")

# Nobody else gets a lock before it is released.
lock = client.lock("lock", timeout=100)
other = redis.from_url(url).lock("lock", timeout=100)
with lock:
    assert not other.acquire(blocking=False)
    assert lock.extend(100) and 150 < client.ttl("lock") <= 200
    assert lock.reacquire() and 50 < client.ttl("lock") <= 100
assert other.acquire(blocking=False)
other.release()
assert client.get("lock") is None

# Some lock libraries try database 0 first, whichever the connection uses.
assert client.eval("redis.pcall('SELECT', 0) return redis.call('INCR', KEYS[1])", 1, "lock") == 1

print("counting", flush=True)
for number in range(1, writes + 1):
    assert client.incr("count") == number, number
print("done", flush=True)
