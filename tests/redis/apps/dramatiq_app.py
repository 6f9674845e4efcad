"""Dramatiq: results, delays, retries and dead letters."""

import dramatiq
from common import PATIENCE, connect, url, wait_until
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

broker = RedisBroker(url=url(0))
backend = RedisBackend(client=connect(1))
broker.add_middleware(Results(backend=backend))
dramatiq.set_broker(broker)
client = connect(2)


@dramatiq.actor(store_results=True)
def add(left, right):
    return left + right


@dramatiq.actor(store_results=True, min_backoff=10, max_backoff=50)
def flaky():
    attempt = client.incr("dramatiq-attempts")
    if attempt < 3:
        raise RuntimeError("expected")
    return attempt


@dramatiq.actor(max_retries=0)
def fail():
    raise RuntimeError("expected")


def result_of(message):
    return message.get_result(block=True, timeout=PATIENCE * 1000)


worker = dramatiq.Worker(broker, worker_threads=2, worker_timeout=100)
worker.start()
later = add.send_with_options(args=(20, 22), delay=200)
messages = [add.send(number, 1) for number in range(10)]
assert [result_of(message) for message in messages] == list(range(1, 11))
assert result_of(later) == 42
assert result_of(flaky.send()) == 3
fail.send()
wait_until(lambda: client.zcard("dramatiq:default.XQ") == 1)
wait_until(lambda: client.hlen("dramatiq:default.msgs") == 0)
worker.stop()
