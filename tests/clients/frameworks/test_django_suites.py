"""Django's own tests of sessions and caches, from its newest release."""

import json
from pathlib import Path

import pytest

from tests.clients.environments import build_environment
from tests.faults.conftest import MakeCluster
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]


def test_djangos_own_suites_pass(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    cluster.start()
    environment = build_environment(tmp_path / "venv", "django")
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
