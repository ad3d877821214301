"""The registry notifies each watch of its expiries, and keeps nothing of a watch that has ended."""

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.replica.watches import expiry
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.replica.manual_replica import ManualReplica, kv, mv, run
from tests.replica.watches.watch_client import MV, WatchClient
from tests.replica.writes.ttl_pair import COUNTER, LONG_MS, SHORT_MS, TtlPair


def test_counters_that_expire_during_a_backlog_of_expired_values_are_delivered(monkeypatch):
    monkeypatch.setattr(expiry, "POLL_ROWS", 2)
    node = ManualReplica()
    client = WatchClient(node)
    for number in range(40):
        node.begin(Write(kv(f"value {number}"), Value(b"x", "", node.now.wall_ms + 100)))
        node.begin(Increment(kv(f"counter {number}"), 1, node.now.wall_ms + 100 + 25 * number))
    node.commit()
    assert len(client.read()) == 80
    run([node], 3_000)
    client.read()
    assert client.state == {}


def test_a_watch_on_one_key_leaves_no_prefix_length_to_look_up():
    node = ManualReplica()
    client = WatchClient(node, WatchTarget((kv("a"),), is_key=True))
    node.replica.end_watch(client.watch)
    assert list(node.replica.watches._index._prefix_lengths) == []


def test_distant_expiries_do_not_crowd_out_that_of_a_second_sibling(monkeypatch):
    monkeypatch.setattr(expiry, "UNINDEXED_EXPIRIES_MAX", 1)
    node = ManualReplica()
    client = WatchClient(node, MV)
    for name, ttl_ms in [("far", 500_000), ("far", 600_000), ("near", 300), ("near", 1_500)]:
        node.apply(Write(mv(name), Value(b"%d" % ttl_ms, "", node.now.wall_ms + ttl_ms)))
    for _ in range(3):
        run([node], 1_000)
        client.read()
    assert client.state == {"far": 2}


@pytest.mark.parametrize("is_renewed_again", [False, True])
@pytest.mark.parametrize("is_counter", [False, True])
def test_a_resumed_watch_reports_a_value_that_a_late_touch_has_revived(is_counter, is_renewed_again):
    pair, key = TtlPair(), kv("a")
    target, expires_ms = WatchTarget((key,), is_key=True), pair.wall_ms(pair.a) + SHORT_MS
    create = Increment(key, 1, expires_ms) if is_counter else Write(key, Value(b"x", "", expires_ms))
    pair.change(pair.a, create)
    pair.cut()
    pair.change(pair.a, Touch(key, expires_ms + LONG_MS))
    pair.advance(SHORT_MS)
    token = pair.steps(pair.watch(target))[-1].token
    pair.heal()
    if is_renewed_again:
        pair.change(pair.b, Touch(key, 0))
    assert [change.key for step in pair.steps(pair.watch(target, token)) for change in step.changes] == [key]


@pytest.mark.parametrize("is_incremented", [False, True])
def test_a_resumed_watch_reports_a_value_revived_after_its_ttl_was_shortened(is_incremented):
    pair, key = TtlPair(), kv("a")
    target, start_ms = WatchTarget((key,), is_key=True), pair.wall_ms(pair.a)
    pair.change(pair.a, Write(key, Value(b"1", "", start_ms + LONG_MS)))
    if is_incremented:
        pair.change(pair.a, Increment(key, 1))
    pair.change(pair.a, Touch(key, start_ms + SHORT_MS))
    pair.cut()
    watch = pair.watch(target)
    pair.steps(watch)
    pair.change(pair.a, Touch(key, start_ms + LONG_MS))
    pair.advance(2 * SHORT_MS)
    expiry_step = pair.steps(watch)[-1]
    assert [change.is_caused_by_expiry for change in expiry_step.changes] == [True]

    pair.heal()
    pair.change(pair.b, Touch(key, start_ms + 2 * LONG_MS))  # overwrites the late extension
    steps = pair.steps(pair.watch(target, expiry_step.token))
    assert pair.read(pair.b, key) is not None
    assert [change.key for step in steps for change in step.changes] == [key]
    assert not any(step.changes for step in pair.steps(pair.watch(target, steps[-1].token)))


def test_a_resumed_watch_reports_increments_revived_by_a_touch_that_lost_to_a_later_ttl():
    pair, target = TtlPair(), WatchTarget((COUNTER,), is_key=True)
    pair.add(pair.b, COUNTER, 100, ttl_ms=SHORT_MS)
    pair.cut()
    pair.change(pair.a, Touch(COUNTER, pair.wall_ms(pair.a) + LONG_MS))
    pair.advance(2 * SHORT_MS)
    pair.add(pair.b, COUNTER, 1, ttl_ms=LONG_MS)
    pair.advance(2 * SHORT_MS)
    token = pair.steps(pair.watch(target))[-1].token
    assert pair.read_text(pair.b, COUNTER) == "1"

    assert pair.healed(COUNTER) == ["101"]
    steps = pair.steps(pair.watch(target, token))
    assert [change.key for step in steps for change in step.changes] == [COUNTER]
    assert not any(step.changes for step in pair.steps(pair.watch(target, steps[-1].token)))
