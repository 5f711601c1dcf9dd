"""redis-py with retries: four threads run an idempotent script, and no write is lost or torn."""

import os
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

client = redis.Redis(
    "127.0.0.1",
    int(os.environ["PORT"]),
    db=2,
    retry=Retry(ConstantBackoff(0.2), 50),
    retry_on_error=[redis.ResponseError],
)
digest = client.script_load("""
    if redis.call('setnx', KEYS[1], 1) == 1 then redis.call('incr', 'orders') end
""")
with ThreadPoolExecutor(4) as pool:
    list(pool.map(lambda number: client.evalsha(digest, 1, f"order:{number}"), range(200)))
assert client.get("orders") == b"200" and client.dbsize() == 201
