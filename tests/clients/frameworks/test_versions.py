"""The oldest supported Django and Flask, and the newest Django that this Python can run."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.clients.environments import CHECKOUT, TIMEOUT_S, build_environment
from tests.faults.conftest import MakeCluster
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.clients


@pytest.mark.parametrize(
    "requirement",
    [pytest.param("django==4.2.*", marks=pytest.mark.extended), "django"],
    ids=["oldest", "newest"],
)
def test_djangos_own_suites_pass(requirement: str, make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    cluster.start()
    environment = build_environment(tmp_path / "venv", requirement)
    source = environment.unpack_source("django", "tests/cache", "tests/sessions_tests")
    cluster.wait_ready(DEADLINE_S)
    script = Path(__file__).with_name("django_suites.py")
    output = environment.run("-P", script, source / "tests", env={"KVGOSSIP_URL": cluster.nodes[0].url})
    print(output)
    result = json.loads(output.splitlines()[-1])
    assert result["skipped"] == ["test_cull", "test_zero_cull"]
    counts = result["counts"]
    assert (counts["Sessions"] >= 30, counts["Middleware"] >= 10, counts["Cache"] >= 50) == (True,) * 3
    assert (counts["StableSessions"], counts["OwnMiddleware"]) == (counts["Sessions"], counts["Middleware"])


def test_sessions_work_with_the_oldest_flask(tmp_path: Path) -> None:
    """These tests need a node, so they run in the project's environment with the old Flask ahead of it."""
    environment = build_environment(tmp_path / "venv", "flask==3.0.0", "werkzeug==3.0.0")
    (packages,) = environment.directory.glob("lib/*/site-packages")

    def run(*arguments: str) -> str:
        result = subprocess.run(
            [sys.executable, *arguments],
            cwd=CHECKOUT,
            env={**os.environ, "PYTHONPATH": str(packages)},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )
        assert result.returncode == 0, result.stdout[-10_000:] + result.stderr[-10_000:]
        return result.stdout

    assert run("-c", "import flask; print(flask.__file__)").startswith(str(packages))
    print(run("-m", "pytest", "-p", "no:cacheprovider", "tests/client/frameworks/test_flask.py"))
