"""Clusters of releases with a replication log upgrade and downgrade, and the log's names keep working."""

from collections.abc import Sequence
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from kvgossip.cli.local_cluster import NodeProcess
from tests.faults.calls import Client, has_key, put, status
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


@pytest.mark.parametrize(
    ("release_name", "flags"),
    [
        pytest.param("0.11.0", FLAGS["default"], id="0.11.0-log", marks=pytest.mark.every_case),
        pytest.param("0.11.0", FLAGS["rumors"], id="0.11.0-rumors", marks=pytest.mark.every_case),
        pytest.param("0.10.0", (), id="0.10.0-log", marks=pytest.mark.every_case),
        pytest.param("0.10.0", FLAGS["rumors"], id="0.10.0-rumors", marks=pytest.mark.extended),
    ],
)
def test_a_cluster_upgrades_and_downgrades_under_load(
    release_name: str, flags: Sequence[str], cluster: MixedCluster, shared: Path
) -> None:
    old = next(release for release in RELEASES if release.name == release_name).build(shared)
    with cluster:
        nodes = [cluster.add(name, old, flags=flags) for name in NAMES]
        cluster.wait_converged()
        upgraded: list[NodeProcess] = []
        with FailoverLoad(nodes, threads=1) as load:
            for step, (code, node) in enumerate(product((CURRENT, old), nodes)):
                load.wait_for_writes(5)
                restart(cluster, node, code, flags)
                upgraded = [*upgraded, node] if code is CURRENT else upgraded[1:]
                check_gossip_from(upgraded, nodes, f"step-{step}")
                check_majority_writes_and_sessions(nodes, f"session-{step}")
                assert not any(status(each)["counters"].get("frames_refused") for each in nodes)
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


def check_gossip_from(writers: list[NodeProcess], nodes: list[NodeProcess], prefix: str) -> None:
    before = [status(node)["counters"]["rumors_sent"] for node in writers]
    check_writes_spread(nodes, prefix)
    for node, earlier_count in zip(writers, before, strict=True):
        assert status(node)["counters"]["rumors_sent"] > earlier_count, node.name


def check_majority_writes_and_sessions(nodes: list[NodeProcess], key: str) -> None:
    """One session writes at each node in turn, and reads its write at the next."""
    token, path = "new", f"/v1/kv/{key}?max-wait=30"
    for writer, reader in zip(nodes, [*nodes[1:], nodes[0]], strict=True):
        value = writer.name.encode()
        with closing(Client(writer)) as client:
            written = client.call("PUT", f"{path}&copies=majority", value, {"Kv-Session": token})
        assert written.status in (201, 204), written.body
        token = written.headers["kv-session"]
        with closing(Client(reader)) as client:
            assert client.call("GET", path, None, {"Kv-Session": token}).body == value


def check_writes_spread(nodes: list[NodeProcess], prefix: str) -> None:
    keys = [f"{prefix}/{node.name}" for node in nodes]
    for node, key in zip(nodes, keys, strict=True):
        assert put(node, key, "value").status == 201
    until(lambda: all(has_key(node, key) for node in nodes for key in keys), "every node has every write")
