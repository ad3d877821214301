"""Manually driven replicas that collect their tombstones within seconds."""

import pytest

from kvgossip.model.ids import Key
from tests.replica.manual_replica import ManualReplica, kv, mv, start_cluster, with_tuning

FAST_GC = with_tuning(
    frontier_interval_ms=1_200,
    expired_kept_ms=1_000,
    clock_drift_ms_max=500,
    exchange_interval_ms=1_000,
    probe_interval_ms=500,
)
EACH_KIND = pytest.mark.parametrize("key", [kv("a"), mv("a")], ids=["kv", "mv"])


def fast_gc_node(name: str = "n1", *seeds: str, start: int = 1, **options: object) -> ManualReplica:
    return ManualReplica(name, seeds=seeds, tuning=FAST_GC, start=start, **options)  # type: ignore[arg-type]


def three_node_cluster() -> list[ManualReplica]:
    return start_cluster(3, tuning=FAST_GC)


def is_collected(node: ManualReplica, key: Key) -> bool:
    """True if nothing is left of a key, not even a tombstone."""
    return node.replica.rows.get(key) is None
