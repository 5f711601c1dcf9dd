"""django-redis as a plain cache, with its extras ttl, persist, keys and delete_pattern."""

import os

from django.conf import settings
from django.core.cache import cache

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{os.environ['PORT']}/1",
        }
    }
)

cache.set("page", [1, 2], 60)
assert cache.get("page") == [1, 2] and 0 < cache.ttl("page") <= 60
assert cache.persist("page") and cache.ttl("page") is None and cache.ttl("absent") == 0
assert cache.get_or_set("late", lambda: "made", 60) == "made" == cache.get_or_set("late", "other")
many = {f"row{i}": i for i in range(50)}
cache.set_many(many, 60)
assert cache.get_many(list(many)) == many
# The library counts what SCAN returns, which may be a key twice.
assert sorted(cache.keys("row*")) == sorted(set(cache.iter_keys("row*"))) == sorted(many)
assert cache.delete_pattern("row*") >= 50 and cache.keys("row*") == []
assert cache.get("row7") is None and cache.get("page") == [1, 2]
