"""Django's own RedisCache: the cache API, and sessions kept in it."""

import os

import django
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache

settings.configure(
    SECRET_KEY="k",
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{os.environ['PORT']}/1",
        }
    },
)
django.setup()

cache.set("page", {"title": "a"}, 60)
assert cache.get("page") == {"title": "a"}
assert cache.add("page", 1) is False and cache.add("hits", 1) is True
assert cache.incr("hits", 4) == 5 and cache.decr("hits") == 4
many = {f"row{i}": i for i in range(20)}
assert cache.set_many(many, 60) == [] and cache.get_many(many) == many
assert cache.touch("page", None) and cache.get_or_set("late", lambda: 7) == 7
cache.delete_many(many)
assert cache.get_many(many) == {}
s = SessionStore()
s["user"] = 3
s.create()
assert SessionStore(s.session_key)["user"] == 3
cache.clear()
assert cache.get("page") is None
