"""``HorizonsCoverDeletes`` on scripted histories, in which n1 deletes a write and collects the tombstone."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.counter_shards import CounterShard
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.store.interface import CommitBatch, RowChange
from tests.sim.scripted_history import KV, ScriptedHistory, clock, dot, kv
from tests.simulation.checkers.collected_deletes import HorizonsCoverDeletes
from tests.simulation.clients.counter_clients import COUNTER_KEYS
from tests.simulation.world.checker import Violation
from tests.simulation.world.oracle.disk_view import GC_HORIZON_RECORD, LATEST_HORIZON_RECORD, writes_in
from tests.simulation.world.oracle.gc_log import GcLog

WRITE, DELETE = dot(3, 1), dot(1, 1)
VALUE, TOMBSTONE = kv(WRITE, 1, b"v"), kv(DELETE, 2, None)


def horizon(number: int, *dots: Dot) -> GcHorizon:
    return GcHorizon(number, clock(*dots), Timestamp(9))


def commit(run: ScriptedHistory, node: int, batch: CommitBatch) -> None:
    run.checker.on_durable(run.oracle.apply(f"n{node}", batch))


def hear(run: ScriptedHistory, node: int, latest: GcHorizon) -> None:
    commit(run, node, CommitBatch(meta={LATEST_HORIZON_RECORD: latest.encode()}))


def deleted() -> ScriptedHistory:
    run = ScriptedHistory(HorizonsCoverDeletes)
    run.persist(3, {KV: VALUE}, WRITE)
    run.persist(1, {KV: TOMBSTONE}, DELETE)
    return run


def collect(run: ScriptedHistory, *seen: Dot) -> ScriptedHistory:
    removal = RowChange(KV, 0, None, None, 0)
    commit(run, 1, CommitBatch([removal], meta={GC_HORIZON_RECORD: horizon(2, *seen).encode()}))
    return run


def test_a_clock_without_its_horizon_is_reported() -> None:
    with pytest.raises(Violation, match=r"n2 covers .* latest horizon"):
        collect(deleted(), WRITE, DELETE).persist(2, {}, WRITE, DELETE)


def test_a_node_that_has_only_heard_of_the_horizon_may_cover_the_delete() -> None:
    run = collect(deleted(), WRITE, DELETE)
    hear(run, 2, horizon(2, WRITE, DELETE))
    run.persist(2, {}, WRITE, DELETE)
    with pytest.raises(Violation, match="horizon 3"):
        hear(run, 2, horizon(3))


def test_a_node_with_the_tombstone_or_a_later_write_need_not_know_the_horizon() -> None:
    run = collect(deleted(), WRITE, DELETE)
    run.persist(2, {KV: TOMBSTONE}, DELETE)
    run.persist(2, {KV: kv(dot(2, 1), 3, b"new")}, dot(2, 1))


def test_a_deleted_write_is_reported_once_the_clock_covers_the_delete() -> None:
    run = collect(deleted(), WRITE, DELETE)
    hear(run, 3, horizon(2, WRITE, DELETE))
    with pytest.raises(Violation, match=r"n3 covers .* deleted write"):
        run.persist(3, {}, DELETE)


def test_a_deleted_counter_that_has_expired_is_reported_only_if_its_ttl_is_extended() -> None:
    key, shard = COUNTER_KEYS[0], CounterShard(WRITE.writer, WRITE.counter, 1, Timestamp(1), 0, 0, ())
    latest = GcHorizon(2, clock(WRITE, DELETE), Timestamp(9), expired_ms=5)
    run = ScriptedHistory(HorizonsCoverDeletes)
    run.persist(3, {key: CounterEntry(None, (shard,), Expiry(WRITE, Timestamp(1), 4, Timestamp(0)))}, WRITE)
    run.persist(1, {key: CounterEntry(TOMBSTONE, (shard.after_reset(),), None)}, DELETE)
    commit(run, 1, CommitBatch([RowChange(key, 0, None, None, 0)], meta={GC_HORIZON_RECORD: latest.encode()}))
    hear(run, 3, latest)
    run.persist(3, {}, DELETE)
    extended = CounterEntry(None, (shard,), Expiry(dot(3, 2), Timestamp(1), 6, Timestamp(0)))
    with pytest.raises(Violation, match=r"n3 covers .* deleted write"):
        run.persist(3, {key: extended}, dot(3, 2))


def test_a_collection_is_checked_against_the_other_nodes() -> None:
    run = deleted()
    run.persist(3, {}, DELETE)
    with pytest.raises(Violation, match=r"n3 covers .* deleted write"):
        collect(run, WRITE, DELETE)


def test_a_write_that_the_horizon_lacks_counts_as_new() -> None:
    collect(deleted(), DELETE).persist(1, {KV: VALUE}, WRITE)
    with pytest.raises(Violation, match=r"n1 covers .* deleted write"):
        collect(deleted(), WRITE, DELETE).persist(1, {KV: VALUE}, WRITE)


@pytest.mark.parametrize("is_unseen", [False, True])
def test_one_node_that_collects_without_the_write_suffices_to_make_it_new(is_unseen: bool) -> None:
    log = GcLog(clock)
    log.add_register(KV, TOMBSTONE, clock(DELETE) if is_unseen else clock(WRITE, DELETE))
    log.add_register(KV, TOMBSTONE, clock(WRITE, DELETE))
    assert log.was_unseen_at_gc(WRITE, *writes_in(KV, TOMBSTONE)) == is_unseen
