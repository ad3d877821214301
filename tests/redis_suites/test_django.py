"""Django's own tests of its Redis cache back end, and of the sessions that are stored in it."""

import re
from pathlib import Path

import pytest

from tests.redis_suites.conftest import MakeServers
from tests.redis_suites.installation import python_environment, python_tests
from tests.redis_suites.runs import SuiteResult, check_suite, run_to_end
from tests.redis_suites.servers import Server

pytestmark = [pytest.mark.slow, pytest.mark.programs]

APPLICATIONS = Path(__file__).parent / "applications"
CLASSES = (
    "cache.tests.RedisCacheTests",
    "sessions_tests.tests.CacheSessionTests",
    "sessions_tests.tests.CacheDBSessionTests",
)
TESTS = 211
SKIPPED_BY_DJANGO = 3  # tests of culling, which its Redis back end does not implement
FAILURE = re.compile(r"^(?:FAIL|ERROR): (.*?)(?=^={70}$|^-{70}\nRan )", re.MULTILINE | re.DOTALL)


def test_the_cache_and_session_tests_pass(make_servers: MakeServers) -> None:
    python, tests = python_environment().python, python_tests("django")

    def run(server: Server) -> SuiteResult:
        command = [python, "runtests.py", "--settings=django_settings", "--parallel=1", "-v2", *CLASSES]
        exit_code, output = run_to_end(command, cwd=tests, PYTHONPATH=str(APPLICATIONS), REDIS_URL=server.url)
        passed = len(re.findall(r" \.\.\. ok$", output, re.MULTILINE))
        return SuiteResult(exit_code, output, passed, FAILURE.findall(output))

    check_suite(run, make_servers, expected=TESTS - SKIPPED_BY_DJANGO)
