"""Settings for Django's own tests, with the cache at ``$REDIS_URL``."""

import os

from test_sqlite import *  # noqa: F403

CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ["REDIS_URL"]}
}
