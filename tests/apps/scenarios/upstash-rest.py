"""Upstash's clients, sync and async, and its rate limiter. No request is retried."""

import asyncio
import os

import upstash_ratelimit
import upstash_ratelimit.asyncio
import upstash_redis
import upstash_redis.asyncio
from upstash_redis.errors import UpstashError

URL = f"http://127.0.0.1:{os.environ['HTTP_PORT']}/v1/upstash"
OPTIONS = {"url": URL, "token": "unused", "rest_retries": 0, "allow_telemetry": False}

redis = upstash_redis.Redis(**OPTIONS)
assert redis.set("page", "größe", ex=600) and redis.set("status", "OK")
assert redis.mget("page", "status", "none") == ["größe", "OK", None]
assert redis.hset("user", values={"name": "Ada", "visits": 1}) == 2
assert redis.hgetall("user") == {"name": "Ada", "visits": "1"}
assert redis.zadd("scores", {"ada": 1.5}) == 1
assert redis.zrange("scores", 0, -1, withscores=True) == [("ada", 1.5)]
try:
    redis.incr("user")
    raise AssertionError("a hash was incremented")
except UpstashError as error:
    assert "WRONGTYPE" in str(error)
for count in range(1, 11):
    assert redis.pipeline().incr("a").incr("b").get("a").exec() == [count, count, str(count)]
    assert redis.multi().incr("c").incr("d").exec() == [count, count]

# The window is so long that the test does not cross its end.
WINDOW_SECONDS = 10**9
limiter = upstash_ratelimit.Ratelimit(redis, upstash_ratelimit.FixedWindow(3, WINDOW_SECONDS))
assert [limiter.limit("sync").allowed for _ in range(5)] == [True] * 3 + [False] * 2


async def count_concurrently():
    client = upstash_redis.asyncio.Redis(**OPTIONS)
    rule = upstash_ratelimit.SlidingWindow(7, WINDOW_SECONDS)
    limiter = upstash_ratelimit.asyncio.Ratelimit(client, rule)
    for start in range(0, 30, 10):
        counts = await asyncio.gather(*(client.incr("hits") for _ in range(10)))
        assert sorted(counts) == list(range(start + 1, start + 11))
        assert await client.multi().incr("e").incr("f").exec() == [start // 10 + 1] * 2
    responses = await asyncio.gather(*(limiter.limit("async") for _ in range(10)))
    assert sum(response.allowed for response in responses) == 7


asyncio.run(count_concurrently())
