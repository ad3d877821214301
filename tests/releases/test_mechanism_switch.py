"""A cluster switches between the replication log and rumor mongering in a rolling restart."""

from pathlib import Path

import pytest

from kvgossip.cli.local_cluster import NodeProcess
from tests.faults.calls import has_key, put, status
from tests.faults.failover_clients import FailoverLoad
from tests.releases.nodes import MixedCluster, know_each_other
from tests.releases.release import CURRENT, LAST
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.long

FLAGS = {"default": ("--mechanism", "log"), "rumors": ("--fanout", "2")}


@pytest.mark.parametrize(("before", "after"), [("default", "rumors"), ("rumors", "default")])
def test_writes_of_every_node_reach_all_others_at_each_step(
    before: str, after: str, shared: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log starts on the last release. Periodic anti-entropy is off, so it cannot hide a missed write."""
    monkeypatch.setenv("KVGOSSIP_TUNING_EXCHANGE_INTERVAL_MS", "3600000")
    (tmp_path / "secret").write_text("a secret for this test")
    code, flags = (LAST.build(shared), ()) if before == "default" else (CURRENT, FLAGS[before])
    with MixedCluster("switch", tmp_path, tmp_path / "secret") as cluster:
        for name in ("n1", "n2", "n3", "n4"):
            cluster.add(name, code, flags=flags)
        cluster.wait_converged()
        with FailoverLoad(cluster.nodes, threads=1) as load:
            for count, node in enumerate(cluster.nodes, start=1):
                load.wait_for_writes(5)
                cluster.stop(node)
                cluster.start(node, CURRENT, FLAGS[after])
                node.wait_ready(DEADLINE_S)
                until(lambda: know_each_other(cluster.nodes), "all nodes know each other")
                mechanisms = [status(each)["tuning"]["mechanism"] for each in cluster.nodes]
                assert mechanisms == [after] * count + [before] * (len(mechanisms) - count)
                check_writes_spread(cluster.nodes, f"step-{count}")
        cluster.wait_converged()
        assert not load.failed
        for node in cluster.nodes:
            assert not load.lost_at(node)


def check_writes_spread(nodes: list[NodeProcess], prefix: str) -> None:
    keys = [f"{prefix}/{node.name}" for node in nodes]
    for node, key in zip(nodes, keys, strict=True):
        assert put(node, key, "value").status == 201
    until(lambda: all(has_key(node, key) for node in nodes for key in keys), "every node has every write")
