"""aiocache: the cache API in a namespace."""

import asyncio
import os

from aiocache import Cache


async def main():
    cache = Cache(Cache.REDIS, endpoint="127.0.0.1", port=int(os.environ["PORT"]), namespace="main")
    assert await cache.set("user", {"id": 1}, ttl=60) and await cache.get("user") == {"id": 1}
    await cache.multi_set([("a", 1), ("b", 2), ("c", 3)], ttl=60)
    assert await cache.multi_get(["a", "b", "c", "d"]) == [1, 2, 3, None]
    assert await cache.add("n", 5) and await cache.increment("n", 2) == 7
    assert (
        await cache.expire("n", 60) and await cache.delete("a") == 1 and not await cache.exists("a")
    )
    await cache.clear(namespace=cache.namespace)
    assert await cache.get("user") is None
    await cache.close()


asyncio.run(main())
