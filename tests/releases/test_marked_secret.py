"""A secret file that begins with a byte-order mark, on some nodes or on all."""

from pathlib import Path

import pytest

from tests.faults.calls import call
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT

pytestmark = pytest.mark.slow

BOM = b"\xef\xbb\xbf"
SECRET = b"a secret for this test\r\n"


def test_node_with_a_bom_in_its_secret_joins_a_cluster_without_one(released: Code, tmp_path: Path) -> None:
    marked, clean = tmp_path / "marked", tmp_path / "clean"
    marked.write_bytes(BOM + SECRET)
    clean.write_bytes(SECRET)
    with MixedCluster("marked", tmp_path, clean) as cluster:
        old = cluster.add("old", released)
        cluster.wait_converged()
        cluster.secret = marked
        new = cluster.add("new", CURRENT)
        cluster.wait_converged()
        call(old, "PUT", "/v1/kv/a", b"1")
        cluster.wait_converged()
        assert call(new, "GET", "/v1/kv/a").body == b"1"
        cluster.stop(new)
        cluster.start(new, CURRENT)
        cluster.wait_converged()


def test_cluster_with_a_bom_in_its_secret_is_upgraded_and_then_drops_the_bom(
    released: Code, tmp_path: Path
) -> None:
    marked, clean = tmp_path / "marked", tmp_path / "clean"
    marked.write_bytes(BOM + SECRET)
    clean.write_bytes(SECRET)
    with MixedCluster("marked", tmp_path, marked) as cluster:
        nodes = [cluster.add("one", released), cluster.add("two", released)]
        cluster.wait_converged()
        call(nodes[0], "PUT", "/v1/kv/before", b"the upgrade")
        for node in nodes:
            cluster.stop(node)
            cluster.start(node, CURRENT)
            cluster.wait_converged()
        cluster.secret = clean
        nodes.append(cluster.add("three", CURRENT))
        cluster.wait_converged()
        cluster.stop(nodes[0])
        cluster.start(nodes[0], CURRENT)
        cluster.wait_converged()
        assert [call(node, "GET", "/v1/kv/before").body for node in nodes] == [b"the upgrade"] * 3
