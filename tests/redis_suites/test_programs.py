"""The libraries in the table of ``docs/guides/redis.md``, against nodes with default settings.

Each check is a function of a file in ``applications``. It asserts results, because these libraries swallow
errors. ``make test-redis`` runs those in ``IN_CI``, and ``make test-redis-programs`` runs all. PHP and Ruby
libraries have the versions of Debian 12.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.faults.conftest import need
from tests.redis_suites import installation
from tests.redis_suites.conftest import MakeServers
from tests.redis_suites.runs import run_to_end

pytestmark = [pytest.mark.slow, pytest.mark.programs]

APPLICATIONS = Path(__file__).parent / "applications"
CHECKS_BY_FILE = {
    "django_libraries.py": "django_redis django_ratelimit drf_throttling django_constance django_cacheops",
    "python_libraries.py": "flask_limiter flask_caching cachelib aiocache dogpile_cache requests_cache"
    " cashews launchdarkly channels_redis",
    "node_libraries.cjs": "ioredis node_redis keyv rate_limiter_flexible express_rate_limit"
    " fastify_rate_limit socket_io",
    "php_libraries.php": "laravel php_sessions symfony_sessions symfony_cache symfony_tags"
    " symfony_rate_limiter predis",
    "ruby_libraries.rb": "rails_cache rack_attack redis_rack",
}
IN_CI = {"laravel", "django_redis", "flask_limiter", "rate_limiter_flexible", "socket_io"}
ACROSS_TWO_NODES = {"socket_io", "channels_redis"}


@pytest.fixture
def node_flags() -> list[str]:
    return []


def all_checks() -> Iterator[object]:
    for file, checks in CHECKS_BY_FILE.items():
        for check in checks.split():
            yield pytest.param(file, check, id=check, marks=[] if check in IN_CI else [pytest.mark.nightly])


def run_check(file: str, check: str, make_servers: MakeServers, directory: Path) -> tuple[int, str]:
    """Install a check's libraries, run it on new nodes, and return its exit code and output."""
    variables = {}
    if file.endswith(".py"):
        packages = installation.PYTHON_PROGRAMS_IN_CI if check in IN_CI else ()
        interpreter = str(installation.python_programs(*packages).python)
    elif file.endswith(".cjs"):
        modules = installation.NODE_PROGRAMS_IN_CI if check in IN_CI else installation.NODE_PROGRAMS
        variables["NODE_PATH"] = str(installation.node_modules(modules))
        interpreter = "node"
    else:
        interpreter = "php" if file.endswith(".php") else "ruby"
        need(interpreter)
    urls = [server.url for server in make_servers(2 if check in ACROSS_TWO_NODES else 1)]
    return run_to_end([interpreter, APPLICATIONS / file, check, *urls], cwd=directory, **variables)


@pytest.mark.parametrize(("file", "check"), list(all_checks()))
def test_the_library_works(file: str, check: str, make_servers: MakeServers, tmp_path: Path) -> None:
    exit_code, output = run_check(file, check, make_servers, tmp_path)
    assert exit_code == 0, output
    assert "passed" in output.splitlines()


@pytest.mark.parametrize("node_flags", [["--redis-scripts", "never"]])
def test_a_limiter_that_silently_admits_everything_is_caught(
    make_servers: MakeServers, tmp_path: Path
) -> None:
    _, output = run_check("php_libraries.php", "laravel", make_servers, tmp_path)
    assert "expected 5, got 30" in output
