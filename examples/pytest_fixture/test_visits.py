import subprocess

import pytest

import redis


@pytest.fixture
def store():
    command = ["kvnode", "--dev", "--temporary"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node:
        try:
            address = node.stdout.readline().strip()
            assert address, "kvnode did not start"
            with redis.Redis.from_url(f"redis://{address}") as client:
                yield client
        finally:
            node.terminate()


def test_the_first_visit_counts(store):
    assert store.incr("visits") == 1


def test_each_test_gets_an_empty_store(store):
    assert store.get("visits") is None
