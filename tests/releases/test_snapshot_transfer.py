"""A snapshot of a release's data directory gives a new node the same data as an ordinary copy."""

from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import call, status
from tests.releases.nodes import GC_INTERVAL_VARIABLE, MixedCluster, check_no_errors
from tests.releases.redis_values import check_redis_databases, check_redis_values, redis_flags
from tests.releases.release import CURRENT, RELEASES, Release, cases_of
from tests.releases.visible_state import check_readings, check_rows
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

CASES = [
    *(pytest.param(release, id=release.name) for release in RELEASES if not release.has_replicated_accounts),
    *cases_of(release for release in RELEASES if release.has_replicated_accounts),
]
"""The directories of 0.6.0 and later releases hold the same kinds of data."""

ANY_SNAPSHOT_SIZE = {"kvgossip.runtime.startup.SNAPSHOT_ROWS_MIN": 1}


@pytest.mark.usefixtures("keeps_expired")
@pytest.mark.parametrize("release", CASES)
def test_both_kinds_of_copy_have_all_the_data_of_a_release(
    release: Release, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(GC_INTERVAL_VARIABLE, "3600000")  # the tombstones are compared too
    contents = release.read_contents()
    directory = contents.directories["stopped"]
    with MixedCluster(contents.cluster, data, data / "secret") as cluster:
        source = cluster.add("stopped", CURRENT)
        source.wait_ready(DEADLINE_S)
        until(lambda: forget_other_members(source), "the copied directory admits new nodes")
        for name, constants in (("snapshot", ANY_SNAPSHOT_SIZE), ("ordinary", None)):
            node = cluster.add(name, CURRENT, flags=redis_flags(), constants=constants)
            node.wait_ready(DEADLINE_S)
            assert (status(node)["root"], status(node)["entries"]) == (directory.root, directory.entries)
            check_rows(node, directory.rows)
            check_readings(node, directory.readings)
            if release.has_redis_port:
                check_redis_values(node)
            if release.has_redis_databases:
                check_redis_databases(node)
            assert status(node)["counters"].get("snapshots_ingested", 0) == (name == "snapshot")
        check_no_errors(cluster.nodes)


def forget_other_members(node: NodeProcess) -> bool:
    """Return True if the node has forgotten them all, which it refuses until it sees them as down."""
    members = call(node, "GET", "/v1/cluster/members").json()["members"]
    others = [member["replica"] for member in members if not member["is_self"]]
    return all(call(node, "POST", f"/v1/cluster/forget/{replica}").status == 200 for replica in others)
