"""django-redis: eight threads count with cache.incr, and no count is lost."""

import os
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.core.cache import cache

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{os.environ['PORT']}/1",
        }
    }
)

cache.set("views", 0, 60)
with ThreadPoolExecutor(8) as pool:
    seen = list(pool.map(lambda _: cache.incr("views"), range(400)))
assert cache.get("views") == 400, f"400 increments came to {cache.get('views')}"
assert sorted(seen) == list(range(1, 401))
