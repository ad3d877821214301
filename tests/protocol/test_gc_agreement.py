"""The agreement on a frontier: it speaks for every member, or it does not come."""

from dataclasses import dataclass, field
from itertools import pairwise
from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.digest import bytes_digest
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.protocol.gc_agreement import AGAIN_MS, ROUND_MS_MAX, GcAgreement, Witness
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire import messages as m

R1, R2, R3 = (ReplicaId(i) for i in (1, 2, 3))
ALL = 77


@dataclass
class Member:
    name: str
    clock: NodeClock
    until: int = 10
    members: int = ALL
    outbox: Outbox = field(default_factory=Outbox)

    def __post_init__(self) -> None:
        self.rounds = GcAgreement(
            self.outbox,
            lambda: Witness(self.clock, Stamp(self.until), self.members),
            lambda: self.clock,
            lambda: bytes_digest(1, encode_clock(self.clock)),
        )

    @property
    def address(self) -> Address:
        return Address(self.name)

    def see(self, *dots: Dot) -> None:
        self.clock = self.clock.with_dots(dots)
        self.rounds.handle_committed()

    def receive(self, sender: Address, message: object) -> None:
        match message:
            case m.ClockAsk():
                self.rounds.handle_ask(sender, message)
            case m.ClockTold():
                self.rounds.handle_told(sender, message)
            case m.FrontierDraft():
                self.rounds.handle_draft(sender, message)
            case m.FrontierCovered():
                self.rounds.handle_covered(sender, message)


def three(*clocks: tuple[Dot, ...]) -> list[Member]:
    return [Member(f"n{i}", NodeClock().with_dots(dots)) for i, dots in enumerate(clocks, 1)]


def begin(members: list[Member], number: int = 2) -> Member:
    leader, *others = members
    leader.rounds.begin(number, [member.address for member in others], 0)
    return leader


def deliver(members: list[Member], *, lost: set[str] = frozenset()) -> int:  # type: ignore[assignment]
    """Until nobody says anything more. Returns how many messages there were."""
    by_address, count = {member.address: member for member in members}, 0
    while sent := [(member, *item) for member in members for item in member.outbox.take()]:
        for member, to, message in sent:
            count += 1
            if to not in lost and member.name not in lost:
                by_address[to].receive(member.address, message)
    return count


def test_all_that_any_has_seen_must_be_seen_by_all() -> None:
    one, two, three_ = members = three((Dot(R1, 1),), (Dot(R1, 1), Dot(R2, 1)), (Dot(R1, 1),))
    two.until = 4
    leader = begin(members)
    deliver(members)
    assert leader.rounds.take_agreed() is None
    assert leader.rounds.take_wanted() == [two.address], "it fetches what it lacks from whom that has it"
    assert three_.rounds.take_wanted() == [one.address]
    one.see(Dot(R2, 1))
    deliver(members)
    assert leader.rounds.take_agreed() is None, "the third one has not seen it yet"
    three_.see(Dot(R2, 1))
    deliver(members)
    agreed = leader.rounds.take_agreed()
    assert agreed is not None
    assert (agreed.number, agreed.until) == (2, 4)
    assert agreed.seen == NodeClock().with_dots([Dot(R1, 1), Dot(R2, 1)])
    assert not leader.rounds.is_on


def test_equal_clocks_are_not_sent() -> None:
    members = three(*[(Dot(R1, 1),)] * 3)
    leader = begin(members)
    (_, ask), _ = leader.outbox.messages
    assert isinstance(ask, m.ClockAsk)
    members[1].receive(leader.address, ask)
    ((_, told),) = members[1].outbox.take()
    assert isinstance(told, m.ClockTold)
    assert told.clock == b""
    assert deliver(members) == 8, "two questions to each of two, and their answers"
    assert leader.rounds.take_agreed() is not None


def test_a_node_alone_agrees_with_itself_at_once() -> None:
    (alone,) = members = three((Dot(R1, 1),))
    begin(members)
    agreed = alone.rounds.take_agreed()
    assert agreed is not None
    assert agreed.seen == alone.clock


