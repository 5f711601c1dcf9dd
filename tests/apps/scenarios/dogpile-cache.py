"""dogpile.cache with distributed_lock: only one of four threads computes the value."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

from dogpile.cache import make_region

region = make_region().configure(
    "dogpile.cache.redis",
    expiration_time=60,
    arguments={
        "host": "127.0.0.1",
        "port": int(os.environ["PORT"]),
        "redis_expiration_time": 120,
        "distributed_lock": True,
        "thread_local_lock": False,
        "lock_timeout": 30,
    },
)
made = []


def slow():
    made.append(1)
    time.sleep(0.3)
    return "value"


with ThreadPoolExecutor(4) as pool:
    assert list(pool.map(lambda _: region.get_or_create("report", slow), range(4))) == ["value"] * 4
assert len(made) == 1
region.set_multi({"a": 1, "b": 2})
assert region.get_multi(["a", "b"]) == [1, 2]
region.delete_multi(["a", "b"])
assert not region.get("a")
