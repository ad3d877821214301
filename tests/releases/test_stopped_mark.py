"""A release before 0.8.0 stores and relays the mark of a stopped member, and is itself never marked."""

from pathlib import Path

import pytest

from kvgossip.cli.local_cluster import NodeProcess
from tests.faults.calls import call
from tests.releases.nodes import MixedCluster
from tests.releases.release import CURRENT, SEVENTH, THIRD, Release
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.long


def departed(node: NodeProcess) -> dict[str, bool | None]:
    """Return whether each member that has left is stopped, or None if the node does not say."""
    members = call(node, "GET", "/v1/cluster/members").json()["members"]
    return {member["name"]: member.get("is_stopped") for member in members if member["state"] == "left"}


@pytest.mark.parametrize(
    "earlier", [pytest.param(THIRD, marks=pytest.mark.extended), SEVENTH], ids=lambda release: release.name
)
def test_the_mark_passes_through_an_earlier_release_and_its_disk(
    earlier: Release, shared: Path, tmp_path: Path
) -> None:
    released = earlier.build(shared)
    (tmp_path / "secret").write_text("a secret for this test")
    with MixedCluster("stopped", tmp_path, tmp_path / "secret") as cluster:
        old, stopped = cluster.add("old", released), cluster.add("stopped", CURRENT)
        cluster.wait_converged()
        cluster.stop(stopped)
        until(lambda: "stopped" in departed(old), "the earlier release knows of the stop")
        assert call(old, "PUT", "/v1/kv/k?copies=all", b"1").status == 201
        cluster.stop(old)
        cluster.start(old, released)
        new = cluster.add("new", CURRENT)
        new.wait_ready(DEADLINE_S)
        until(lambda: departed(new) == {"stopped": True}, "the mark has reached a new member")
        old.wait_ready(DEADLINE_S)
        cluster.stop(old)
        until(lambda: departed(new) == {"stopped": True, "old": False}, "the earlier release has left")
        assert call(new, "PUT", "/v1/kv/k?copies=all&max-wait=0.05", b"2").status == 202

        cluster.start(stopped, released)  # a downgrade
        until(lambda: "stopped" not in departed(new), "the mark has ended")
