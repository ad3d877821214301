"""The stale filter revokes only TTLs that were canceled here, and drops only data whose expiry is final."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry, next_expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.resurrection import ROW_REPLACED
from kvgossip.model.ids import Address, Key, Kind, ReplicaId, make_collection_key, make_element_key
from kvgossip.replica.writes.pending_batch import FetchOrigin, GiveOrigin, MergeJob
from kvgossip.wire.messages import InlineEntry
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv

PEER = Address("n2:1")
SET = make_collection_key(Kind.SET, b"s")
OLD, NEW = Dot(ReplicaId(7), 1), Dot(ReplicaId(8), 1)
CLEARED_MS = WALL_MS - 30 * 86_400_000
WRITTEN_MS = CLEARED_MS - 1_000
WRITTEN = timestamp_at(WRITTEN_MS)


def node_after_gc() -> ManualReplica:
    """Return a node that has applied the write ``OLD`` and collected its row."""
    node = ManualReplica()
    components = node.replica._components
    components.group_commit.stage_dots([OLD])
    node.write(kv("commit"), b"1")
    horizon = GcHorizon(
        2, node.replica.group_commit.committed_clock, timestamp_at(WALL_MS), CLEARED_MS, CLEARED_MS
    )
    components.horizon_state.observe(horizon)
    assert node.replica.horizon_state.effective == horizon
    return node


def ttl_row(dot: Dot, at_ms: int, written_ms: int = WRITTEN_MS) -> CollectionExpiry:
    return CollectionExpiry(next_expiry(None, dot, timestamp_at(written_ms), at_ms, wall_ms=written_ms))


def fetch(node: ManualReplica, key: Key, remote: Entry, *, is_sender_behind: bool) -> Entry | None:
    """Merge ``remote`` as if anti-entropy had fetched it, and return what is stored afterward."""
    origin = FetchOrigin(1, 1, node.replica.horizon_state.effective.id, is_sender_behind)
    entries = (InlineEntry(key, encode_entry(remote)),)
    node.replica._components.merger.begin(PEER, origin, entries, (), node.now)
    node.write(kv("commit"), b"1")
    return node.replica.rows.get(key)


def filter_push(
    node: ManualReplica, key: Key, remote: Entry, *, is_sender_behind: bool
) -> tuple[Entry | None, int | None]:
    """Return what the filter leaves of a pushed entry, and the verdict for its sender."""
    components = node.replica._components
    origin = GiveOrigin(
        1, 1, horizon_id=node.replica.horizon_state.effective.id, is_sender_behind=is_sender_behind
    )
    job = MergeJob(PEER, origin, bytearray(1))
    summary = components.group_commit.find_summary(key, {})
    filtered, _ = components.stale_filter.apply(job, 0, key, summary, remote, node.now)
    return filtered, job.stale_results.get(0)


def test_ttl_that_was_collected_before_it_ran_out_is_revoked() -> None:
    stored = fetch(node_after_gc(), SET, ttl_row(OLD, WALL_MS + 1_000), is_sender_behind=True)
    assert isinstance(stored, CollectionExpiry)
    assert stored.expiry.at_ms == NO_TTL


def test_sender_keeps_a_ttl_that_was_collected_after_it_ran_out() -> None:
    assert filter_push(node_after_gc(), SET, ttl_row(OLD, CLEARED_MS), is_sender_behind=True) == (None, None)


def test_ttl_that_is_still_stored_is_not_revoked() -> None:
    node, row = node_after_gc(), ttl_row(NEW, WALL_MS + 1_000)
    assert fetch(node, SET, row, is_sender_behind=True) == row
    assert filter_push(node, SET, row, is_sender_behind=True) == (row, None)


def test_collectable_ttl_row_is_merged_only_into_an_existing_row() -> None:
    node, removal = node_after_gc(), ttl_row(OLD, NO_TTL)
    assert fetch(node, SET, removal, is_sender_behind=False) is None
    earlier = ttl_row(NEW, WALL_MS + 1_000, written_ms=WRITTEN_MS - 1)
    assert fetch(node, SET, earlier, is_sender_behind=False) == earlier
    assert fetch(node, SET, removal, is_sender_behind=False) == earlier.merge(removal)


def test_element_of_a_set_without_a_ttl_is_kept() -> None:
    element = MvRegister(VersionVector.up_to([NEW]), (Sibling(NEW, WRITTEN, Value(b"")),))
    assert fetch(node_after_gc(), make_element_key(SET, b"e"), element, is_sender_behind=False) == element


@pytest.mark.parametrize("dot", [OLD, NEW], ids=["collected", "never seen"])
def test_expired_value_becomes_a_tombstone_only_if_the_horizon_covers_it(dot: Dot) -> None:
    expired = LwwRegister(dot, WRITTEN, Value(b"v", "", CLEARED_MS))
    expected = (expired.without_value(), ROW_REPLACED) if dot == OLD else (expired, None)
    assert filter_push(node_after_gc(), kv("a"), expired, is_sender_behind=False) == expected
