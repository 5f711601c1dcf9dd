"""redis-py's cluster client on several nodes; of three one is killed, if PID is its process: python cluster.py PORT [PID]"""

import os
import signal
import sys
import time

from redis.backoff import ConstantBackoff
from redis.cluster import RedisCluster
from redis.retry import Retry

port = int(sys.argv[1])
victim = int(sys.argv[2]) if len(sys.argv) > 2 else None


def until(what, is_it):
    end = time.monotonic() + 30
    while not is_it():
        assert time.monotonic() < end, what
        time.sleep(0.05)


def cluster():
    return RedisCluster(host="127.0.0.1", port=port, decode_responses=True, retry=Retry(ConstantBackoff(0.1), 50))


if victim:
    until("three nodes have slots", lambda: len(cluster().get_primaries()) == 3)
r = cluster()
names = [f"name:{number}" for number in range(300)]
for name in names:
    assert r.set(name, name)
assert [r.get(name) for name in names] == names
assert r.mset({"{user}:a": 1, "{user}:b": 2}) and r.mget("{user}:a", "{user}:b") == ["1", "2"]
pipe = r.pipeline()
for name in names:
    pipe.get(name)
assert pipe.execute() == names
if not victim:
    sys.exit()
until("two copies of all", lambda: r.execute_command("WAIT", 1, 100, target_nodes=RedisCluster.RANDOM) == 1)
os.kill(victim, signal.SIGKILL)
assert [r.get(name) for name in names] == names, "nothing is lost"
until("two nodes have all slots", lambda: len(cluster().get_primaries()) == 2)
assert r.set("after", "it") and r.get("after") == "it"
