"""What a node does with the entries and the node clock that an exchange delivers."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.repair.exchange_merges import HEAL_MS, ZONE_GOSSIPED_MAX
from kvgossip.replica.writes.pending_batch import FetchOrigin, MergeJob
from tests.replica.manual_replica import QUIET, ManualReplica, kv, with_tuning
from tests.replica.repair.exchanges import exchange, two_nodes


def finish_fetch(node: ManualReplica, update_count: int, now_ms: int = 0) -> bool:
    """Report a durable repair, and return whether its entries are to be gossiped."""
    origin = FetchOrigin(1, 1)
    updates = [(kv(f"k{i}"), 0) for i in range(update_count)]
    job = MergeJob(Address("n2:1"), origin, bytearray(b"\1" * update_count), updates=updates)
    return node.replica.exchanges.merges.finish_fetch(job, origin, now_ms)


@pytest.mark.parametrize("can_merge", [True, False])
def test_initiator_takes_entries_and_clocks_only_while_it_admits_merges(
    monkeypatch: pytest.MonkeyPatch, can_merge: bool
) -> None:
    n1, n2 = two_nodes()
    dot = n2.write(kv("k"), b"v").dot
    monkeypatch.setattr(n1.replica.admission, "can_merge", lambda: can_merge)
    exchange(n1, n2)
    assert n1.bodies(kv("k")) == ([b"v"] if can_merge else [])
    assert n1.replica.group_commit.committed_clock.covers(dot) == can_merge


def test_accepted_push_does_not_mark_a_node_as_dropping_stale_rows() -> None:
    n1, n2 = two_nodes()
    state = n1.replica.horizon_state
    state.observe(GcHorizon(2, n1.replica.group_commit.committed_clock.with_dots([Dot(ReplicaId(7), 1)])))
    n2.replica.horizon_state.observe(state.latest)
    n1.write(kv("k"), b"v")
    exchange(n1, n2)
    assert n2.bodies(kv("k")) == [b"v"]
    assert state.is_behind
    assert not state.is_dropping_stale_rows


def test_only_a_small_repair_is_gossiped() -> None:
    node = ManualReplica(tuning=QUIET)
    assert finish_fetch(node, QUIET.hot_after_exchange_max)
    assert not finish_fetch(node, QUIET.hot_after_exchange_max + 1)


def test_a_larger_repair_is_gossiped_if_it_comes_from_another_zone(monkeypatch: pytest.MonkeyPatch) -> None:
    node = ManualReplica(tuning=QUIET)
    monkeypatch.setattr(node.replica.exchanges.zone_router, "is_in_other_zone", lambda _: True)
    assert finish_fetch(node, ZONE_GOSSIPED_MAX)
    assert not finish_fetch(node, ZONE_GOSSIPED_MAX + 1)


def test_a_limit_of_zero_also_applies_between_zones(monkeypatch: pytest.MonkeyPatch) -> None:
    node = ManualReplica(tuning=with_tuning(hot_after_exchange_max=0))
    monkeypatch.setattr(node.replica.exchanges.zone_router, "is_in_other_zone", lambda _: True)
    assert not finish_fetch(node, 1)


def test_repairs_are_not_gossiped_until_some_time_after_a_large_partition() -> None:
    node = ManualReplica()
    merges = node.replica.exchanges.merges
    merges.handle_partition(is_large=True, now_ms=0)
    assert not finish_fetch(node, 1, now_ms=5_000)
    merges.handle_partition(is_large=False, now_ms=5_000)
    assert not finish_fetch(node, 1, now_ms=5_000 + HEAL_MS - 1)
    assert finish_fetch(node, 1, now_ms=5_000 + HEAL_MS)


@pytest.mark.parametrize("update_count", [0, 1])
def test_zone_router_hears_only_of_repairs_that_changed_something(
    monkeypatch: pytest.MonkeyPatch, update_count: int
) -> None:
    node, senders = ManualReplica(), []
    router = node.replica.exchanges.zone_router
    monkeypatch.setattr(router, "handle_merged", lambda sender, *_, **__: senders.append(sender))
    finish_fetch(node, update_count)
    assert len(senders) == update_count
