"""channels_redis, pub/sub layer: a message to a group reaches two layer instances."""

import asyncio
import os

from channels_redis.pubsub import RedisPubSubChannelLayer


def layer():
    return RedisPubSubChannelLayer(hosts=[("127.0.0.1", int(os.environ["PORT"]))])


async def main():
    a, b = layer(), layer()
    one, two = await a.new_channel(), await b.new_channel()
    await a.group_add("room", one)
    await b.group_add("room", two)
    await asyncio.sleep(0.3)
    await a.group_send("room", {"type": "chat"})
    assert (
        await asyncio.wait_for(asyncio.gather(a.receive(one), b.receive(two)), 4)
        == [{"type": "chat"}] * 2
    )
    await a.flush()
    await b.flush()


asyncio.run(main())