def test_without_an_answer_from_each_there_is_no_frontier() -> None:
    members = three(*[(Dot(R1, 1),)] * 3)
    leader = begin(members)
    for ms in range(0, ROUND_MS_MAX, AGAIN_MS):
        leader.rounds.handle_timer(ms)
        deliver(members, lost={"n3"})
    assert leader.rounds.is_on
    leader.rounds.handle_timer(ROUND_MS_MAX)
    assert not leader.rounds.is_on
    assert leader.rounds.take_agreed() is None
    assert leader.rounds.next_deadline_ms() is None


def test_lost_messages_are_sent_again() -> None:
    members = three((Dot(R1, 1),), (Dot(R1, 1),), (Dot(R1, 1),))
    leader = begin(members)
    deliver(members, lost={"n2"})
    assert leader.rounds.take_agreed() is None
    due_ms = leader.rounds.next_deadline_ms()
    assert due_ms == AGAIN_MS
    leader.rounds.handle_timer(due_ms)
    deliver(members)
    assert leader.rounds.take_agreed() is not None


def test_members_that_wait_for_others_than_the_leader_end_the_round() -> None:
    members = three(*[(Dot(R1, 1),)] * 3)
    members[2].members = ALL + 1
    leader = begin(members)
    deliver(members)
    assert leader.rounds.take_agreed() is None
    assert not leader.rounds.is_on


def test_a_member_that_comes_during_the_round_ends_it() -> None:
    members = three((Dot(R1, 1),), (Dot(R1, 1), Dot(R2, 1)), (Dot(R1, 1), Dot(R2, 1)))
    leader = begin(members)
    deliver(members)
    leader.members = ALL + 1
    leader.see(Dot(R2, 1))
    deliver(members)
    assert leader.rounds.take_agreed() is None
    assert not leader.rounds.is_on


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(50))
def test_of_two_frontiers_the_later_one_includes_the_earlier_whoever_leads(seed: int) -> None:
    """Links are slow and lose messages, each keeps its order, and all members write and read meanwhile."""
    rng = Random(seed)
    members = three(*[()] * 3)
    by_address = {member.address: member for member in members}
    links: dict[tuple[Address, Address], list[object]] = {}
    heard, agreed = dict.fromkeys(by_address, 1), []
    for ms in range(0, 40_000, 100):
        for member in members:
            if rng.random() < 0.03 and not member.rounds.is_on:
                number = member.rounds.next_number(heard[member.address], ms)
                member.rounds.begin(number, [a for a in by_address if a != member.address], ms)
            if rng.random() < 0.2:
                member.see(Dot(ReplicaId(int(member.name[1:])), ms + 1))
            if rng.random() < 0.3:
                member.clock = member.clock.join(rng.choice(members).clock)
                member.rounds.handle_committed()
            member.rounds.handle_timer(ms)
            for to, message in member.outbox.take():
                links.setdefault((member.address, to), []).append(message)
            frontier = member.rounds.take_agreed()
            if frontier is not None:
                agreed.append(frontier)
                heard[member.address] = max(heard[member.address], frontier.number)
        for (sender, to), queue in links.items():
            if queue and rng.random() < 0.7:
                message = queue.pop(0)
                if rng.random() < 0.9:
                    by_address[to].receive(sender, message)
    assert agreed
    assert len({frontier.number for frontier in agreed}) == len(agreed)
    agreed.sort()
    assert all(later.seen.includes(earlier.seen) for earlier, later in pairwise(agreed))


def test_an_answer_to_an_earlier_round_counts_for_nothing() -> None:
    members = three((Dot(R1, 1),), (Dot(R1, 1),))
    leader = begin(members)
    leader.rounds.handle_covered(Address("n2"), m.FrontierCovered(2))
    leader.rounds.handle_told(Address("n2"), m.ClockTold(1, ALL, 10, b""))
    leader.rounds.handle_told(Address("stranger"), m.ClockTold(2, ALL, 10, b""))
    assert leader.rounds.is_on
    assert leader.rounds.take_agreed() is None
