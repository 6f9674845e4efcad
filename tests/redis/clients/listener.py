"""Prints what a subscriber of redis-py hears: python3 listener.py PORT"""

import contextlib
import sys
import time

import redis

subscriber = redis.Redis("127.0.0.1", int(sys.argv[1]), decode_responses=True).pubsub()
subscriber.subscribe("news")
while True:
    # After its own retries, the library leaves a lost connection to its caller.
    with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
        for message in subscriber.listen():
            print(message["type"], message["data"], flush=True)
    time.sleep(0.2)
