"""Nodes older than 0.3.0 are rejected. Both sides log the reason and keep their data."""

from contextlib import ExitStack
from itertools import permutations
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


@pytest.mark.parametrize("old", [FIRST, SECOND], ids=lambda release: release.name)
def test_old_and_current_nodes_reject_each_other_and_keep_serving(
    old: Release, shared: Path, tmp_path: Path
) -> None:
    """Each version dials in one of two pairs, which run together because a retry takes seconds."""
    codes = {"old": old.build(shared), "new": CURRENT}
    (tmp_path / "secret").write_text("a secret for this test")
    with ExitStack() as stack:
        pairs = {}
        for first, dials in permutations(codes):
            (tmp_path / dials).mkdir()
            cluster = stack.enter_context(MixedCluster("refused", tmp_path / dials, tmp_path / "secret"))
            pairs[dials] = {name: cluster.add(name, codes[name]) for name in (first, dials)}
        everyone = [node for nodes in pairs.values() for node in nodes.values()]
        for node in everyone:
            node.wait_ready(DEADLINE_S)
        until(lambda: all(map(rejection_lines, everyone)), "all logs have the reason")

        def attempts(dials: str) -> int:
            return status(pairs[dials]["new"])["counters"]["dials" if dials == "new" else "openings_failed"]

        before = {dials: attempts(dials) for dials in pairs}
        until(lambda: all(attempts(dials) > before[dials] + 1 for dials in pairs), "it is tried again")
        for nodes in pairs.values():
            new = nodes["new"]
            assert len(rejection_lines(new)) == len(rejection_lines(new, "release-refused")) == 1

        for node in everyone:
            assert call(node, "PUT", "/v1/kv/own", node.name.encode()).status == 201
            assert alive(node).keys() == {node.name}
        for node in everyone:
            assert call(node, "GET", "/v1/kv/own").body == node.name.encode()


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
