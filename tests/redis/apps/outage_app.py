"""RQ, Celery and BullMQ workers in their default settings outlive an outage.

Each library has one worker at a node that stays up without a quorum, and one at a node that is
killed. Every worker must run a job before and after, in the same process.

RAFTKV_CLUSTER_DATA is the directory of scripts/cluster.sh. RAFTKV_OUTAGE is the length in seconds.
"""

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

from celery import Celery
from common import PATIENCE, connect, url, wait_until, worker
from rq import Queue

HERE = Path(__file__).parent
NODES = (0, 1)
# RQ doubles its pause after each failure, up to a minute.
RECOVERY = PATIENCE + 60

app = Celery("outage_app", broker=url(int(os.environ.get("CELERY_NODE", "2"))))


@app.task(name="mark")
def mark_in_celery(name):
    mark(name)


def mark(name):
    connect(2).sadd("done", name)


def cluster(*arguments):
    script = HERE.parents[2] / "scripts" / "cluster.sh"
    data = os.environ["RAFTKV_CLUSTER_DATA"]
    subprocess.run([script, "--quiet", "--data", data, *arguments], check=True)


def start_workers(stack):
    workers = {}
    for node in NODES:
        os.environ["CELERY_NODE"] = str(node)
        celery = ("-A", "outage_app", "worker", "-c", "1", "-Q", f"q{node}", "-n", f"w{node}")
        for library, arguments, program in (
            ("rq", ("-m", "rq.cli", "worker", "--url", url(node), f"q{node}"), sys.executable),
            ("celery", ("-m", "celery", *celery), sys.executable),
            ("bullmq", ("outage_bullmq.js", "work", str(node)), "node"),
        ):
            workers[f"{library}{node}"] = stack.enter_context(worker(*arguments, program=program))
    return workers


def check_alive(workers):
    exited = [name for name, process in workers.items() if process.poll() is not None]
    assert not exited, f"these workers have exited: {exited}"


def run_jobs(workers, phase):
    client = connect(2)
    for node in NODES:
        Queue(f"q{node}", connection=client).enqueue("outage_app.mark", f"{phase}:rq{node}")
        mark_in_celery.apply_async([f"{phase}:celery{node}"], queue=f"q{node}")
        add = ["node", "outage_bullmq.js", "add", str(node), f"{phase}:bullmq{node}"]
        subprocess.run(add, cwd=HERE, check=True)

    def all_are_done():
        check_alive(workers)
        return all(client.sismember("done", f"{phase}:{name}") for name in workers)

    wait_until(all_are_done, RECOVERY)


def main():
    with contextlib.ExitStack() as stack:
        workers = start_workers(stack)
        run_jobs(workers, "before")
        # A worker that is still recording its job is not idle.
        wait_until(lambda: all(connect(n).info("clients")["blocked_clients"] == 3 for n in NODES))
        cluster("kill", "2")
        cluster("kill", "3")
        time.sleep(int(os.environ["RAFTKV_OUTAGE"]))
        check_alive(workers)
        cluster("start")
        run_jobs(workers, "after")


if __name__ == "__main__":
    main()
