"""redis-py: publish to a channel and to a pattern."""

import os

import redis

client = redis.Redis("127.0.0.1", int(os.environ["PORT"]))
subscriber = client.pubsub()
subscriber.subscribe("news")
subscriber.psubscribe("room.*")
assert [subscriber.get_message(timeout=3)["type"] for _ in range(2)] == ["subscribe", "psubscribe"]
assert client.publish("news", "a") == 1
assert client.publish("room.7", "b") == 1
assert client.publish("empty", "c") == 0
assert [subscriber.get_message(timeout=3)["data"] for _ in range(2)] == [b"a", b"b"]
subscriber.unsubscribe()
subscriber.punsubscribe()
assert [subscriber.get_message(timeout=3)["type"] for _ in range(2)] == [
    "unsubscribe",
    "punsubscribe",
]
