"""A release and the present code in one cluster, whose nodes are upgraded one after the other under load."""

from pathlib import Path

import pytest

from kvgossip.cli.local_cluster import free_addresses
from tests.faults.calls import status
from tests.releases.load import Load
from tests.releases.nodes import FRONTIER_INTERVAL, Code, MixedCluster, wait_forgotten
from tests.releases.redis_values import check_redis_values, redis_flags
from tests.releases.release import PRESENT, Release, unpack
from tests.releases.test_data_directory import check_readings, check_rows

pytestmark = pytest.mark.long

SERVED = 25
"""Writes that each node acknowledges in each phase."""


@pytest.mark.usefixtures("keeps_expired")
def test_a_rolling_upgrade_under_load_loses_nothing(
    compatible: Release, released: Code, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Meanwhile the nodes forget deleted keys."""
    monkeypatch.setenv(FRONTIER_INTERVAL, "2000")
    unpack(compatible.data, tmp_path)
    contents = compatible.read_contents()
    assert released.imported() == released.folder != PRESENT.folder
    assert PRESENT.imported() == PRESENT.folder
    load = Load()
    with MixedCluster(contents.cluster, tmp_path, tmp_path / "secret") as cluster:
        old = [cluster.add(name, released) for name in ("stopped", "killed", "empty")]
        cluster.wait_converged()
        assert {status(node)["software"] for node in old} == {compatible.software}
        with load.running(old):
            load.wait_served(old, SERVED)
        cluster.wait_converged()

        for node in old:
            nodes = list(cluster.nodes)
            with load.running(nodes):
                cluster.stop(node)
                cluster.start(node, PRESENT, redis_flags())
                if node is old[0]:
                    cluster.add("joined", PRESENT, flags=redis_flags())
                load.wait_served(nodes, SERVED)
            cluster.wait_converged()
            for one in cluster.nodes:
                load.check_kept(one)

        for node in cluster.nodes:  # the secret is enough, and so is the one restart
            assert status(node)["unencrypted_links"] == []
        load.resolve(cluster.nodes)
        cluster.wait_converged()
        with load.running(cluster.nodes):
            load.wait_served(cluster.nodes, SERVED)
        cluster.wait_converged()
        wait_forgotten(cluster.nodes)
        listings = ("/v1/set", "/v1/map")  # the load has added names to them
        readings = [one for one in contents.directories["killed"].readings if one.target not in listings]
        for node in cluster.nodes:
            load.check_kept(node)
            check_rows(node, contents.directories["killed"].rows, may_forget=True)
            check_readings(node, readings)
            if compatible.has_redis_port:
                check_redis_values(node)


def test_a_node_goes_back_to_a_release_and_comes_again(released: Code, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("a secret for this test")
    load = Load()
    with MixedCluster("back", tmp_path, tmp_path / "secret") as cluster:
        one, two = cluster.add("one", released), cluster.add("two", released)
        cluster.wait_converged()
        for changed, code in (
            (one, PRESENT),
            (two, PRESENT),
            (one, released),
            (two, released),
            (one, PRESENT),
        ):
            with load.running(cluster.nodes):
                load.wait_served(cluster.nodes, SERVED)
                cluster.stop(changed)
                cluster.start(changed, code)
                load.wait_served(cluster.nodes, SERVED)
            cluster.wait_converged()
            for node in cluster.nodes:
                load.check_kept(node)


@pytest.mark.parametrize("asking", ["old", "new"])
def test_an_old_node_that_was_away_gets_all_from_a_new_one(
    released: Code, tmp_path: Path, asking: str
) -> None:
    """It has no rows when it comes back. The node with the lesser address asks for the exchange."""
    (tmp_path / "secret").write_text("a secret for this test")
    lesser, greater = sorted(free_addresses(2))
    load = Load()
    with MixedCluster("away", tmp_path, tmp_path / "secret") as cluster:
        old = cluster.add("old", released, peer=lesser if asking == "old" else greater)
        new = cluster.add("new", PRESENT, peer=greater if asking == "old" else lesser)
        cluster.wait_converged()
        old.kill()
        with load.running([new]):
            load.wait_served([new], 5 * SERVED)
        cluster.start(old, released)
        cluster.wait_converged()
        load.check_kept(old)
