"""Django's cache in its own database. It writes at the first node and reads at the others."""

from common import connect, url, wait_until
from django.conf import settings
from django.core.cache import cache

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": [url(node, "cache") for node in range(3)],
        }
    }
)
neighbour = connect(0)
own = connect(0, "cache")
neighbour.set("django-bystander", "kept")

cache.set("user", {"name": "Ada"})
assert cache.get("user") == {"name": "Ada"}
assert own.exists(":1:user") and not neighbour.exists(":1:user")
assert not cache.add("user", "other") and cache.add("visits", 1)
assert cache.incr("visits", 10) == 11 and cache.decr("visits") == 10
cache.set_many({"a": 1, "b": [2]}, timeout=600)
assert cache.get_many(["a", "b", "c"]) == {"a": 1, "b": [2]}
assert 0 < own.ttl(":1:a") <= 600
assert cache.touch("a", None) and own.ttl(":1:a") == -1
assert cache.delete("a") and not cache.has_key("a")
assert cache.touch("b", 1)
wait_until(lambda: cache.get("b") is None)

cache.clear()
assert own.dbsize() == 0
assert neighbour.get("django-bystander") == b"kept"
