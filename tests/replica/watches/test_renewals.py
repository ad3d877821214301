"""A renewal reaches a watch only if it asks for renewals, or has shown the renewed key as expired."""

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, element_bounds, make_element_key, make_key
from kvgossip.model.tokens.watch_token import encode_token
from kvgossip.replica.watches.resume import RESET_EXPIRY_UNDONE
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.replica.manual_replica import SECRET, ManualReplica, commit_each, kv
from tests.replica.watches.watch_client import WatchClient, caught_up_client, take_changes
from tests.replica.writes.ttl_pair import LONG_MS, SHORT_MS, TtlPair, stage_in_old_format

KEY = kv("a")
CREATE = {
    "value": lambda expires_ms: [Write(KEY, Value(b"1", "", expires_ms))],
    "counter": lambda expires_ms: [Increment(KEY, 1, expires_ms)],
    "incremented value": lambda expires_ms: [Write(KEY, Value(b"1", "", expires_ms)), Increment(KEY, 1)],
}


def begin_last_moment_touch(node, key, expires_ms):
    node.ms += expires_ms - node.now.wall_ms - 1
    node.begin(Touch(key, expires_ms + LONG_MS))
    node.ms += 2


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
    client = caught_up_client(node)
    node.ms += 999
    commit_each(node, [Touch(KEY, expires_ms + LONG_MS), Touch(KEY, 0), Touch(KEY, expires_ms + LONG_MS)])
    assert client.read() == []


@pytest.mark.parametrize("has_ttl_history", [False, True])
@pytest.mark.parametrize("kind", [Kind.SET, Kind.MAP])
def test_a_collection_that_expires_while_its_touch_is_being_committed_comes_back(kind, has_ttl_history):
    node, collection = ManualReplica(), make_key(kind, b"c")
    expires_ms = node.now.wall_ms + 1_000
    element = make_element_key(collection, b"x")
    commit_each(node, [Write(element, Value(b"", "")), Touch(collection, expires_ms)])
    if not has_ttl_history:
        stage_in_old_format(node.replica, collection)
        node.perform_effects()
        node.commit()
    assert bool(node.replica.rows.get(collection).expiry.ttl_history) == has_ttl_history
    of_all = WatchClient(node, WatchTarget((Key(bytes([kind])),), spans_collections=True))
    of_one = WatchClient(node, WatchTarget((element_bounds(collection)[0],), collection=collection))
    of_all.read()
    of_one.read()
    begin_last_moment_touch(node, collection, expires_ms)
    node.replica.handle_timer(node.now)
    for client in (of_all, of_one):
        assert [change.is_caused_by_expiry for change in take_changes(client)] == [True]
    token = encode_token(SECRET, of_one.watch.current_token(), node.replica.horizon_state.effective)
    node.commit()
    assert [(change.key, change.is_ttl_only) for change in take_changes(of_all)] == [(collection, False)]
    for client in (of_one, WatchClient(node, of_one.watch.target, token)):
        assert client.read() == [element[1:].decode()]
        assert client.resets == [RESET_EXPIRY_UNDONE]


@pytest.mark.parametrize("kind", CREATE)
def test_a_renewal_that_arrives_from_a_peer_after_the_expiry_brings_the_key_back(kind):
    pair = TtlPair()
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


# -- renewals that concern no watch


@pytest.mark.parametrize("includes_renewals", [False, True])
@pytest.mark.parametrize("kind", CREATE)
def test_a_renewal_wakes_only_the_watches_that_deliver_it_but_extends_every_token(kind, includes_renewals):
    node = ManualReplica()
    expires_ms = node.now.wall_ms + SHORT_MS
    commit_each(node, CREATE[kind](expires_ms))
    client = WatchClient(node, WatchTarget((KEY,), includes_renewals=includes_renewals))
    client.read()
    commit_each(node, [Touch(KEY, expires_ms + LONG_MS)])
    assert client.wake_count == includes_renewals
    assert client.read() == ["a"] * includes_renewals
    token = client.watch.current_token()
    assert (token.expires_ms, token.clock) == (
        expires_ms + LONG_MS,
        node.replica.group_commit.committed_clock,
    )

    node.ms += SHORT_MS + LONG_MS
    node.replica.handle_timer(node.now)
    assert (client.read(), client.state) == (["a"], {})


def test_a_new_watch_does_not_inherit_the_renewal_of_a_key_that_it_never_gets():
    node = ManualReplica()
    expires_ms = node.now.wall_ms + LONG_MS
    commit_each(node, [Write(KEY, Value(b"x"))])
    early = caught_up_client(node)
    commit_each(node, [Touch(KEY, expires_ms), Write(KEY, None)])
    late = WatchClient(node)
    early.read()
    late.read()
    assert [client.watch.current_token().expires_ms for client in (early, late)] == [expires_ms, 0]


@pytest.mark.slow
@pytest.mark.parametrize("kind", CREATE)
def test_a_client_that_slept_through_a_peers_renewal_learns_of_the_expiry_on_another_node(kind):
    pair, target = TtlPair(), WatchTarget((KEY,))
    expires_ms = pair.wall_ms(pair.a) + LONG_MS
    for change in CREATE[kind](0):
        pair.change(pair.a, change)
    pair.heal()
    watch = pair.watch(target)
    pair.steps(watch)
    pair.change(pair.a, Touch(KEY, expires_ms))
    pair.heal()
    assert watch.try_idle()
    token = watch.current_token()
    assert token.expires_ms == expires_ms
    pair.advance(LONG_MS + SHORT_MS)
    moved = pair.a.replica.watch(target, lambda: None, token=token, reset_reason="", now=pair.now(pair.a))
    steps = list(iter(lambda: moved.take(pair.now(pair.a)), None))
    changes = [change for step in steps for change in step.changes]
    assert steps[0].reset_reason or [change.is_caused_by_expiry for change in changes] == [True]


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [False, True])
def test_the_renewal_of_a_set_wakes_no_watch_of_its_members(is_local):
    pair, collection = TtlPair(), make_key(Kind.SET, b"c")
    expires_ms = pair.wall_ms(pair.a) + LONG_MS
    pair.change(pair.a, Write(make_element_key(collection, b"x"), Value(b"")))
    pair.change(pair.a, Touch(collection, expires_ms))
    pair.heal()
    watch = pair.watch(WatchTarget((element_bounds(collection)[0],), collection=collection))
    pair.steps(watch)
    pair.change(pair.b if is_local else pair.a, Touch(collection, expires_ms + SHORT_MS))
    pair.heal()
    assert watch.try_idle()
    assert watch.current_token().expires_ms == expires_ms + SHORT_MS
    pair.advance(LONG_MS + 2 * SHORT_MS)
    assert [change.is_caused_by_expiry for change in pair.steps(watch)[-1].changes] == [True]
