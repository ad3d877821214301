"""The edge cases of staging a TTL renewal, which the random traces of ``test_fast_paths`` do not reach."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, timestamp_at
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.writes.operations import Condition, Increment, Touch, Write
from kvgossip.replica.writes.staging_area import PREFETCH_ROWS
from kvgossip.wire.messages import InlineEntry, RumorPush
from tests.replica.manual_replica import WALL_MS, ManualReplica, as_release_0_1_0, kv, run
from tests.replica.watches.watch_client import caught_up_client, take_changes

KEY, STAMP, EXPIRES_MS = kv("a"), timestamp_at(WALL_MS), WALL_MS + 60_000
PUT = LwwRegister(Dot(7, 1), STAMP, Value(b"text"))
FIRST, SECOND, THIRD = (PUT.with_touch(Dot(8, n), STAMP + n, EXPIRES_MS + n) for n in (1, 2, 3))
NEW_PUT = SECOND._replace(dot=Dot(7, 2), timestamp=STAMP + 1)


def push(node, *entries, sequence=2):
    peer = ManualReplica("n2", start=2)
    node.meet(peer)
    node.commit()
    node.receive(peer, RumorPush(sequence, tuple(InlineEntry(KEY, encode_entry(e)) for e in entries), ()))


def node_with(entry):
    node = ManualReplica()
    push(node, entry, sequence=1)
    node.commit()
    assert node.replica.rows.get(KEY) == entry
    return node


@pytest.mark.parametrize(("etag", "outcome"), [("*", Written), ("other", Rejected)])
def test_renewal_checks_its_condition(etag, outcome):
    assert type(node_with(FIRST).apply(Touch(KEY, EXPIRES_MS, Condition(if_match=(etag,))))) is outcome


@pytest.mark.parametrize(("timestamp", "outcome"), [(TIMESTAMP_MAX - 1, Written), (TIMESTAMP_MAX, Rejected)])
def test_renewal_needs_a_higher_timestamp(timestamp, outcome):
    node = node_with(PUT.with_touch(Dot(8, 1), timestamp, EXPIRES_MS))
    assert type(node.apply(Touch(KEY, EXPIRES_MS))) is outcome


def test_renewed_integer_becomes_a_counter():
    node = node_with(FIRST._replace(value=Value(b"10", "", EXPIRES_MS)))
    node.apply(Touch(KEY, EXPIRES_MS))
    assert isinstance(node.replica.rows.get(KEY), CounterEntry)


def test_renewals_of_a_stored_and_a_staged_row_need_no_full_merge(monkeypatch):
    node = node_with(FIRST)
    monkeypatch.delattr("kvgossip.replica.merging.entry_stager._merge_row")
    push(node, SECOND)
    node.receive(ManualReplica("n2", start=2), RumorPush(3, (InlineEntry(KEY, encode_entry(THIRD)),), ()))
    node.commit()
    assert node.replica.rows.get(KEY) == THIRD


def test_touched_tombstone_is_not_renewed():
    assert node_with(FIRST._replace(value=None)).apply(Touch(KEY, EXPIRES_MS)) == NoChange()


@pytest.mark.parametrize(
    ("entries", "winner"),
    [
        pytest.param([SECOND, THIRD], THIRD, id="in order"),
        pytest.param([THIRD, SECOND], THIRD, id="out of order"),
        pytest.param([NEW_PUT, THIRD], NEW_PUT, id="touch of a replaced value"),
        pytest.param([PUT.with_touch(Dot(6, 1), STAMP + 1, EXPIRES_MS)], FIRST, id="equal timestamps"),
        pytest.param([SECOND._replace(value=None)], SECOND._replace(value=None), id="tombstone"),
    ],
)
def test_push_of_touches_stores_the_winner(entries, winner):
    node = node_with(FIRST)
    push(node, *entries)
    node.commit()
    assert node.replica.rows.get(KEY) == winner
    node.store.check_invariants()


def test_touch_of_a_later_value_keeps_concurrent_increments():
    node, remote = ManualReplica(wall_ms=WALL_MS - 5), FIRST._replace(value=Value(b"10", "", EXPIRES_MS))
    node.apply(Increment(KEY, 1))
    expected = merge_entries(node.replica.rows.get(KEY), remote)
    push(node, remote)
    node.commit()
    assert node.replica.rows.get(KEY) == expected != remote


def test_renewal_indexes_a_row_that_the_gc_index_lacks():
    node = ManualReplica(store=as_release_0_1_0(node_with(FIRST).store), start=3)
    push(node, SECOND)
    (change,) = node.commits[0].changes
    assert (change.old_gc_deadline, change.gc_deadline) == (0, SECOND.value.expires_ms)


@pytest.mark.parametrize(
    ("entry", "event_count"),
    [
        (SECOND, 0),
        (SECOND._replace(value=Value(b"other", "", EXPIRES_MS)), 1),
        (PUT.with_touch(Dot(8, 2), STAMP + 2, WALL_MS), 1),
    ],
    ids=["renewal", "another value under the same dot", "expired"],
)
def test_watch_reports_a_touch_only_if_readers_see_a_change(entry, event_count):
    node = node_with(FIRST)
    client = caught_up_client(node)
    push(node, entry)
    assert node.commits[0].changes[0].is_ttl_only == (not event_count)
    node.commit()
    assert len(take_changes(client)) == event_count


def test_anti_entropy_replaces_a_corrupt_row_with_a_touched_value():
    node, peer = ManualReplica(), ManualReplica("n2", seeds=["n1"], start=2)
    node.write(KEY, b"text")
    run([node, peer], 3_000)
    node.store._rows[KEY] = node.store.get(KEY)[:20]
    peer.submit([Write(KEY, Value(b"new")), Touch(KEY, EXPIRES_MS)])
    run([node, peer], 10_000)
    assert node.bodies(KEY) == [b"new"]
    node.store.check_invariants()


@pytest.mark.parametrize(("size", "read_count"), [(1, 2), (100, 1)])
def test_prefetch_stops_at_large_rows_and_the_rest_is_still_renewed(monkeypatch, size, read_count):
    monkeypatch.setattr("kvgossip.replica.writes.staging_area.SCAN_BYTES", 100 * PREFETCH_ROWS)
    node, peer, reads = ManualReplica(), ManualReplica("n2", start=2), []
    node.meet(peer)
    get_many = node.store.get_many
    monkeypatch.setattr(node.store, "get_many", lambda keys: reads.append(keys) or get_many(keys))
    puts = {
        kv(str(n)): LwwRegister(Dot(7, n), STAMP, Value(bytes(size))) for n in range(1, PREFETCH_ROWS + 2)
    }
    for sequence in (1, 2):
        rows = {
            key: encode_entry(
                put.with_touch(Dot(7 + sequence, put.dot.counter), STAMP + sequence, EXPIRES_MS)
            )
            for key, put in puts.items()
        }
        reads.clear()
        node.receive(
            peer, RumorPush(sequence, tuple(map(InlineEntry, rows, rows.values(), strict=False)), ())
        )
        node.commit()
    assert len(reads) == read_count
    assert get_many(list(rows)) == list(rows.values())
