"""django-ratelimit on django-redis: a view accepts three requests from each address."""

import os

from django.conf import settings
from django.test import RequestFactory
from django_ratelimit.decorators import ratelimit

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{os.environ['PORT']}/1",
        }
    }
)


@ratelimit(key="ip", rate="3/1000d", block=False)
def login(request):
    return request.limited


assert [login(RequestFactory().get("/")) for _ in range(5)] == [False] * 3 + [True] * 2
