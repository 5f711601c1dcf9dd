"""Valkey GLIDE as a cache client: strings, counters, a transaction, a scan."""

import asyncio
import os

from glide import Batch, ExpirySet, ExpiryType, GlideClient, GlideClientConfiguration, NodeAddress


async def main():
    c = await GlideClient.create(
        GlideClientConfiguration(
            [NodeAddress("127.0.0.1", int(os.environ["PORT"]))], request_timeout=6000
        )
    )
    a, b, n = "a", "b", "n"
    assert (
        await c.set(a, "1", expiry=ExpirySet(ExpiryType.SEC, 60)) == "OK"
        and 0 < await c.ttl(a) <= 60
    )
    await c.mset({a: "x", b: "y"})
    assert await c.mget([a, b, n]) == [b"x", b"y", None]
    assert await c.exec(Batch(is_atomic=True).incr(n).expire(n, 60), raise_on_error=True) == [
        1,
        True,
    ]
    cursor, keys = b"0", set()
    for _ in range(10000):
        cursor, page = await c.scan(cursor)
        keys.update(page)
        if cursor == b"0":
            break
    assert len(keys) == 3 and await c.delete([a, b, n]) == 3
    await c.close()


asyncio.run(main())
