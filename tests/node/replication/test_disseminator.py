"""Which way a write takes between whole replicas: the log of its writer, rumors, or an exchange."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.node.interface.effects import Send
from kvgossip.node.interface.results import Left
from kvgossip.node.lifecycle.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.node.write_path.operations import Write
from kvgossip.protocol.gossip.log_replay import HEALING_MS
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv, mv, roots, run, with_tuning

Drops = Callable[[Send], bool]


def met(count: int = 3, *, last_zone: str = "", **changes: int) -> list[Hand]:
    """A cluster at rest. No exchange comes by the clock."""
    tuning = with_tuning(exchange_interval_ms=600_000, **changes)
    hands = [Hand(f"n{n}", seeds=("n1",) * (n > 1), tuning=tuning, start=n) for n in range(1, count + 1)]
    if last_zone:
        table = hands[-1].replica._peers.membership.table
        table.set_me(replace(table.me, zone=last_zone))
    run(hands, 3_000)
    return hands


def counted(hands: list[Hand], name: str) -> list[int]:
    for hand in hands:
        hand.replica.check_invariants()
    return [hand.replica.status().counters.get(name, 0) for hand in hands]


def is_logged_to(hand: Hand) -> Drops:
    def drops(send: Send) -> bool:
        push = codec.decode(send.data)
        return send.to == hand.address and isinstance(push, m.RumorPush) and push.note is not None

    return drops


def write_many(hand: Hand, count: int) -> None:
    hand.replica.write([Write(kv(f"{hand.address} {n}"), Value(b"1")) for n in range(count)], hand.now)
    hand.pump()
    hand.commit()


def take_down(hands: list[Hand]) -> None:
    """The last one is cut off until the others take it for down."""
    *others, away = hands
    for _ in range(60):
        run(others, 1_000)
        run([away], 1_000)
        if all(len(hand.replica._peers.membership.live_addresses()) < len(others) for hand in others):
            return
    raise AssertionError("it is still live")


# -- all have it


@pytest.mark.sampled(1)
@pytest.mark.parametrize("count", [2, 3, 5])
def test_nobody_passes_on_what_all_have(count: int) -> None:
    hands = met(count)
    hands[0].write(kv("a"), b"1")
    run(hands, 1_500)
    assert [hand.bodies(kv("a")) for hand in hands] == [[b"1"]] * count
    assert counted(hands, "rumors_sent") == [count - 1] + [0] * (count - 1)


def test_a_receiver_passes_a_write_on_a_round_after_its_writer_died() -> None:
    one, two, three = hands = met()
    one.write(kv("a"), b"1")
    run(hands, 5, drops=is_logged_to(three))
    run([two, three], 90)
    assert (two.bodies(kv("a")), three.bodies(kv("a"))) == ([b"1"], [])
    run([two, three], 20)
    assert three.bodies(kv("a")) == [b"1"]


def test_a_receiver_passes_on_the_writes_of_a_busy_writer_that_cannot_reach_one_peer() -> None:
    one, two, three = hands = met()
    for number in range(25):
        one.write(kv(f"k{number}"), b"1")
        run(hands, 50, cut=(one, three))
    assert three.bodies(kv("k0")) == [b"1"], "further pushes do not hold it back for ever"
    run(hands, 110, cut=(one, three))
    assert three.replica.status().entry_count == 25
    assert two.replica.spared_count == 0


def test_all_have_it_does_not_count_where_other_members_are_known() -> None:
    one, two, three = hands = met()
    one.write(kv("a"), b"1")
    one.advance(2)
    push = next(message for message in one.take_messages() if isinstance(message, m.RumorPush))
    assert push.note is not None
    other = m.LogNote(push.note.members ^ 1, push.note.had_from, push.sequence)
    two.receive(one, push)
    two.commit()
    two.receive(one, m.RumorPush(0, (), (), (), other))
    run(hands, 110, drops=is_logged_to(three))
    assert (three.bodies(kv("a")), two.replica.spared_count) == ([b"1"], 0)


def test_a_receiver_passes_a_write_on_to_a_member_that_its_writer_does_not_know_yet() -> None:
    one, two = met(2)
    three = Hand("n3", seeds=("n2",), tuning=one.tuning, start=3)
    run([two, three], 400)
    one.write(kv("a"), b"1")
    one.advance(2)
    for send in one.sends:
        two.receive_bytes(one, send.data)
    run([two, three], 110)
    assert (three.bodies(kv("a")), counted([three], "entries_by_rumor")) == ([b"1"], [1])


@pytest.mark.sampled(1)
@pytest.mark.parametrize("pause_ms", [0, 2, 3, 30])
def test_siblings_of_several_writers_reach_all_without_an_exchange(pause_ms: int) -> None:
    hands = met()
    for hand in hands:
        hand.write(mv("a"), hand.address.encode())
        run(hands, pause_ms)
    run(hands, 300)
    assert [len(hand.bodies(mv("a"))) for hand in hands] == [3] * 3
    assert len(roots(hands)) == 1
    assert counted(hands, "entries_by_exchange") == [0] * 3


@pytest.mark.parametrize("body_bytes", [1, 5_000], ids=["small", "large"])
@pytest.mark.parametrize("own_fanout", [32, 0], ids=["log", "rumors"])
def test_a_write_reaches_the_peer_whose_sibling_was_committed_with_it(
    own_fanout: int, body_bytes: int
) -> None:
    one, two = hands = met(2, own_fanout=own_fanout)
    one.write(mv("a"), b"1")
    one.advance(2)
    two.put(kv("in flight"), b"1")
    two.put(mv("a"), bytes(body_bytes))
    for send in one.sends:
        two.receive_bytes(one, send.data)
    one.sends = []
    run(hands, 50)
    assert len(one.bodies(mv("a"))) == 2


@pytest.mark.parametrize(("is_heard", "unshared_count"), [(True, 0), (False, 1)])
def test_a_node_that_leaves_waits_for_one_peer_to_answer_for_its_log(
    is_heard: bool, unshared_count: int
) -> None:
    one, two, _ = met()
    one.write(kv("a"), b"1")
    ticket = one.replica.leave(one.now)
    one.pump()
    assert ticket not in one.results
    run([one, two] if is_heard else [one], 20 if is_heard else LEAVE_TIMEOUT_MS)
    assert one.results[ticket] == Left(told_count=2, unshared_count=unshared_count)
    assert two.bodies(kv("a")) == [b"1"] * is_heard


@pytest.mark.parametrize(
    ("body_bytes", "zone", "own_fanout"),
    [(5_000, "", 32), (1, "", 1), (1, "far", 32)],
    ids=["large entry", "more peers than own_fanout", "several zones"],
)
def test_what_the_log_is_not_for_goes_by_rumors(body_bytes: int, zone: str, own_fanout: int) -> None:
    hands = met(last_zone=zone, own_fanout=own_fanout)
    sent: list[m.Message] = []
    hands[0].write(kv("a"), bytes(body_bytes))
    run(hands, 500, drops=lambda send: bool(sent.append(codec.decode(send.data))))
    assert {push.note for push in sent if isinstance(push, m.RumorPush)} == {None}
    assert counted(hands, "entries_by_rumor") == [0, 1, 1]


# -- healing


def test_a_member_that_was_down_gets_each_write_once_from_its_writer() -> None:
    one, two, _ = hands = met()
    take_down(hands)
    write_many(one, 50)
    write_many(two, 40)
    run([one, two], 200)
    exchanged = counted(hands, "exchanges_completed")
    run(hands, 5_000)
    assert len(roots(hands)) == 1
    assert counted(hands, "entries_by_exchange") == [0, 0, 0]
    assert counted(hands, "rumors_sent") == [100, 80, 0]
    assert counted(hands, "exchanges_completed") != exchanged, "trees are compared afterwards"


def test_exchanges_wait_while_much_that_was_missed_comes() -> None:
    one, two = hands = met(2)
    one.write(kv("a"), b"1")
    one.advance(2)
    push = next(message for message in one.take_messages() if isinstance(message, m.RumorPush))
    two.receive(one, m.RumorPush(1, push.entries, (), (), m.MISSED_NOTE))
    two.commit()
    before = sum(counted(hands, "exchanges_completed"))
    for hand in hands:
        hand.replica.refresh(hand.now)
        hand.pump()
    run(hands, HEALING_MS - 10)
    assert sum(counted(hands, "exchanges_completed")) == before
    run(hands, 300)
    assert sum(counted(hands, "exchanges_completed")) > before


def test_what_a_short_log_has_lost_comes_by_the_exchange() -> None:
    one, two, three = hands = met(rumors_hot_max=60)
    take_down(hands)
    for _ in range(2):
        write_many(one, 50)
        run([one, two], 200)
    run(hands, 5_000)
    assert len(roots(hands)) == 1
    assert counted([three], "entries_by_exchange") == [50]


def test_a_live_peer_that_the_log_has_no_room_for_gets_an_exchange_at_once() -> None:
    one, two = hands = met(2, rumors_hot_max=10)
    write_many(one, 11)
    run(hands, 50)
    assert counted([two], "entries_by_exchange") == [11]
