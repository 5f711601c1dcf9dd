"""Writes through redis-py's Sentinel support, which looks for the node again after an error."""

import contextlib
import itertools
import os
import time

import redis

nodes = [("127.0.0.1", int(port)) for port in os.environ["SENTINELS"].split()]
sentinel = redis.Sentinel(nodes, sentinel_kwargs={"retry": None})
client = sentinel.master_for("db2", db=2)
for number in itertools.count():
    with contextlib.suppress(redis.ConnectionError):
        client.sadd("py", number)
        print(number, flush=True)
    time.sleep(0.01)
