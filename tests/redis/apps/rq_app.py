"""RQ: results, dependencies, retries, failures and scheduled jobs."""

from datetime import timedelta

from common import connect, url, wait_until, worker
from rq import Queue, Retry, Worker
from rq.command import send_shutdown_command
from rq.results import Result


def flaky():
    attempt = connect(2).incr("rq-attempts")
    if attempt < 3:
        raise RuntimeError("expected")
    return attempt


def result_of(job):
    wait_until(lambda: job.get_status() == "finished")
    return job.return_value()


def main():
    client = connect(0)
    queue = Queue("work", connection=client)
    first = queue.enqueue("operator.add", 1, 2)
    second = queue.enqueue("operator.add", 3, 4, depends_on=first)
    later = queue.enqueue_in(timedelta(milliseconds=1), "operator.neg", 5)
    assert queue.job_ids == [first.id]
    assert queue.deferred_job_registry.get_job_ids() == [second.id]
    assert queue.scheduled_job_registry.get_job_ids() == [later.id]

    with worker("-m", "rq.cli", "worker", "--with-scheduler", "--url", url(1), "work"):
        assert [result_of(job) for job in (first, second, later)] == [3, 7, -5]
        squares = [queue.enqueue("operator.mul", number, number) for number in range(5)]
        assert [result_of(job) for job in squares] == [0, 1, 4, 9, 16]
        assert result_of(queue.enqueue("rq_app.flaky", retry=Retry(max=2))) == 3

        failing = queue.enqueue("operator.truediv", 1, 0)
        # With a timeout, this is a blocking read of a stream.
        result = wait_until(lambda: failing.latest_result(timeout=1))
        assert result.type == Result.Type.FAILED and "ZeroDivisionError" in result.exc_string
        wait_until(lambda: queue.failed_job_registry.get_job_ids() == [failing.id])

        [registered] = Worker.all(connection=client)
        send_shutdown_command(client, registered.name)
        wait_until(lambda: Worker.count(connection=client) == 0)


if __name__ == "__main__":
    main()
