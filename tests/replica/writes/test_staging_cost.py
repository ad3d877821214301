"""Budgets for the function calls that stage a write, 10% above the counts, and for the reads of a merge."""

import pytest

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_element_key, make_key
from kvgossip.replica.writes.operations import Change, Increment, Touch, Write
from kvgossip.wire.messages import InlineEntry, RumorPush
from tests.api.http.call_counts import count_calls
from tests.replica.manual_replica import ManualReplica, kv

MAP = make_key(Kind.MAP, b"session")
NAMES = "abcdefghijklmnop"
FIELD_WRITES = [Write(make_element_key(MAP, name.encode()), Value(b"v")) for name in NAMES]
INCREMENTS = [Increment(kv(name), 1) for name in NAMES]
RENEWAL = Touch(kv("a"), TIMESTAMP_MS_MAX)


@pytest.mark.parametrize(
    ("changes", "has_ttl", "calls_max"),
    [(FIELD_WRITES, False, 97), (FIELD_WRITES, True, 114), (INCREMENTS, False, 152), (INCREMENTS, True, 234)],
    ids=["field", "field of a map with a TTL", "counter", "counter with a TTL"],
)
def test_repeated_write_stays_within_call_budget(
    changes: list[Change], has_ttl: bool, calls_max: int
) -> None:
    node = ManualReplica()
    touches = [Touch(key, node.now.wall_ms + 60_000) for key in (MAP, *map(kv, NAMES))] if has_ttl else []
    node.apply_all([*changes, *touches])

    def write_again() -> None:
        node.replica.write(changes, node.now)

    assert 30 < count_calls(write_again) / len(changes) <= calls_max


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([RENEWAL], ["get_many"]),
        ([Touch(kv("a"), 0)], ["get_many"]),
        ([Write(kv("a"), Value(b"new")), RENEWAL], ["get_many"]),
        ([Write(kv("c"), Value(b"new")), Touch(kv("c"), TIMESTAMP_MS_MAX)], ["get_many"]),
        ([Write(kv("a"), Value(b"new"))], ["get_summaries"]),
        ([Increment(kv("b"), 1)], ["get_summaries", "get"]),
        (FIELD_WRITES[:1], ["get_summaries", "get", "get"]),  # the field, and the expiry of its map
    ],
    ids=["renewal", "persist", "put and touch", "new key and touch", "put", "counter", "field"],
)
def test_merge_reads_nothing_twice(monkeypatch, changes, expected):
    sender, receiver, reads = ManualReplica(), ManualReplica("n2", start=2), []
    receiver.meet(sender)

    def replicate(sequence, changes):
        sender.apply_all(changes)
        keys = sorted({change.key for change in changes})
        entries = tuple(InlineEntry(key, sender.store.get(key)) for key in keys)
        receiver.receive(sender, RumorPush(sequence, entries, ()))

    def spy(name, read):
        return lambda keys: reads.extend([name] * bool(keys)) or read(keys)

    replicate(1, [Write(kv("a"), Value(b"old")), RENEWAL, Increment(kv("b"), 1), FIELD_WRITES[0]])
    receiver.commit()
    for name in ("get", "get_many", "get_summaries"):
        monkeypatch.setattr(receiver.store, name, spy(name, getattr(receiver.store, name)))
    replicate(2, changes)
    assert reads == expected
    receiver.commit()
    assert receiver.store.get(changes[0].key) == sender.store.get(changes[0].key)


@pytest.mark.parametrize(("touch_count", "calls_max"), [(0, 153), (1, 98)], ids=["first", "repeated"])
def test_renewal_stays_within_call_budget(touch_count: int, calls_max: int) -> None:
    node, touches = ManualReplica(), [Touch(kv(name), TIMESTAMP_MS_MAX) for name in NAMES]
    node.apply_all([Write(kv(name), Value(b"v")) for name in NAMES] + touches * touch_count)
    assert 30 < count_calls(lambda: node.replica.write(touches, node.now)) / len(touches) <= calls_max
