"""Cluster-wide aggregates: every node contributes, every node has the result, and idling is cheap."""

import pytest

from kvgossip.model.aggregate import METRICS
from kvgossip.replica.health.reporter import Vitals
from tests.replica.manual_replica import ManualReplica, kv, run

NODES = 5


@pytest.fixture(scope="module")
def nodes() -> list[ManualReplica]:
    """Five nodes with distinct load measurements, 30 seconds after startup."""
    nodes = [ManualReplica(f"n{i}", seeds=["n1"] if i > 1 else []) for i in range(1, NODES + 1)]
    for number, node in enumerate(nodes, 1):
        node.replica.handle_vitals(Vitals(100 * number, 1_000 * number, 10 * number), node.now)
        node.put(kv(f"key {number}"), b"value")
        node.commit()
    run(nodes, 30_000)
    return nodes


def test_no_estimate_exists_before_the_first_epoch() -> None:
    node = ManualReplica()
    assert node.replica.aggregation.aggregate("keys", node.now.monotonic_ms) is None


def test_every_node_estimates_the_cluster_wide_metrics(nodes: list[ManualReplica]) -> None:
    for node in nodes:
        for metric, least, most, total in (
            ("cpu_permille", 100, 500, 1_500),
            ("memory_bytes", 1_000, 5_000, 15_000),
            ("disk_free_bytes", 10, 50, 150),
        ):
            estimate = node.replica.aggregation.aggregate(metric, node.now.monotonic_ms)
            assert estimate is not None
            assert (estimate.minimum, estimate.maximum) == (least, most)
            assert estimate.count == pytest.approx(NODES, rel=0.01)
            assert estimate.sum == pytest.approx(total, rel=0.01)
            assert estimate.average == pytest.approx(total / NODES, rel=0.01)
            assert estimate.error < 0.05


def test_keys_are_read_when_the_epoch_begins(nodes: list[ManualReplica]) -> None:
    """All five keys had replicated by then, although no measurements were reported afterward."""
    estimate = nodes[0].replica.aggregation.aggregate("keys", nodes[0].now.monotonic_ms)
    assert estimate is not None
    assert (estimate.minimum, estimate.maximum) == (NODES, NODES)


def test_unknown_metric_error_lists_the_valid_metrics(nodes: list[ManualReplica]) -> None:
    with pytest.raises(ValueError, match="spoons.*" + ", ".join(METRICS)):
        nodes[0].replica.aggregation.aggregate("spoons", nodes[0].now.monotonic_ms)


@pytest.mark.slow
def test_aggregation_has_its_own_traffic_counters_and_costs_60_bytes_per_second(
    nodes: list[ManualReplica],
) -> None:
    before = [node.replica.status().counters["aggregate_bytes_sent"] for node in nodes]
    run(nodes, 60_000)
    after = [node.replica.status().counters["aggregate_bytes_sent"] for node in nodes]
    sent = [later - earlier for earlier, later in zip(before, after, strict=True)]
    assert 0 < max(sent) <= 60 * 60
    for node in nodes:
        node.replica.check_invariants()
        counters = node.replica.status().counters
        assert counters["aggregate_messages_received"] > 0
        assert counters.get("frames_refused", 0) == 0
