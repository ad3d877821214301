"""A cluster changes between the replication log and gossip, in an upgrade or in a rolling restart."""

from collections.abc import Sequence
from itertools import product
from pathlib import Path

import pytest

from kvgossip.cli.local_cluster import NodeProcess
from tests.faults.calls import has_key, put, status
from tests.faults.failover_clients import FailoverLoad
from tests.releases.nodes import Code, MixedCluster, know_each_other
from tests.releases.release import CURRENT, RELEASES
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.long

NAMES = ("n1", "n2", "n3", "n4")
FLAGS = {"default": ("--mechanism", "log"), "rumors": ("--fanout", "2")}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MixedCluster:
    """Periodic anti-entropy is off, so it cannot hide a missed write."""
    monkeypatch.setenv("KVGOSSIP_TUNING_EXCHANGE_INTERVAL_MS", "3600000")
    (tmp_path / "secret").write_text("a secret for this test")
    return MixedCluster("switch", tmp_path, tmp_path / "secret")


def test_five_nodes_without_flags_deliver_by_rumor(cluster: MixedCluster) -> None:
    with cluster:
        nodes = [cluster.add(name, CURRENT) for name in (*NAMES, "n5")]
        cluster.wait_converged()
        check_writes_spread(nodes, "first")
        for node in map(status, nodes):
            assert node["tuning"].items() >= {"mechanism": "rumors", "fanout": 4, "own_fanout": 4}.items()
            assert node["received"]["rumors"]["entries"] > 0
            assert node["received"]["log"]["entries"] == node["counters"]["log_entries_sent"] == 0


@pytest.mark.parametrize("flags", [(), FLAGS["rumors"]], ids=["log", "rumors"])
def test_a_cluster_of_0_10_0_upgrades_and_downgrades_under_load(
    flags: Sequence[str], cluster: MixedCluster, shared: Path
) -> None:
    """Upgraded nodes use the log while an older member is alive, and gossip otherwise."""
    old = next(release for release in RELEASES if release.name == "0.10.0").build(shared)
    with cluster:
        nodes = [cluster.add(name, old, flags=flags) for name in NAMES]
        cluster.wait_converged()
        upgraded: list[NodeProcess] = []
        with FailoverLoad(nodes, threads=1) as load:
            for step, (code, node) in enumerate(product((CURRENT, old), nodes)):
                load.wait_for_writes(5)
                restart(cluster, node, code, flags)
                upgraded = [*upgraded, node] if code is CURRENT else upgraded[1:]
                check_mechanism(upgraded, nodes, f"step-{step}", uses_log=upgraded != nodes)
        check_no_loss(cluster, load)


@pytest.mark.parametrize(
    ("before", "after"),
    [("default", "rumors"), pytest.param("rumors", "default", marks=pytest.mark.extended)],
)
def test_writes_of_every_node_reach_all_others_at_each_step(
    before: str, after: str, cluster: MixedCluster
) -> None:
    with cluster:
        for name in NAMES:
            cluster.add(name, CURRENT, flags=FLAGS[before])
        cluster.wait_converged()
        with FailoverLoad(cluster.nodes, threads=1) as load:
            for count, node in enumerate(cluster.nodes, start=1):
                load.wait_for_writes(5)
                restart(cluster, node, CURRENT, FLAGS[after])
                mechanisms = [status(each)["tuning"]["mechanism"] for each in cluster.nodes]
                assert mechanisms == [after] * count + [before] * (len(mechanisms) - count)
                check_writes_spread(cluster.nodes, f"step-{count}")
        check_no_loss(cluster, load)


def restart(cluster: MixedCluster, node: NodeProcess, code: Code, flags: Sequence[str]) -> None:
    cluster.stop(node)
    cluster.start(node, code, flags)
    node.wait_ready(DEADLINE_S)
    until(lambda: know_each_other(cluster.nodes), "all nodes know each other")


def check_no_loss(cluster: MixedCluster, load: FailoverLoad) -> None:
    cluster.wait_converged()
    assert not load.failed
    for node in cluster.nodes:
        assert not load.lost_at(node)


def check_mechanism(
    writers: list[NodeProcess], nodes: list[NodeProcess], prefix: str, *, uses_log: bool
) -> None:
    if not uses_log:
        until(lambda: not any(status(node)["log_queue"] for node in writers), "the logs are idle")
    before = [status(node)["counters"] for node in writers]
    check_writes_spread(nodes, prefix)
    for node, earlier in zip(writers, before, strict=True):
        counters = status(node)["counters"]
        assert (counters["log_entries_sent"] > earlier["log_entries_sent"]) == uses_log, node.name
        assert uses_log or counters["rumors_sent"] > earlier["rumors_sent"], node.name


def check_writes_spread(nodes: list[NodeProcess], prefix: str) -> None:
    keys = [f"{prefix}/{node.name}" for node in nodes]
    for node, key in zip(nodes, keys, strict=True):
        assert put(node, key, "value").status == 201
    until(lambda: all(has_key(node, key) for node in nodes for key in keys), "every node has every write")
