"""cashews: a cached coroutine, many keys at once, and deletion by pattern."""

import asyncio
import itertools
import os

from cashews import cache

cache.setup(f"redis://127.0.0.1:{os.environ['PORT']}/0")
calls = itertools.count(1)


@cache(ttl="1m", key="user:{n}")
async def user(n):
    return next(calls)


async def main():
    assert [await user(1), await user(1), await user(2)] == [1, 1, 2]
    await cache.set_many({"a": "x", "b": "y"}, expire="1m")
    assert await cache.get_many("a", "b") == ("x", "y")
    await cache.delete_match("user:*")
    assert await user(1) == 3
    await cache.close()


asyncio.run(main())
