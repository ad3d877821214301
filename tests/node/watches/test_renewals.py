"""A watch that has shown a key as expired shows it again if a renewal was in time after all."""

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, element_bounds, make_element_key, make_key
from kvgossip.model.tokens.watch_token import encode_token
from kvgossip.node.watches.resume import RESET_EXPIRY_UNDONE
from kvgossip.node.watches.target import WatchTarget
from kvgossip.node.write_path.operations import Increment, Touch, Write
from tests.node.manual_replica import SECRET, ManualReplica, kv
from tests.node.watches.test_cursor import WatchClient
from tests.node.write_path.test_ttl_conflicts import LONG_MS, SHORT_MS, Pair

KEY = kv("a")
CREATE = {
    "value": lambda expires_ms: [Write(KEY, Value(b"1", "", expires_ms))],
    "counter": lambda expires_ms: [Increment(KEY, 1, expires_ms)],
    "incremented value": lambda expires_ms: [Write(KEY, Value(b"1", "", expires_ms)), Increment(KEY, 1)],
}


def commit_each(node, changes):
    for change in changes:
        node.begin(change)
        node.commit()


def begin_last_moment_touch(node, key, expires_ms):
    node.ms += expires_ms - node.now.wall_ms - 1
    node.begin(Touch(key, expires_ms + LONG_MS))
    node.ms += 2


def take_changes(client):
    steps = iter(lambda: client.watch.take(client.node.now), None)
    return [change for step in steps for change in step.changes]


@pytest.mark.parametrize("is_polled", [True, False], ids=["told by a poll", "omitted by the scan"])
@pytest.mark.parametrize("kind", CREATE)
def test_a_key_that_expires_while_its_touch_is_being_committed_comes_back(kind, is_polled):
    node = ManualReplica()
    expires_ms = node.now.wall_ms + 1_000
    commit_each(node, CREATE[kind](expires_ms))
    node.ms += 0 if is_polled else 900  # the first poll is then due after the commit
    client = WatchClient(node)
    if is_polled:
        client.read()
    begin_last_moment_touch(node, KEY, expires_ms)
    node.replica.handle_timer(node.now)
    client.read()
    assert client.state == {}
    node.commit()
    client.read()
    assert list(client.state) == ["a"]


@pytest.mark.parametrize("kind", CREATE)
def test_a_touch_that_is_committed_in_time_causes_no_event(kind):
    node = ManualReplica()
    expires_ms = node.now.wall_ms + 1_000
    commit_each(node, CREATE[kind](expires_ms))
    client = WatchClient(node)
    client.read()
    node.ms += 999
    commit_each(node, [Touch(KEY, expires_ms + LONG_MS), Touch(KEY, 0), Touch(KEY, expires_ms + LONG_MS)])
    assert client.read() == []


@pytest.mark.parametrize("has_ttl_history", [False, True])
@pytest.mark.parametrize("kind", [Kind.SET, Kind.MAP])
def test_a_collection_that_expires_while_its_touch_is_being_committed_comes_back(kind, has_ttl_history):
    node, collection = ManualReplica(), make_key(kind, b"c")
    node.replica._group_commit.can_use_ttl_history = lambda: has_ttl_history
    expires_ms = node.now.wall_ms + 1_000
    element = make_element_key(collection, b"x")
    commit_each(node, [Write(element, Value(b"", "")), Touch(collection, expires_ms)])
    of_all = WatchClient(node, WatchTarget((Key(bytes([kind])),), spans_collections=True))
    of_one = WatchClient(node, WatchTarget((element_bounds(collection)[0],), collection=collection))
    of_all.read()
    of_one.read()
    begin_last_moment_touch(node, collection, expires_ms)
    node.replica.handle_timer(node.now)
    for client in (of_all, of_one):
        assert [change.is_caused_by_expiry for change in take_changes(client)] == [True]
    token = encode_token(SECRET, of_one.watch.current_token(), node.replica.gc_horizon)
    node.commit()
    assert [(change.key, change.is_ttl_only) for change in take_changes(of_all)] == [(collection, False)]
    for client in (of_one, WatchClient(node, of_one.watch.target, token)):
        assert client.read() == [element[1:].decode()]
        assert client.resets == [RESET_EXPIRY_UNDONE]


@pytest.mark.parametrize("kind", CREATE)
def test_a_renewal_that_arrives_from_a_peer_after_the_expiry_brings_the_key_back(kind):
    pair = Pair()
    expires_ms = pair.wall_ms(pair.a) + SHORT_MS
    for change in CREATE[kind](expires_ms):
        pair.change(pair.a, change)
    watch = pair.watch(WatchTarget((KEY,)))
    pair.steps(watch)
    pair.cut()
    pair.change(pair.a, Touch(KEY, expires_ms + LONG_MS))
    pair.advance(2 * SHORT_MS)
    assert [change.is_caused_by_expiry for change in pair.steps(watch)[-1].changes] == [True]
    pair.heal()
    assert [(change.key, change.is_ttl_only) for change in pair.steps(watch)[-1].changes] == [(KEY, False)]
