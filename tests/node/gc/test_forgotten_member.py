"""A member that was cut off and forgotten still holds what the others have deleted and forgotten meanwhile.

``test_forgetting.py`` is about its data, and this file about clients. Who follows keys there is told of each
delete, and who has a session sees nothing again that it has seen gone.
"""

import pytest

from kvgossip.model.gc.horizon import FIRST
from kvgossip.model.ids import Key, Kind
from kvgossip.model.tokens.session_token import Session, decode_session, encode_session
from kvgossip.node.interface.effects import Send
from kvgossip.node.watches import cursor as watching
from kvgossip.node.watches.cursor import Target
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.node.gc.test_tombstone_collector import EACH_KIND, is_gone, quick, three
from tests.node.manual_replica import SECRET, WALL_MS, Hand, kv, run
from tests.node.watches.test_cursor import Client

ALL = Target((Key(bytes([Kind.KV])), Key(bytes([Kind.MV]))))


class Reader:
    """A client with a session, which it takes from node to node as its token."""

    def __init__(self) -> None:
        self.token = encode_session(SECRET, Session(), FIRST)

    def read(self, hand: Hand, key: Key) -> list[bytes] | None:
        """The values; None if the node must not answer yet."""
        session, replica = decode_session(SECRET, self.token), hand.replica
        if not session.is_held(replica.clock, replica.frontier):
            return None
        entry = replica.get(key)
        after = replica.go_on(session, () if entry is None else entry.dots())
        if after is not session:  # otherwise a client gets the same token back
            self.token = encode_session(SECRET, after, replica.frontier)
        return hand.bodies(key)


def forgotten(key: Key) -> list[Hand]:
    """Three members that hold ``key``. The last one is cut off, and the others have forgotten it."""
    one, two, away = hands = three()
    one.write(key, b"1")
    run(hands, 1_000)
    run([one, two], 30_000)
    for hand in (one, two):
        assert hand.replica.forget(away.replica.status().replica, hand.now)
        hand.pump()
    assert away.bodies(key) == [b"1"]
    return hands


def delete_for_good(hands: list[Hand], key: Key) -> None:
    hands[0].write(key, None)
    run(hands, 10_000)
    assert [is_gone(hand, key) for hand in hands] == [True] * len(hands)


def is_clock(send: Send) -> bool:
    """True for what ends an exchange. Without it, a member that was away stays behind."""
    return isinstance(codec.decode(send.data), m.ClockShare | m.ClockShared)


@pytest.mark.long
@EACH_KIND
def test_who_follows_a_key_at_that_member_is_told_that_it_was_deleted(key: Key) -> None:
    *others, away = hands = forgotten(key)
    client = Client(away, ALL)
    assert client.read() == ["a"]
    delete_for_good(others, key)
    run(hands, 5_000)
    assert is_gone(away, key)
    assert client.read() == ["a"]
    assert (client.held, client.anew) == ({}, [])


@pytest.mark.long
@EACH_KIND
def test_who_comes_back_to_that_member_while_it_is_judged_misses_no_delete(key: Key) -> None:
    *others, away = hands = forgotten(key)
    before = Client(away, ALL)
    before.read()
    delete_for_good(others, key)
    run(hands, 3_000, drops=is_clock)
    assert is_gone(away, key)
    assert away.replica.retirement().is_behind
    client = Client(away, ALL, before.token)
    client.held = before.held
    assert client.read() == []
    assert client.watch.is_behind
    run(hands, 5_000)
    client.read()
    assert (client.held, client.anew) == ({}, [watching.FORGOTTEN])


@pytest.mark.long
@EACH_KIND
def test_a_session_that_saw_a_value_gone_does_not_see_it_again(key: Key) -> None:
    *others, away = hands = forgotten(key)
    early, late = Reader(), Reader()
    for reader in (early, late):
        assert reader.read(others[0], key) == [b"1"]
        assert reader.read(away, key) == [b"1"]
    others[0].write(key, None)
    assert early.read(others[0], key) == []
    assert early.read(away, key) is None
    run(others, 10_000)
    assert is_gone(others[0], key)
    assert late.read(others[0], key) == []
    assert late.read(away, key) is None
    run(hands, 5_000)
    assert [reader.read(away, key) for reader in (early, late)] == [[], []]


def test_a_value_beside_a_new_one_counts_too() -> None:
    """The new write of an ``mv`` key does not say that the earlier one was deleted: that was forgotten."""
    key = Key(bytes([Kind.MV]) + b"a")
    *others, away = forgotten(key)
    reader = Reader()
    assert reader.read(others[0], key) == [b"1"]
    delete_for_good(others, key)
    rumors: list[bytes] = []

    def keep(send: Send) -> bool:
        if isinstance(codec.decode(send.data), m.RumorPush):
            rumors.append(send.data)
        return False

    others[1].write(key, b"2")
    run(others, 100, drops=keep)
    assert reader.read(others[0], key) == [b"2"]
    away.receive_bytes(others[1], rumors[0])
    away.commit()
    assert sorted(away.bodies(key)) == [b"1", b"2"]
    assert reader.read(away, key) is None


@pytest.mark.long
@EACH_KIND
def test_what_a_judged_member_shows_no_other_forgotten_member_undoes(key: Key) -> None:
    """Also after a restart: one has removed the value, and the other one still has it."""
    *others, away = hands = forgotten(key)
    like_it = quick("n4", store=away.store.copy(), start=4, wall_ms=WALL_MS + away.ms)
    early, late = Reader(), Reader()
    assert early.read(away, key) == late.read(away, key) == [b"1"]
    delete_for_good(others, key)
    run(hands, 3_000, drops=is_clock)
    assert early.read(away, key) == []
    assert early.read(like_it, key) is None
    again = away.crashed(start=5)
    assert late.read(again, key) == []
    assert late.read(like_it, key) is None


@pytest.mark.long
def test_a_member_that_stays_alone_while_it_is_judged_serves_its_sessions_again() -> None:
    """Nobody is left who could end it, and there is no tombstone to agree on."""
    key = kv("a")
    *others, away = hands = forgotten(key)
    delete_for_good(others, key)
    run(hands, 3_000, drops=is_clock)
    reader = Reader()
    assert reader.read(away, key) == []
    assert reader.read(away, key) is None
    run([away], 20_000)
    for other in others:
        assert away.replica.forget(other.replica.status().replica, away.now)
        away.pump()
    run([away], 5_000)
    assert reader.read(away, key) == []
