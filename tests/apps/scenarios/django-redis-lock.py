"""django-redis: cache.lock excludes, and is free again after its block."""

import os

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

with cache.lock("report", timeout=30):
    assert not cache.lock("report").acquire(blocking=False)
again = cache.lock("report", timeout=30)
assert again.acquire(blocking=False)
again.release()
