"""limits (used by Flask-Limiter and slowapi): five a year in a sliding window."""

import os

from limits import parse, storage, strategies

store = storage.storage_from_string(f"redis://127.0.0.1:{os.environ['PORT']}", key_prefix="LIMITS")
limiter, rule = strategies.SlidingWindowCounterRateLimiter(store), parse("5/year")
assert [limiter.hit(rule, "client-1") for _ in range(7)] == [True] * 5 + [False] * 2
assert limiter.hit(rule, "client-2") and not limiter.test(rule, "client-1")
assert limiter.get_window_stats(rule, "client-2").remaining == 4
limiter.clear(rule, "client-1")
assert limiter.hit(rule, "client-1")
