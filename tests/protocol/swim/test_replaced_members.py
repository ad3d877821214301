"""A member whose address another replica of its name has taken is forgotten soon, and by all."""

from dataclasses import replace

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member
from kvgossip.protocol.swim.replaced_members import REPLACED_PROBES
from tests.protocol.swim.tables import DOWN, LEFT, Hand, acquainted, claim, member, news, record, run, talk

WAIT_MS = REPLACED_PROBES * Tuning().probe_interval_ms
OLD = ReplicaId(3)


def successor(name: str = "n3") -> Member:
    """Another replica at the address of ``n3``."""
    return replace(member(4, at="n3:1"), name=name)


def replaced(name: str = "n3") -> list[Hand]:
    """Two nodes that hold the third down, and whoever lives at its address now."""
    one, two, _ = acquainted(1, 2, 3)
    new = Hand(successor(name), *(hand.table.me for hand in (one, two)))
    for hand in (one, two):
        hand.membership.handle_acquainted(Address("n3:1"), ReplicaId(4))
        hand.receive(new, news(record(new.table.me)), 0)
        new.membership.handle_heard(hand.replica, 0)
        assert hand.state_of(3) is DOWN
    return [one, two, new]


@pytest.mark.long
def test_it_is_down_for_a_while_and_then_forgotten_by_all_without_coming_back() -> None:
    hands = replaced()
    run(hands, 0, WAIT_MS - 1_000)
    assert all(hand.state_of(3) is DOWN for hand in hands)
    run(hands, WAIT_MS - 1_000, WAIT_MS + 5_000)
    assert [hand.knows() for hand in hands] == [{2, 4}, {1, 4}, {1, 2}]
    assert len({hand.table.fingerprint for hand in hands}) == 1
    for hand in hands:
        assert [number for kind, number in hand.changes() if kind == "forgotten"] == [3]
    run(hands, WAIT_MS + 5_000, 3 * WAIT_MS)
    assert not any(hand.changes() for hand in hands), "nothing flaps"


def test_a_node_that_was_away_and_still_holds_it_does_not_bring_it_back() -> None:
    hands = replaced()
    run(hands, 0, WAIT_MS + 5_000)
    away = Hand(5, *(hand.table.me for hand in hands), member(3), now_ms=WAIT_MS + 5_000)
    away.table.take_claim(claim(3, LEFT), 0)
    for hand in hands:
        hand.table.take_record(record(away.table.me), 0)
    run([*hands, away], WAIT_MS + 5_000, WAIT_MS + 20_000)
    assert all(3 not in hand.knows() for hand in (*hands, away))


def test_another_name_at_its_address_is_no_successor() -> None:
    hands = replaced("another")
    run(hands, 0, 2 * WAIT_MS)
    assert all(hand.state_of(3) is DOWN for hand in hands)


def namesakes(address: str) -> Hand:
    """A node that has heard ``n3`` at 10 ms, and learns at 20 ms of another ``n3`` at ``address``."""
    one = acquainted(1, 3)[0]
    one.membership.handle_heard(OLD, 10)
    one.table.take_record(record(replace(member(4, at=address), name="n3")), 20)
    return one


def is_forgotten(one: Hand) -> bool:
    one.table.declare(OLD, DOWN)
    return not one.membership._replaced.find(100) and one.membership._replaced.find(100 + WAIT_MS) == [OLD]


def test_a_namesake_that_joined_after_it_fell_silent_is_its_successor() -> None:
    assert is_forgotten(namesakes("elsewhere:1"))


def test_a_namesake_on_another_port_is_no_successor() -> None:
    assert not is_forgotten(namesakes("n3:2"))


def test_a_namesake_that_ran_beside_it_is_no_successor_until_its_address_leads_there() -> None:
    one = namesakes("elsewhere:1")
    one.membership.handle_heard(OLD, 30)
    assert not is_forgotten(one)
    assert not one.membership.successors()
    one.membership.handle_advertised(Address("n3:1"), Address("elsewhere:1"))
    assert is_forgotten(one)


def test_a_name_that_several_live_members_have_shows_no_successor() -> None:
    one = namesakes("elsewhere:1")
    one.table.take_record(record(replace(member(5), name="n3")), 20)
    assert not is_forgotten(one)


def test_the_time_begins_anew_when_the_successor_was_gone() -> None:
    one = replaced()[0]
    late_ms = WAIT_MS - 1_000
    assert not one.membership._replaced.find(0)
    one.table.declare(ReplicaId(4), DOWN)
    assert not one.membership._replaced.find(late_ms)
    one.receive(Hand(successor()), news(claim(4, DOWN.ALIVE, incarnation=1)), late_ms)
    assert not one.membership._replaced.find(late_ms + 1)
    assert not one.membership._replaced.find(WAIT_MS + 1)
    assert one.membership._replaced.find(late_ms + 1 + WAIT_MS) == [OLD]


@pytest.mark.parametrize("state", [DOWN, LEFT])
def test_a_successor_that_hears_of_its_predecessor_forgets_it(state: object) -> None:
    new = Hand(successor())
    other = Hand(1, successor())
    new.receive(other, news(record(other.table.me), record(member(3), DOWN if state is DOWN else LEFT)), 0)
    assert new.knows() == {1, 3}
    run([new, other], 0, WAIT_MS + 5_000)
    assert new.knows() == {1}


@pytest.mark.long
def test_one_that_returns_all_the_same_is_a_member_again() -> None:
    hands = replaced()
    run(hands, 0, WAIT_MS + 5_000)
    back = Hand(member(3, generation=2, at="elsewhere:1"), *(hand.table.me for hand in hands))
    for hand in hands:
        hand.membership.handle_acquainted(back.address, back.replica)
        hand.receive(back, news(record(back.table.me)), WAIT_MS + 5_000)
    talk([*hands, back], WAIT_MS + 5_000)
    run([*hands, back], WAIT_MS + 5_000, 3 * WAIT_MS)
    assert all(hand.live() | {hand.replica} == {1, 2, 3, 4} for hand in hands)
