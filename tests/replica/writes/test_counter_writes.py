"""Counters, collection elements and TTL resets, on one node and between two."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX, CounterEntry
from kvgossip.model.crdt.counter_shards import CounterShard
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import WriteEvent, write_element
from kvgossip.model.crdt.mv_register import Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.encoding.mv_registers import overwrite_element
from kvgossip.model.idempotency_record import idempotency_record_key
from kvgossip.model.ids import Kind, ReplicaId, make_collection_key, make_element_key
from kvgossip.replica.interface.results import NoChange, RejectReason, WriteOutcomes, Written
from kvgossip.replica.writes.datatypes import counter_writes, key_state
from kvgossip.replica.writes.operations import Condition, DropCollection, Increment, Touch, Write
from kvgossip.replica.writes.staging_area import ScanHints
from kvgossip.wire import messages
from tests.replica.manual_replica import ManualReplica, kv, roots, run
from tests.suites import cases

VISITS = kv("visits")
SET = make_collection_key(Kind.SET, b"admins")
ADA, BOB = make_element_key(SET, b"ada"), make_element_key(SET, b"bob")


def body(node, key):
    found = node.replica.rows.read(key)
    value = None if found is None else found[0].live(node.now.wall_ms)
    return None if value is None else value.body


def test_increment_creates_and_updates_a_counter():
    node = ManualReplica()
    first = node.apply(Increment(VISITS, 1))
    assert (first.counter_value, first.created) == (1, True)
    assert node.apply(Increment(VISITS, -5)).counter_value == -4
    assert body(node, VISITS) == b"-4"
    node.write(VISITS, b"10")
    second = node.apply(Increment(VISITS, 1))
    assert (second.counter_value, second.created) == (11, False)
    node.write(VISITS, None)
    assert body(node, VISITS) is None
    assert node.apply(Increment(VISITS, 2)).counter_value == 2


def test_all_increments_in_one_batch_count():
    node = ManualReplica()
    ticket = node.submit([Increment(VISITS, 1)] * 50)
    node.commit()
    assert isinstance(node.results[ticket], WriteOutcomes)
    assert [outcome.counter_value for outcome in node.results[ticket].per_change] == list(range(1, 51))


def test_increment_of_a_non_integer_or_beyond_the_range_is_rejected():
    node = ManualReplica()
    node.write(VISITS, b"many")
    assert node.apply(Increment(VISITS, 1)).reason is RejectReason.NOT_A_NUMBER
    node.write(VISITS, b"%d" % (2**59 - 2))
    assert node.apply(Increment(VISITS, 1)).counter_value == 2**59 - 1
    rejected = node.apply(Increment(VISITS, 1))
    assert rejected.reason is RejectReason.OUT_OF_RANGE
    assert "at most 576460752303423487" in rejected.detail
    assert body(node, VISITS) == b"%d" % (2**59 - 1)


def test_retried_increment_returns_the_recorded_result():
    node = ManualReplica()
    idempotency_key = idempotency_record_key("order 7", VISITS)
    first = node.apply(Increment(VISITS, 3, idempotency_key=idempotency_key))
    node.apply(Increment(VISITS, 1))
    assert node.apply(Increment(VISITS, 3, idempotency_key=idempotency_key)) == first
    assert body(node, VISITS) == b"4"
    assert node.apply(Increment(VISITS, 4, idempotency_key=idempotency_key)).reason is RejectReason.KEY_REUSED
    after = node.crash_and_restart(start=2)
    assert after.apply(Increment(VISITS, 3, idempotency_key=idempotency_key)) == first, (
        "a restart has forgotten it"
    )


def test_a_touch_moves_the_expiry_and_keeps_the_version():
    node = ManualReplica()
    expires_ms = node.now.wall_ms + 1_000
    node.apply(Write(VISITS, Value(b"ada", "", expires_ms)))
    _, version = node.replica.rows.read(VISITS)
    touched = node.apply(Touch(VISITS, expires_ms + 5_000, Condition(if_match=(version,))))
    assert isinstance(touched, Written)
    assert (touched.etag, touched.expires_ms) == (version, expires_ms + 5_000)
    node.ms += 3_000
    assert body(node, VISITS) == b"ada"
    assert node.replica.rows.read(VISITS)[1] == version
    node.ms += 5_000
    assert body(node, VISITS) is None
    assert isinstance(node.apply(Touch(VISITS, 0)), NoChange), "what has expired is not renewed"


def test_concurrent_increments_on_two_nodes_add_up():
    n1, n2 = ManualReplica("n1", seeds=["n2"]), ManualReplica("n2", seeds=["n1"])
    run([n1, n2], 3_000)
    for node, amount in ((n1, 1), (n2, 10), (n1, 100)):
        node.apply(Increment(VISITS, amount))
    run([n1, n2], 3_000)
    assert body(n1, VISITS) == body(n2, VISITS) == b"111"
    assert roots([n1, n2]) == {n1.replica.status().root}
    n1.apply(Touch(VISITS, 0))
    n2.apply(Write(VISITS, None))
    run([n1, n2], 3_000)
    assert body(n1, VISITS) is body(n2, VISITS) is None, "a touch has undone a delete"


def test_an_element_is_added_and_removed():
    node = ManualReplica()
    assert node.apply(Write(ADA, Value(b""))).created
    assert not node.apply(Write(ADA, Value(b""))).created
    assert isinstance(node.apply(Write(BOB, None)), NoChange)
    node.apply(Write(ADA, None))
    assert node.replica.rows.get(ADA).is_tombstone


def test_set_has_one_ttl_and_loses_it_with_its_last_member():
    node = ManualReplica()
    assert isinstance(node.apply(Touch(SET, 5)), NoChange), "an empty set has no TTL"
    node.apply(Write(ADA, Value(b"")))
    assert isinstance(node.apply(DropCollection(SET)), NoChange), "a set without a TTL cannot be dropped"
    node.apply(Touch(SET, node.now.wall_ms + 1_000))
    node.apply(Write(BOB, Value(b"")))
    node.apply(Write(ADA, None))
    assert node.replica.rows.get(SET).expiry.at_ms
    node.apply(Write(BOB, None))
    assert not node.replica.rows.get(SET).expiry.at_ms
    node.apply(Write(ADA, Value(b"")))
    node.apply(Touch(SET, node.now.wall_ms + 1_000))
    assert isinstance(node.apply(DropCollection(SET)), Written)
    assert isinstance(node.apply(Touch(SET, 0)), NoChange), "what was dropped is gone"


def test_set_keeps_its_ttl_if_the_scan_budget_runs_out(monkeypatch):
    monkeypatch.setattr(key_state, "SCAN_BUDGET_ROWS", 3)
    node = ManualReplica()
    members = [make_element_key(SET, b"%d" % number) for number in range(6)]
    for member in members:
        node.apply(Write(member, Value(b"")))
    node.apply(Touch(SET, node.now.wall_ms + 1_000))
    for member in members[:4]:
        node.apply(Write(member, None))
    assert node.replica.rows.get(SET).expiry.at_ms, "the TTL was cleared although elements remain"
    assert isinstance(node.apply(Touch(SET, node.now.wall_ms + 2_000)), Written)


def test_counter_with_many_shards_is_logged(monkeypatch):
    monkeypatch.setattr(counter_writes, "SHARDS_WARNING_COUNT", 2)
    n1, n2 = ManualReplica("n1", seeds=["n2"]), ManualReplica("n2", seeds=["n1"])
    run([n1, n2], 3_000)
    n1.apply(Increment(VISITS, 1))
    run([n1, n2], 3_000)
    n2.apply(Increment(VISITS, 1))
    n2.apply(Increment(VISITS, 1))
    assert not any(event.name == "counter-grown" for event in n1.events)
    (grown,) = [event for event in n2.events if event.name == "counter-grown"]
    assert grown.fields["parts"] == 2
    assert "visits" in grown.fields["key"]


def test_key_stays_a_register_until_it_is_incremented():
    node = ManualReplica()
    node.write(VISITS, b"5")
    assert isinstance(node.replica.rows.get(VISITS), LwwRegister)
    node.apply(Increment(VISITS, 0))
    assert isinstance(node.replica.rows.get(VISITS), CounterEntry)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Kind.SET, Kind.MAP])
def test_expired_collection_is_fully_collected(kind):
    collection = make_collection_key(kind, b"s")
    nodes = [ManualReplica("n1", seeds=["n2"]), ManualReplica("n2", seeds=["n1"])]
    run(nodes, 3_000)
    n1, n2 = nodes
    n1.apply(Write(make_element_key(collection, b"a"), Value(b"")))
    n1.apply(Touch(collection, n1.now.wall_ms + 10_000))
    run(nodes, 1_000)
    n2.apply(Write(make_element_key(collection, b"b"), Value(b"")))
    n1.apply(Increment(VISITS, 1, n1.now.wall_ms + 10_000))
    assert n1.store.tree.root.row_count
    for _ in range(60):
        run(nodes, 60_000)
        if not any(node.store.tree.root.row_count for node in nodes):
            break
    assert [node.store.tree.root.row_count for node in nodes] == [0, 0]


def test_late_touch_does_not_resurrect_a_collected_value():
    """The touch was gossiped before its node learned of the delete."""
    node, peer = ManualReplica("n1"), ManualReplica("n2")
    written = node.write(VISITS, b"text")
    value = node.replica.rows.get(VISITS)
    node.write(VISITS, None)
    for _ in range(60):
        run([node], 60_000)
        if not node.store.tree.root.row_count:
            break
    assert node.replica.rows.get(VISITS) is None
    node.meet(peer)
    late = value.with_touch(Dot(ReplicaId(7), 1), Timestamp(written.timestamp + 1), 0)
    node.receive(peer, messages.RumorPush(1, (messages.InlineEntry(VISITS, encode_entry(late)),), ()))
    node.commit()
    assert node.replica.rows.get(VISITS) is None


def test_rumor_does_not_resurrect_a_collected_shard():
    node, peer = ManualReplica("n1"), ManualReplica("n2")
    seen = Dot(ReplicaId(7), 5)
    first = CounterShard(seen.writer, 5, 10, Timestamp(9), 4, 0)
    node.meet(peer)
    node.receive(peer, messages.RumorPush(1, (counter_entry(first),), ()))
    node.commit()
    assert body(node, VISITS) == b"10"
    node.write(VISITS, None)
    for _ in range(60):
        run([node], 60_000)
        if not node.store.tree.root.row_count:
            break
    assert node.replica.rows.get(VISITS) is None
    node.meet(peer)
    node.receive(peer, messages.RumorPush(2, (counter_entry(first._replace(latest_seq=6, total=11)),), ()))
    node.commit()
    assert node.replica.rows.get(VISITS) is None, "the old sum is back"
    node.receive(
        peer,
        messages.RumorPush(3, (counter_entry(CounterShard(seen.writer, 6, 11, Timestamp(9), 5, 10)),), ()),
    )
    node.commit()
    assert body(node, VISITS) == b"1"


def counter_entry(shard):
    return messages.InlineEntry(VISITS, encode_entry(CounterEntry(None, (shard,), None)))


def test_range_limit_applies_to_the_value_and_not_to_the_running_total():
    node = ManualReplica()
    for _ in range(40):  # the total of this writer passes 2^64
        assert node.apply(Increment(VISITS, COUNTER_VALUE_MAX)).counter_value == COUNTER_VALUE_MAX
        assert body(node, VISITS) == b"%d" % COUNTER_VALUE_MAX
        assert node.apply(Increment(VISITS, 1)).reason is RejectReason.OUT_OF_RANGE
        node.write(VISITS, None)


@pytest.mark.slow
@cases("step", [1, -1, 37], ci=2)
def test_emptying_a_set_with_a_ttl_takes_linear_time(monkeypatch, step):
    node, checks = ManualReplica(), []
    members = [make_element_key(SET, b"%04d" % number) for number in range(500)]
    node.apply_all([*(Write(member, Value(b"")) for member in members), Touch(SET, node.now.wall_ms + 9_000)])
    node.replica.group_commit.scan_hints = ScanHints()
    check_element = key_state._check_element
    monkeypatch.setattr(
        key_state, "_check_element", lambda *arguments: checks.append(1) or check_element(*arguments)
    )
    node.apply_all([Write(members[number * step % 500], None) for number in range(500)])
    assert len(checks) < 6 * 500
    assert not node.replica.rows.get(SET).expiry.at_ms, "removing the last member clears the TTL"


def test_touches_of_an_emptied_set_share_one_scan_budget(monkeypatch):
    monkeypatch.setattr(key_state, "SCAN_BUDGET_ROWS", 100)
    monkeypatch.setattr(key_state, "SCAN_ROWS_MIN", 4)
    node, checks = ManualReplica(), []
    for value in (Value(b""), None):
        node.apply_all([Write(make_element_key(SET, b"%d" % number), value) for number in range(90)])
    check_element = key_state._check_element
    monkeypatch.setattr(
        key_state, "_check_element", lambda *arguments: checks.append(1) or check_element(*arguments)
    )
    assert isinstance(node.apply_all([Touch(SET, 0)] * 50)[0], NoChange)
    assert len(checks) < 100 + 50 * 8


def test_staged_member_preserves_the_ttl_wherever_it_sorts():
    node = ManualReplica()
    node.apply_all([Write(BOB, Value(b"")), Touch(SET, node.now.wall_ms + 9_000)])
    node.replica.write([Write(ADA, Value(b""))], node.now)
    node.replica.group_commit.scan_hints = ScanHints()
    node.apply_all([Write(BOB, None)])
    assert node.replica.rows.get(SET).expiry.at_ms


def test_fast_removal_matches_the_general_path():
    node = ManualReplica()
    node.apply(Write(ADA, Value(b"text", "text/plain")))
    local = node.replica.rows.get(ADA)
    for writer in (local.siblings[0].dot.writer, ReplicaId(1), ReplicaId(2**64 - 1)):
        event = WriteEvent(Dot(writer, 2**62), Timestamp(local.timestamp + 1), 0)
        expected = write_element(local, None, event)
        assert overwrite_element(encode_entry(local), Sibling(event.dot, event.timestamp, None)) == (
            expected,
            encode_entry(expected),
        )
