"""A node in the middle of a secret rotation works with older nodes that have a single secret."""

from pathlib import Path

import pytest

from tests.faults.calls import call
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT

pytestmark = pytest.mark.long


def test_a_node_that_also_accepts_the_next_secret_works_with_members_that_know_one(
    released: Code, tmp_path: Path
) -> None:
    one, both = tmp_path / "one", tmp_path / "both"
    one.write_text("the old secret of all\n")
    both.write_text("kvgossip-secrets\nthe old secret of all\nthe new secret of all\n")
    with MixedCluster("secrets", tmp_path, one) as cluster:
        old = cluster.add("old", released)
        cluster.wait_converged()
        cluster.secret = both
        new = cluster.add("new", CURRENT)
        cluster.wait_converged()
        call(old, "PUT", "/v1/kv/a", b"1")
        cluster.wait_converged()
        assert call(new, "GET", "/v1/kv/a").body == b"1"
        cluster.secret = one
        cluster.stop(old)
        cluster.start(old, released)  # now it is the one that dials
        cluster.wait_converged()
