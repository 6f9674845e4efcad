"""Shared by the Python applications. RAFTKV_PORTS lists the ports of three nodes.

RAFTKV_SETTINGS is the directory of scripts/checks/production.sh.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import quote

import redis

PORTS = [int(port) for port in os.environ["RAFTKV_PORTS"].split(",")]
SETTINGS = Path(os.environ["RAFTKV_SETTINGS"])
# The manual's users, each of which has one whole database.
DATABASES = {"shop": 3, "cache": 2}
# Includes the start of a worker, which can take over a minute on a busy machine.
PATIENCE = 180


def url(node: int, user: str = "shop") -> str:
    password = quote((SETTINGS / f"{user}-password").read_text().strip(), safe="")
    tls = f"ssl_cert_reqs=required&ssl_ca_certs={quote(str(SETTINGS))}/certs/ca.pem"
    return f"rediss://{user}:{password}@127.0.0.1:{PORTS[node]}/{DATABASES[user]}?{tls}"


def connect(node: int, user: str = "shop") -> redis.Redis:
    return redis.Redis.from_url(url(node, user), socket_timeout=PATIENCE)


def wait_until(condition, seconds=PATIENCE):
    """Polls until the condition returns a true value, and returns that."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < deadline, f"still false after {seconds} s"
        time.sleep(0.05)
    return value


@contextlib.contextmanager
def worker(*arguments, program=sys.executable):
    """Runs a program in this directory, and kills it and its children afterwards."""
    process = subprocess.Popen(
        [program, *arguments], cwd=os.path.dirname(__file__), process_group=0
    )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
