"""A cluster of any release converges after an upgrade with all nodes stopped.

The member records on its disks still name the old release. ``accounts/test_upgrade.py`` covers its accounts.
"""

from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import call, get, put
from tests.releases.nodes import MixedCluster
from tests.releases.release import CURRENT, FOURTH, LAST_REFUSED, RELEASES, Release, cases_of
from tests.releases.visible_state import check_readings, check_rows
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("keeps_expired")
def test_the_stored_directories_of_a_release_converge(release: Release, data: Path) -> None:
    """The node that was killed has writes that the other has missed."""
    contents = release.read_contents()
    latest = contents.directories["killed"]
    assert latest.root != contents.directories["stopped"].root
    with MixedCluster(contents.cluster, data, data / "secret") as cluster:
        nodes = [cluster.add(name, CURRENT) for name in contents.directories]
        cluster.wait_converged()
        for node in nodes:
            check_rows(node, latest.rows, allow_gc=True)
            check_readings(node, latest.readings)
        for total, node in enumerate(nodes, start=1):
            response = call(node, "POST", "/v1/kv/upgraded?add=1&copies=all&max-wait=30")
            assert (response.status, int(response.body)) == (200, total)


@pytest.mark.parametrize("old", cases_of(RELEASES, in_ci=(FOURTH, LAST_REFUSED)))
def test_writes_and_ttls_that_the_old_nodes_never_exchanged_are_merged(
    old: Release, shared: Path, cluster: MixedCluster
) -> None:
    """The old nodes run in turns, and keep their addresses. The later of two TTL changes wins."""
    released = old.build(shared)
    one, two = (cluster.add(name, released) for name in ("one", "two"))
    cluster.wait_converged()
    for node in cluster.nodes:
        assert put(node, f"deleted-by-{node.name}", "value").status == 201
    if old.has_types:
        assert call(one, "POST", "/v1/kv/visits?add=1&ttl=3600").status == 200
    cluster.wait_converged()
    cluster.stop(two)
    expiries = write_alone(old, one, ttl_s=7_200)
    one.kill()
    cluster.start(two, released)
    two.wait_ready(DEADLINE_S)
    assert get(two, "by-one").status == 404
    expiries |= write_alone(old, two, ttl_s=10_800)

    cluster.restart_all(CURRENT)
    for node in cluster.nodes:
        assert {path: expiry(node, path) for path in expiries} == expiries
        for name in ("one", "two"):
            assert get(node, f"by-{name}").body == name.encode()
            assert get(node, f"deleted-by-{name}").status == 404
        if old.has_types:
            assert get(node, "visits").body == b"3"
            assert call(node, "GET", "/v1/set/team").json()["members"] == ["one", "two"]


def write_alone(old: Release, node: NodeProcess, *, ttl_s: int) -> dict[str, str]:
    """Write, delete and renew keys. Return the expiry times by the path that reads them."""
    paths = [f"/v1/kv/by-{node.name}"]
    assert call(node, "PUT", f"{paths[0]}?ttl={ttl_s}", node.name.encode()).status == 201
    assert call(node, "DELETE", f"/v1/kv/deleted-by-{node.name}").status == 204
    if old.has_types:
        assert call(node, "POST", "/v1/kv/visits?add=1").status == 200
        for member in (node.name, "one"):
            assert call(node, "PUT", f"/v1/set/team?member={member}").status < 300
        for path in ("/v1/kv/visits", "/v1/set/team"):
            assert call(node, "POST", f"{path}?ttl={ttl_s}").status < 300
        paths += ["/v1/kv/visits", "/v1/set/team?member=one"]
    return {path: expiry(node, path) for path in paths}


def expiry(node: NodeProcess, path: str) -> str:
    return call(node, "GET", path).headers["kv-expires"]
