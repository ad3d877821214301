"""Runs Django's own test suites for session and cache back ends against kvgossip's.

    KVGOSSIP_URL=... python -P django_suites.py DJANGO_SOURCE/tests

The suites are imported from Django's source distribution. The last line of output is the result as JSON.
"""

import json
import sys
import unittest
from importlib import import_module
from types import SimpleNamespace
from unittest import mock

import django
from django.conf import settings
from django.test import TestCase, override_settings
from django.test.runner import DiscoverRunner
from django.utils.module_loading import import_string

ENGINE = "kvgossip.django.sessions"
MIDDLEWARE = "kvgossip.django.middleware.SessionMiddleware"
NO_CULLING = "MAX_ENTRIES is ignored, as by Django's Redis and Memcached back ends"


def build_suite() -> unittest.TestSuite:
    sessions, caches = import_module("sessions_tests.tests"), import_module("cache.tests")
    store = import_module(ENGINE).SessionStore

    class Sessions(sessions.SessionTestsMixin, TestCase):
        backend = store

    def stored_session(session_key: str) -> SimpleNamespace:
        assert store().exists(session_key)
        return SimpleNamespace(get_decoded=store(session_key).load)

    class Middleware(sessions.SessionMiddlewareTests):
        def setUp(self) -> None:
            """Two tests name the database back end and its model. Point those names at this back end."""
            super().setUp()
            model = SimpleNamespace(objects=SimpleNamespace(get=stored_session))
            self.enterContext(mock.patch.multiple(sessions, DatabaseSession=store, Session=model))

    @override_settings(MIDDLEWARE=[MIDDLEWARE])
    class StableSessions(Sessions):
        pass

    @override_settings(MIDDLEWARE=[MIDDLEWARE])
    class OwnMiddleware(Middleware):
        def setUp(self) -> None:
            super().setUp()
            self.enterContext(mock.patch.object(sessions, "SessionMiddleware", import_string(MIDDLEWARE)))

    @override_settings(
        CACHES=caches.caches_setting_for_tests(BACKEND="kvgossip.django.cache.Cache", LOCATION="cache/")
    )
    class Cache(caches.BaseCacheTests, TestCase):
        test_cull = unittest.skip(NO_CULLING)(lambda self: None)
        test_zero_cull = unittest.skip(NO_CULLING)(lambda self: None)

    cases = (Sessions, StableSessions, Middleware, OwnMiddleware, Cache)
    return unittest.TestSuite(map(unittest.TestLoader().loadTestsFromTestCase, cases))


def main() -> int:
    sys.path.insert(0, sys.argv[1])
    settings.configure(
        SECRET_KEY="k" * 50,
        SESSION_ENGINE=ENGINE,
        KVGOSSIP_SESSION_PREFIX="django-sessions/",
        USE_TZ=False,  # as in Django's own test settings
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=["django.contrib.sessions", "sessions_tests", "cache"],
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    )
    django.setup()
    runner = DiscoverRunner(verbosity=0)
    runner.setup_test_environment()
    runner.setup_databases()
    suite = build_suite()
    counts = {type(next(iter(part))).__name__: part.countTestCases() for part in suite}
    result = runner.run_suite(suite)
    skipped = sorted(test.id().rpartition(".")[2] for test, _ in result.skipped)
    print(json.dumps({"django": django.__version__, "counts": counts, "skipped": skipped}))
    return 0 if result.wasSuccessful() else 1


if __name__ == "__main__":
    sys.exit(main())
