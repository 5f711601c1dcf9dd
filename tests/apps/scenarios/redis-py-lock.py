"""redis-py's Lock: acquire, extend, reacquire, release."""

import os

import redis

r, name = redis.Redis("127.0.0.1", int(os.environ["PORT"])), "job"
lock = r.lock(name, timeout=100)
assert lock.acquire(blocking=False) and lock.owned()
assert not r.lock(name).acquire(blocking=False)
assert lock.extend(200) and r.ttl(name) > 200
assert lock.reacquire() and r.ttl(name) <= 100
lock.release()
assert not lock.locked()
