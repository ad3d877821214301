"""Django's settings, which a process can configure only once."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import django
from django.conf import settings
from django.test import override_settings

SECRET_KEY = "k" * 50
PREFIX = "django-sessions/"


@contextmanager
def overriding() -> Iterator[Callable[..., object]]:
    """Yield a function that overrides settings until the block ends."""
    if not settings.configured:
        settings.configure(SECRET_KEY=SECRET_KEY, USE_TZ=True, KVGOSSIP_SESSION_PREFIX=PREFIX)
        django.setup()
    with ExitStack() as stack:
        yield lambda **values: stack.enter_context(override_settings(**values))
