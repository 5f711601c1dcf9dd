"""redis-py's client-side cache (RESP3 tracking): a write by another client invalidates it."""

import os
import time

import redis
from redis.cache import CacheConfig

port, key = int(os.environ["PORT"]), "colour"
writer = redis.Redis("127.0.0.1", port)
reader = redis.Redis("127.0.0.1", port, protocol=3, cache_config=CacheConfig())
writer.set(key, "red")
assert reader.get(key) == reader.get(key) == b"red" and reader.get_cache().size == 1
writer.set(key, "blue")
end = time.monotonic() + 3
while reader.get(key) != b"blue":
    assert time.monotonic() < end, "the old value is still served"
    time.sleep(0.02)
