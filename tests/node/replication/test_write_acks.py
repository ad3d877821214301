"""Who has a write: each member answers from its own disk."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.node.interface.effects import Send
from kvgossip.node.interface.status import Copies
from kvgossip.node.replication.write_acks import FIRST_ASKED, Goal, Part
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from kvgossip.wire.messages import RumorPush
from tests.node.manual_replica import Hand, kv, run


def cluster(count: int) -> list[Hand]:
    hands = [Hand(f"n{i}", seeds=["n0"]) for i in range(count)]
    run(hands, 2_000)
    return hands


def ask(hand: Hand, dot: Dot, goal: Goal | None = None, wait_ms: int = 1_000) -> int:
    ticket = hand.replica.find_copies(dot, hand.now, goal=goal, wait_ms=wait_ms)
    hand.pump()
    return ticket


def answer(hand: Hand, ticket: int) -> Copies:
    found = hand.results[ticket]
    assert isinstance(found, Copies)
    return found


@pytest.mark.long
def test_a_write_is_waited_for_until_enough_members_have_it_on_disk() -> None:
    hands = cluster(3)
    written = hands[0].write(kv("a"), b"1")
    tickets = [ask(hands[0], written.dot, goal) for goal in (Goal(2), Goal(Part.MAJORITY), Goal(Part.ALL))]
    assert not hands[0].results.keys() & set(tickets)
    run(hands, 100)
    found = [answer(hands[0], ticket) for ticket in tickets]
    assert [copies.is_reached for copies in found] == [True] * 3
    assert found[2].count == 3
    assert [copy.name for copy in found[0].members] == ["n0", "n1", "n2"]


def test_a_member_that_has_received_a_write_and_not_stored_it_does_not_count() -> None:
    one, other = hands = cluster(2)
    written = one.write(kv("a"), b"1")
    ticket = ask(one, written.dot, Goal(2))
    for _ in range(10):
        one.advance(1)
        one.commit()
        sends, one.sends = one.sends, []
        for send in sends:
            other.receive_bytes(one, send.data)
    assert other.commits, "the write is on its way to the disk"
    run_one_way(other, one)
    assert ticket not in one.results
    other.commit()
    run_one_way(other, one)
    assert answer(one, ticket).count == 2
    assert len(hands) == 2


def run_one_way(sender: Hand, receiver: Hand) -> None:
    sends, sender.sends = sender.sends, []
    for send in sends:
        receiver.receive_bytes(sender, send.data)


def test_a_member_that_is_cut_off_is_not_counted_and_the_time_ends() -> None:
    hands = cluster(3)
    cut = hands[2].address
    written = hands[0].write(kv("a"), b"1")
    ticket = ask(hands[0], written.dot, Goal(Part.ALL), wait_ms=700)

    def is_cut(send: Send) -> bool:
        return send.to == cut

    run(hands, 699, drops=is_cut)
    assert ticket not in hands[0].results
    run(hands, 2, drops=is_cut)
    found = answer(hands[0], ticket)
    assert (found.is_reached, found.count) == (False, 2)
    assert [copy.has_it for copy in found.members] == [True, True, None]


def test_whoever_only_asks_hears_no_from_those_that_lack_it() -> None:
    hands = cluster(3)
    written = hands[0].write(kv("a"), b"1")

    def is_rumor(send: Send) -> bool:
        return isinstance(codec.decode(send.data), m.RumorPush)

    ticket = ask(hands[1], written.dot)
    run(hands, 5, drops=is_rumor)
    found = answer(hands[1], ticket)
    assert {copy.name: copy.has_it for copy in found.members} == {"n0": True, "n1": False, "n2": False}
    assert found.members[0].name == "n1", "the node that was asked comes first"


def test_what_no_wait_can_reach_is_answered_at_once() -> None:
    hands = cluster(2)
    written = hands[0].write(kv("a"), b"1")
    for goal in (Goal(3), Goal(1, "nowhere")):
        assert not answer(hands[0], ask(hands[0], written.dot, goal)).is_reached


@pytest.mark.long
def test_in_a_large_cluster_a_few_are_asked_first_and_the_others_if_need_be() -> None:
    hands = cluster(FIRST_ASKED + 8)
    one = hands[0]
    asked: list[Send] = []

    def note(send: Send) -> bool:
        if isinstance(codec.decode(send.data), m.WriteAsk):
            asked.append(send)
        return False

    written = one.write(kv("a"), b"1")
    ask(one, written.dot, Goal(2))
    run(hands, 50, drops=note)
    assert len(asked) == FIRST_ASKED
    written = one.write(kv("a"), b"2")
    ticket = ask(one, written.dot, Goal(Part.ALL), wait_ms=5_000)
    run(hands, 1_500, drops=note)
    assert answer(one, ticket).count == len(hands)


def test_a_write_on_a_node_that_knows_nobody_has_one_copy() -> None:
    hand = Hand()
    written = hand.write(kv("a"), b"1")
    assert answer(hand, ask(hand, written.dot, Goal(Part.ALL))).count == 1
    assert not answer(hand, ask(hand, written.dot, Goal(2))).is_reached


def test_a_member_that_comes_up_during_the_wait_is_asked_too() -> None:
    hands = cluster(2)
    late = Hand("n2", seeds=["n0"])
    late.ms = hands[0].ms
    run([*hands, late], 2_000)
    run(hands, 20_000, drops=lambda send: send.to == late.address)
    written = hands[0].write(kv("a"), b"1")
    ticket = ask(hands[0], written.dot, Goal(Part.ALL), wait_ms=20_000)
    run(hands, 1_000, drops=lambda send: send.to == late.address)
    assert ticket not in hands[0].results
    late.ms = hands[0].ms
    run([*hands, late], 15_000)
    assert answer(hands[0], ticket).count == 3


def test_an_answer_to_an_earlier_start_counts_for_nothing() -> None:
    one, other = hands = cluster(2)
    first = ask(one, Dot(one.replica.writer, 1 << 60), Goal(2), wait_ms=60_000)
    [number] = one.replica._machines.copies._questions
    run(hands, 10)
    again = one.crashed(start=2)
    run([again, other], 2_000)
    ask(again, Dot(again.replica.writer, 1 << 60), Goal(2), wait_ms=60_000)
    assert number not in again.replica._machines.copies._questions
    assert first not in one.results


def test_a_node_that_has_not_met_its_cluster_does_not_know_how_many_are_all() -> None:
    hand = Hand(seeds=["n9"])
    written = hand.write(kv("a"), b"1")
    assert not answer(hand, ask(hand, written.dot, Goal(Part.ALL))).is_reached
    assert not answer(hand, ask(hand, written.dot, Goal(Part.MAJORITY))).is_reached
    assert answer(hand, ask(hand, written.dot, Goal(1))).is_reached


@pytest.mark.parametrize("goal", [Goal(Part.ALL), None])
def test_only_a_client_that_waits_for_copies_ends_a_pause_of_the_log(goal: Goal | None) -> None:
    writer = cluster(3)[0]
    pace = writer.replica._machines.spreading._log._pace
    pace.pause_ends_ms = writer.now.monotonic_ms + 80
    ask(writer, writer.write(kv("a"), b"1").dot, goal)
    writer.advance(10)
    is_pushed = any(isinstance(message, RumorPush) for message in writer.take_messages())
    assert is_pushed == (goal is not None)


def test_a_member_that_lacks_an_earlier_write_of_a_range_does_not_count() -> None:
    one, other = hands = cluster(2)
    first, last = one.write(kv("a"), b"1").dot, one.write(kv("b"), b"2").dot
    run(hands, 100)
    writer_runs = other.replica.clock.ranges
    whole, writer_runs[last.writer] = writer_runs[last.writer], ((last.counter, last.counter),)
    tickets = [ask(one, last, goal, wait_ms=20) for goal in (Goal(2), Goal(2, first=first.counter))]
    run(hands, 50)
    assert [answer(one, ticket).count for ticket in tickets] == [2, 1]
    writer_runs[last.writer] = whole
    ticket = ask(one, last, Goal(2, first=first.counter))
    run(hands, 50)
    assert answer(one, ticket).count == 2
