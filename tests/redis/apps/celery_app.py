"""Celery: results, chains, chords, retries and remote control."""

import os

from celery import Celery, chain, chord
from celery.signals import worker_ready
from common import PATIENCE, connect, url, wait_until, worker

NODE = int(os.environ.get("CELERY_NODE", "0"))
app = Celery("celery_app", broker=url(NODE), backend=url(NODE))


@app.task(name="add")
def add(left, right):
    return left + right


@app.task(name="total")
def total(numbers):
    return sum(numbers)


@app.task(name="flaky", bind=True, acks_late=True)
def flaky(task):
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return task.request.retries


@app.task(name="fail", throws=(ValueError,))
def fail():
    raise ValueError("expected")


@worker_ready.connect
def announce(**_):
    connect(1).set("celery-ready", 1)


def main():
    os.environ["CELERY_NODE"] = "1"
    with worker("-m", "celery", "-A", "celery_app", "worker", "-c", "2", "--without-mingle"):
        results = [add.delay(number, 1) for number in range(20)]
        broker = connect(2)
        # A separate wait tells a worker that has not started from a result that is lost.
        wait_until(lambda: broker.exists("celery-ready"))
        assert [result.get(PATIENCE) for result in results] == list(range(1, 21))
        assert chain(add.s(1, 2), add.s(3), add.s(4))().get(PATIENCE) == 10
        assert chord(add.s(number, number) for number in range(10))(total.s()).get(PATIENCE) == 90
        assert flaky.delay().get(PATIENCE) == 2
        assert isinstance(fail.delay().get(PATIENCE, propagate=False), ValueError)
        # Remote control is a broadcast over pub/sub.
        [reply] = app.control.ping(timeout=PATIENCE, limit=1)
        assert list(reply.values()) == [{"ok": "pong"}]
        wait_until(lambda: broker.exists("celery", "unacked", "unacked_index") == 0)


if __name__ == "__main__":
    main()
