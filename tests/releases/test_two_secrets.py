"""A node in the middle of a secret rotation works with the last release's nodes that have a single secret."""

from pathlib import Path

import pytest

from tests.faults.calls import call
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT
from tests.secret_rotation import check_tokens_are_accepted, rotation_files

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "secret", [b"the old secret of all\n", b"the old secret of all,\nwrapped\n"], ids=["one line", "wrapped"]
)
def test_a_node_that_also_accepts_the_next_secret_works_with_members_that_know_one(
    released: Code, secret: bytes, tmp_path: Path
) -> None:
    one, both = tmp_path / "one", tmp_path / "both"
    one.write_bytes(secret)
    both.write_bytes(rotation_files(tmp_path, secret, b"the new secret of all\n")[0])
    with MixedCluster("secrets", tmp_path, one) as cluster:
        old = cluster.add("old", released)
        cluster.wait_converged()
        cluster.secret = both
        new = cluster.add("new", CURRENT)
        cluster.wait_converged()
        call(old, "PUT", "/v1/kv/a", b"1")
        cluster.wait_converged()
        assert call(new, "GET", "/v1/kv/a").body == b"1"
        check_tokens_are_accepted(old, new)
        check_tokens_are_accepted(new, old)
        cluster.secret = one
        cluster.stop(old)
        cluster.start(old, released)  # now it is the one that dials
        cluster.wait_converged()
