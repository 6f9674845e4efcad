"""huey: priorities, results, pipelines, retries and scheduled tasks."""

from common import PATIENCE, connect, url, wait_until, worker
from huey import PriorityRedisHuey, RedisHuey

huey = RedisHuey("huey", url=url(0))


@huey.task()
def add(left, right):
    return left + right


@huey.task(retries=2)
def flaky():
    attempt = connect(2).incr("huey-attempts")
    if attempt < 3:
        raise RuntimeError("expected")
    connect(2).rpush("huey-done", attempt)


def main():
    ranked = PriorityRedisHuey("ranked", url=url(1))
    echo = ranked.task()(lambda value: value)
    for priority in (1, 3, 2):
        echo(priority, priority=priority)
    assert [ranked.execute(ranked.dequeue()) for _ in range(3)] == [3, 2, 1]

    with worker("-m", "huey.bin.huey_consumer", "huey_app.huey", "--workers", "2"):
        later = add.schedule((20, 22), delay=0.5)
        results = [add(number, 1) for number in range(10)]
        assert [result.get(True, PATIENCE) for result in results] == list(range(1, 11))
        pipeline = huey.enqueue(add.s(1, 2).then(add, 3))
        assert pipeline.get(True, PATIENCE) == [3, 6]
        flaky()
        assert wait_until(lambda: connect(1).lpop("huey-done")) == b"3"
        assert later.get(True, PATIENCE) == 42
        assert huey.pending_count() == huey.scheduled_count() == 0


if __name__ == "__main__":
    # Tasks are named after their module, which must be the same as in the consumer.
    import huey_app

    huey_app.main()
