"""Rows that reach a node after it has collected them do not keep Merkle roots apart for long."""

from dataclasses import replace

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key
from kvgossip.replica.writes.operations import Touch, Write
from tests.replica.manual_replica import (
    ManualReplica,
    is_exchange_open,
    kv,
    mv,
    roots,
    run,
    start_cluster,
    with_tuning,
)
from tests.suites import cases

GRACE_MS = 30_000
TUNING = with_tuning(
    frontier_interval_ms=1_200, expired_kept_ms=GRACE_MS, exchange_interval_ms=1_000, probe_interval_ms=3_000
)


def advance_gc_horizon(nodes: list[ManualReplica]) -> None:
    nodes[0].write(kv("deleted"), None)
    run(nodes, 5_000)
    assert all(node.replica.rows.get(kv("deleted")) is None for node in nodes)


def next_sweep_ms(node: ManualReplica) -> int:
    """The wall time of a sweep for expired values that is at least a minute away."""
    return (node.now.wall_ms // (2 * GRACE_MS) + 2) * 2 * GRACE_MS


@pytest.mark.slow
@pytest.mark.parametrize("key", [kv("a"), mv("a")], ids=["kv", "mv"])
@cases("initiator", [0, 1], ids=["the other node opens", "the restarted node opens"], ci=1)
def test_node_restarted_during_a_sweep_soon_removes_the_expired_values(key: Key, initiator: int) -> None:
    nodes = start_cluster(2, 2_000, tuning=TUNING)
    sweep_ms = next_sweep_ms(nodes[0])
    nodes[0].begin(Write(key, Value(b"x", "", sweep_ms - GRACE_MS - 1)))
    nodes[0].begin(Write(kv("later"), Value(b"x", "", sweep_ms + 10 * GRACE_MS)))
    advance_gc_horizon(nodes)
    run(nodes, sweep_ms - nodes[0].now.wall_ms - 3_000)
    nodes[1] = nodes[1].crash_and_restart(start=3, seeds=("n1",))
    run(nodes, 2_900)
    run(nodes, 7_000, drops=lambda send: send.to == nodes[initiator].address and is_exchange_open(send))
    assert [node.replica.rows.get(key) for node in nodes] == [None, None]
    assert [node.bodies(kv("later")) for node in nodes] == [[b"x"]] * 2
    assert len(roots(nodes)) == 1
    for node in nodes:
        node.replica.check_invariants()


@pytest.mark.slow
def test_a_node_that_missed_a_sweep_does_not_wait_for_the_periodic_exchange() -> None:
    nodes = start_cluster(2, 2_000, tuning=replace(TUNING, exchange_interval_ms=600_000))
    sweep_ms = next_sweep_ms(nodes[0])
    nodes[0].begin(Write(kv("a"), Value(b"x", "", sweep_ms - GRACE_MS - 1)))
    advance_gc_horizon(nodes)
    run(nodes, sweep_ms - nodes[0].now.wall_ms - 5_000)
    nodes[1] = nodes[1].crash_and_restart(start=3, seeds=("n1",))
    run(nodes, 5_500)
    assert [node.replica.rows.get(kv("a")) is None for node in nodes] == [True, False]
    run(nodes, 3_500)
    assert [node.replica.rows.get(kv("a")) for node in nodes] == [None, None]


@pytest.mark.slow
@pytest.mark.parametrize("ttl_ms", [-GRACE_MS // 2, 10 * GRACE_MS], ids=["just expired", "live"])
def test_lost_value_is_repaired_unless_a_sweep_may_have_removed_it(ttl_ms: int) -> None:
    n1, other = nodes = start_cluster(2, 2_000, tuning=TUNING)
    sweep_ms = next_sweep_ms(n1)
    n1.begin(Write(kv("a"), Value(b"x", "", sweep_ms + ttl_ms)))
    advance_gc_horizon(nodes)
    run(nodes, sweep_ms - n1.now.wall_ms + 1_000)
    entry, group_commit = n1.replica.rows.get(kv("a")), other.replica.group_commit
    summary = group_commit.find_summary(kv("a"), {})
    assert summary is not None
    group_commit.stage_removal(kv("a"), summary)
    other.write(kv("b"), b"1")
    assert other.replica.rows.get(kv("a")) is None
    run(nodes, 5_000)
    assert [node.replica.rows.get(kv("a")) for node in nodes] == [entry] * 2


def test_an_element_that_becomes_a_tombstone_in_a_merge_is_collected_within_seconds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A slow member still has an element of an expired set, and sends it to its peer."""
    collection = make_collection_key(Kind.SET, b"session")
    element = make_element_key(collection, b"ada")
    n1, slow = nodes = start_cluster(2, 2_000, tuning=TUNING)
    n1.write(element, b"")
    n1.begin(Touch(collection, n1.now.wall_ms + 500))
    run(nodes, GRACE_MS - 2_000)
    scanner = slow.replica._components.tombstone_collector._scanner
    monkeypatch.setattr(scanner, "_step_elements", lambda scan, now: scanner._element_scans.popleft())
    monkeypatch.setattr(slow.replica.gc_coordinator, "_read_cleared_ms", lambda: 0)
    while not n1.replica.horizon_state.effective.expired_ms > n1.replica.rows.get(collection).expiry.at_ms:
        run(nodes, 100)
    for node in nodes:  # prevent a later GC horizon from starting another sweep
        monkeypatch.setattr(node.replica.gc_coordinator, "_should_start_round", lambda: False)
    run(nodes, 8_000)
    assert [node.replica.rows.get(element) for node in nodes] == [None, None]
    assert len(roots(nodes)) == 1
