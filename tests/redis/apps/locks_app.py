"""python-redis-lock and redis-py's Lock: mutual exclusion across nodes, and extension."""

from concurrent.futures import ThreadPoolExecutor

import redis_lock
from common import connect


def count_under(make_lock, counter):
    """GET and SET lose updates unless the lock excludes the other threads."""

    def count(client):
        for _ in range(10):
            with make_lock(client):
                client.set(counter, int(client.get(counter) or 0) + 1)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(count, map(connect, range(3))))
    assert connect(0).get(counter) == b"30"


first, second = connect(0), connect(1)

count_under(lambda client: redis_lock.Lock(client, "listed", expire=60), "listed-count")
lock = redis_lock.Lock(first, "listed", expire=60)
assert lock.acquire(blocking=False)
assert not redis_lock.Lock(second, "listed").acquire(timeout=1)
lock.extend(600)
assert second.ttl("lock:listed") > 60
redis_lock.reset_all(second)
assert not lock.locked()

count_under(lambda client: client.lock("polled", timeout=60, sleep=0.01), "polled-count")
with first.lock("polled", timeout=60) as lock:
    assert not second.lock("polled").acquire(blocking=False)
    assert lock.extend(600) and second.ttl("polled") > 600
    assert lock.reacquire() and second.ttl("polled") <= 60
assert not second.exists("polled")
