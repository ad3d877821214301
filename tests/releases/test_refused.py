"""Nodes older than 0.3.0 are rejected. Both sides log the reason and keep their data."""

from pathlib import Path

import pytest

from kvgossip.cli.local_cluster import NodeProcess
from kvgossip.runtime.transport.rejection_messages import RELEASE_IS_OUTDATED
from tests.faults.calls import call, status
from tests.releases.nodes import MixedCluster, alive
from tests.releases.release import CURRENT, FIRST, SECOND, THIRD, Release
from tests.releases.test_replaced_node import names
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.long


def rejection_lines(node: NodeProcess, event: str = "peer-refused") -> list[str]:
    lines = node.log.read_text().splitlines()
    return [line for line in lines if RELEASE_IS_OUTDATED in line and f'"{event}"' in line]


@pytest.mark.parametrize("dials", ["old", "new"])
@pytest.mark.parametrize("old", [FIRST, SECOND], ids=lambda release: release.name)
def test_old_and_current_nodes_reject_each_other_and_keep_serving(
    old: Release, shared: Path, tmp_path: Path, dials: str
) -> None:
    codes = {"old": old.build(shared), "new": CURRENT}
    (tmp_path / "secret").write_text("a secret for this test")
    with MixedCluster("refused", tmp_path, tmp_path / "secret") as cluster:
        first = "new" if dials == "old" else "old"
        nodes = {name: cluster.add(name, codes[name]) for name in (first, dials)}
        for node in nodes.values():
            node.wait_ready(DEADLINE_S)
        until(lambda: all(rejection_lines(node) for node in nodes.values()), "both logs have the reason")
        counter = "dials" if dials == "new" else "openings_failed"
        attempts = status(nodes["new"])["counters"][counter]
        until(lambda: status(nodes["new"])["counters"][counter] > attempts + 1, "it is tried again")
        assert (
            len(rejection_lines(nodes["new"])) == len(rejection_lines(nodes["new"], "release-refused")) == 1
        )

        for name, node in nodes.items():
            assert call(node, "PUT", "/v1/kv/own", name.encode()).status == 201
            assert alive(node).keys() == {name}
        for name, node in nodes.items():
            assert call(node, "GET", "/v1/kv/own").body == name.encode()


def test_leftover_0_2_0_member_does_not_harm_a_current_node(shared: Path, tmp_path: Path) -> None:
    """An operator starts this release before the last node has been upgraded to 0.3.0."""
    (tmp_path / "secret").write_text("a secret for this test")
    with MixedCluster("early", tmp_path, tmp_path / "secret") as cluster:
        old = cluster.add("old", SECOND.build(shared))
        between = cluster.add("between", THIRD.build(shared))
        cluster.wait_converged()
        assert call(old, "PUT", "/v1/kv/kept", b"1").status == 201
        assert call(old, "PUT", "/v1/kv/deleted", b"1").status == 201
        cluster.wait_converged()
        new = cluster.add("new", CURRENT)
        new.wait_ready(DEADLINE_S)
        until(lambda: rejection_lines(new), "the log of the new node names the remedy")
        until(lambda: call(new, "GET", "/v1/kv/deleted").status == 200, "the new node has the data")
        until(lambda: "old" in names(new), "the new node has heard of the old one")
        assert call(new, "DELETE", "/v1/kv/deleted").status == 204
        assert call(new, "POST", "/v1/kv/visits?add=1").problem == "old-member"
        until(lambda: call(old, "GET", "/v1/kv/deleted").status == 404, "0.3.0 has passed the delete on")

        for node in (old, between):
            cluster.stop(node)
            cluster.start(node, CURRENT)
        cluster.wait_converged()
        for node in cluster.nodes:
            assert call(node, "GET", "/v1/kv/kept").body == b"1"
            assert call(node, "GET", "/v1/kv/deleted").status == 404
            assert call(node, "POST", "/v1/kv/visits?add=1").status < 300
