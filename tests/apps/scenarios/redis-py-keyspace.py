"""redis-py: keyspace notifications report that a key was deleted and that another expired."""

import os

import redis

client = redis.Redis("127.0.0.1", int(os.environ["PORT"]), decode_responses=True)
client.config_set("notify-keyspace-events", "Egx")
# A failover disconnects the subscriber, which then subscribes again. Nothing may be lost without that.
for _attempt in range(3):
    with client.pubsub() as subscriber:
        subscriber.subscribe("__keyevent@0__:del", "__keyevent@0__:expired")
        assert [subscriber.get_message(timeout=3)["type"] for _ in range(2)] == ["subscribe"] * 2
        client.set("cart", 1)
        client.delete("cart")
        client.set("session", 1, px=100)
        events = [subscriber.get_message(timeout=4) for _ in range(2)]
    if all(event["type"] == "message" for event in events):
        break
    client.delete("session")
assert [(e["channel"].split(":")[1], e["data"]) for e in events] == [
    ("del", "cart"),
    ("expired", "session"),
]
