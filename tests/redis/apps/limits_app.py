"""limits: each strategy admits exactly its limit when three nodes are hit at once."""

from concurrent.futures import ThreadPoolExecutor

from common import url
from limits import RateLimitItemPerYear, storage, strategies

LIMIT = RateLimitItemPerYear(20)
stores = [storage.storage_from_string(url(node)) for node in range(3)]

for name, strategy in strategies.STRATEGIES.items():
    limiters = [strategy(store) for store in stores]
    with ThreadPoolExecutor(6) as pool:
        hits = [pool.submit(limiter.hit, LIMIT, name) for limiter in limiters * 15]
    assert sum(hit.result() for hit in hits) == 20, name
    assert limiters[0].get_window_stats(LIMIT, name).remaining == 0, name
    limiters[1].clear(LIMIT, name)
    assert limiters[2].hit(LIMIT, name), name

# This runs KEYS in a script.
assert stores[0].reset() == len(strategies.STRATEGIES) >= 3
