"""Flask-Caching: a cached view, a memoized function, and clearing by prefix."""

import itertools
import os

from flask import Flask
from flask_caching import Cache

app, calls = Flask("app"), itertools.count(1)
cache = Cache(
    app,
    config={
        "CACHE_TYPE": "RedisCache",
        "CACHE_KEY_PREFIX": "flask_cache_",
        "CACHE_REDIS_URL": f"redis://127.0.0.1:{os.environ['PORT']}/0",
    },
)


@app.route("/")
@cache.cached(timeout=60)
def page():
    return str(next(calls))


@cache.memoize(60)
def price(item):
    return next(calls)


web = app.test_client()
assert web.get("/").text == web.get("/").text == "1"
with app.app_context():
    assert price("a") == price("a") == 2
    cache.delete_memoized(price)
    assert price("a") == 3
    cache.set_many({"x": 1, "y": 2})
    assert cache.get_many("x", "y") == [1, 2] and not cache.add("x", 5)
    cache.clear()
assert web.get("/").text == "4"
