"""GC horizon agreement: a horizon is agreed only if it is safe for every member."""

from dataclasses import dataclass, field
from itertools import pairwise
from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.digest import bytes_digest
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.gc.agreement import (
    EXTENDED_ROUND_MS_MAX,
    RETRY_MS,
    ROUND_MS_MAX,
    GcAgreement,
    GcReport,
)
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire import messages
from tests.suites import cases

R1, R2, R3 = (ReplicaId(i) for i in (1, 2, 3))
MEMBERS_FINGERPRINT = 77


@dataclass
class Participant:
    name: str
    clock: NodeClock
    until: int = 10
    members: int = MEMBERS_FINGERPRINT
    now_ms: int = 0
    is_catching_up: bool = False
    outbox: Outbox = field(default_factory=Outbox)

    def __post_init__(self) -> None:
        self.agreement = GcAgreement(
            self.outbox,
            lambda: GcReport(self.clock, Timestamp(self.until), self.members),
            lambda: self.clock,
            lambda: bytes_digest(1, encode_clock(self.clock)),
        )

    @property
    def address(self) -> Address:
        return Address(self.name)

    def apply_dots(self, *dots: Dot) -> None:
        self.clock = self.clock.with_dots(dots)
        self.agreement.handle_committed()

    def receive(self, sender: Address, message: object) -> None:
        match message:
            case messages.ClockAsk():
                self.agreement.handle_clock_request(sender, message)
            case messages.ClockTold():
                self.agreement.leader.handle_clock_response(sender, message, self.now_ms)
            case messages.HorizonDraft():
                self.agreement.handle_draft(sender, message, is_catching_up=self.is_catching_up)
            case messages.HorizonCovered():
                self.agreement.leader.handle_covered(sender, message)


def make_members(*clocks: tuple[Dot, ...]) -> list[Participant]:
    return [Participant(f"n{i}", NodeClock().with_dots(dots)) for i, dots in enumerate(clocks, 1)]


def start_round(members: list[Participant], number: int = 2) -> Participant:
    leader, *others = members
    leader.agreement.begin(number, [member.address for member in others], 0)
    return leader


def deliver(members: list[Participant], *, lost: set[str] = frozenset()) -> int:  # type: ignore[assignment]
    """Deliver messages until none are left, and return how many were sent."""
    by_address, count = {member.address: member for member in members}, 0
    while sent := [(member, *item) for member in members for item in member.outbox.take()]:
        for member, to, message in sent:
            count += 1
            if to not in lost and member.name not in lost:
                by_address[to].receive(member.address, message)
    return count


def test_every_member_must_cover_the_union_of_all_clocks() -> None:
    node1, node2, node3 = members = make_members((Dot(R1, 1),), (Dot(R1, 1), Dot(R2, 1)), (Dot(R1, 1),))
    node2.until = 4
    leader = start_round(members)
    deliver(members)
    assert leader.agreement.leader.take_agreed() is None
    assert leader.agreement.take_peers_to_sync() == [node2.address], (
        "it fetches what it lacks from whom that has it"
    )
    assert node3.agreement.take_peers_to_sync() == [node1.address]
    node1.apply_dots(Dot(R2, 1))
    deliver(members)
    assert leader.agreement.leader.take_agreed() is None, "the third one has not seen it yet"
    node3.apply_dots(Dot(R2, 1))
    deliver(members)
    agreed = leader.agreement.leader.take_agreed()
    assert agreed is not None
    assert (agreed.number, agreed.stable_timestamp) == (2, 4)
    assert agreed.seen == NodeClock().with_dots([Dot(R1, 1), Dot(R2, 1)])
    assert not leader.agreement.leader.is_running


@pytest.mark.parametrize("slow", [0, 1])
@pytest.mark.parametrize(
    ("fetches_ms", "ends_ms"),
    [(0, ROUND_MS_MAX), (300_000, 300_000 + ROUND_MS_MAX), (10**9, EXTENDED_ROUND_MS_MAX)],
)
def test_a_round_waits_for_a_member_only_while_it_is_fetching_the_proposed_writes(slow, fetches_ms, ends_ms):
    members = make_members(*[() if index == slow else (Dot(R1, 1),) for index in range(3)])
    leader = start_round(members)
    while leader.agreement.leader.is_running:
        members[slow].is_catching_up = leader.now_ms <= fetches_ms
        leader.agreement.handle_timer(leader.now_ms, is_catching_up=leader.is_catching_up)
        deliver(members)
        leader.now_ms += RETRY_MS
    assert leader.now_ms - RETRY_MS == ends_ms
    assert leader.agreement.leader.take_agreed() is None


def test_equal_clocks_are_not_sent() -> None:
    members = make_members(*[(Dot(R1, 1),)] * 3)
    leader = start_round(members)
    (_, request), _ = leader.outbox.messages
    assert isinstance(request, messages.ClockAsk)
    members[1].receive(leader.address, request)
    ((_, response),) = members[1].outbox.take()
    assert isinstance(response, messages.ClockTold)
    assert response.clock == b""
    assert deliver(members) == 8, "two questions to each of two, and their answers"
    assert leader.agreement.leader.take_agreed() is not None


def test_a_node_alone_agrees_with_itself_at_once() -> None:
    (alone,) = members = make_members((Dot(R1, 1),))
    start_round(members)
    agreed = alone.agreement.leader.take_agreed()
    assert agreed is not None
    assert agreed.seen == alone.clock


def test_no_horizon_is_agreed_without_a_response_from_every_member() -> None:
    members = make_members(*[(Dot(R1, 1),)] * 3)
    leader = start_round(members)
    for ms in range(0, ROUND_MS_MAX, RETRY_MS):
        leader.agreement.handle_timer(ms)
        deliver(members, lost={"n3"})
    assert leader.agreement.leader.is_running
    leader.agreement.handle_timer(ROUND_MS_MAX)
    assert not leader.agreement.leader.is_running
    assert leader.agreement.leader.take_agreed() is None
    assert leader.agreement.leader.next_deadline_ms() is None


def test_lost_messages_are_sent_again() -> None:
    members = make_members((Dot(R1, 1),), (Dot(R1, 1),), (Dot(R1, 1),))
    leader = start_round(members)
    deliver(members, lost={"n2"})
    assert leader.agreement.leader.take_agreed() is None
    due_ms = leader.agreement.leader.next_deadline_ms()
    assert due_ms == RETRY_MS
    leader.agreement.handle_timer(due_ms)
    deliver(members)
    assert leader.agreement.leader.take_agreed() is not None


def test_differing_member_lists_abort_the_round() -> None:
    members = make_members(*[(Dot(R1, 1),)] * 3)
    members[2].members = MEMBERS_FINGERPRINT + 1
    leader = start_round(members)
    deliver(members)
    assert leader.agreement.leader.take_agreed() is None
    assert not leader.agreement.leader.is_running


def test_member_joining_during_the_round_aborts_it() -> None:
    members = make_members((Dot(R1, 1),), (Dot(R1, 1), Dot(R2, 1)), (Dot(R1, 1), Dot(R2, 1)))
    leader = start_round(members)
    deliver(members)
    leader.members = MEMBERS_FINGERPRINT + 1
    leader.apply_dots(Dot(R2, 1))
    deliver(members)
    assert leader.agreement.leader.take_agreed() is None
    assert not leader.agreement.leader.is_running


@cases("seed", range(50), quick=3, ci=4)
def test_later_horizon_includes_the_earlier_one_with_concurrent_leaders(seed: int) -> None:
    """Links are slow, lossy and ordered, and all members keep writing and syncing."""
    rng = Random(seed)
    members = make_members(*[()] * 3)
    by_address = {member.address: member for member in members}
    links: dict[tuple[Address, Address], list[object]] = {}
    known_numbers, agreed = dict.fromkeys(by_address, 1), []
    for ms in range(0, 40_000, 100):
        for member in members:
            if rng.random() < 0.03 and not member.agreement.leader.is_running:
                number = member.agreement.next_number(known_numbers[member.address], ms)
                member.agreement.begin(number, [a for a in by_address if a != member.address], ms)
            if rng.random() < 0.2:
                member.apply_dots(Dot(ReplicaId(int(member.name[1:])), ms + 1))
            if rng.random() < 0.3:
                member.clock = member.clock.join(rng.choice(members).clock)
                member.agreement.handle_committed()
            member.agreement.handle_timer(ms)
            for to, message in member.outbox.take():
                links.setdefault((member.address, to), []).append(message)
            gc_horizon = member.agreement.leader.take_agreed()
            if gc_horizon is not None:
                agreed.append(gc_horizon)
                known_numbers[member.address] = max(known_numbers[member.address], gc_horizon.number)
        for (sender, to), queue in links.items():
            if queue and rng.random() < 0.7:
                message = queue.pop(0)
                if rng.random() < 0.9:
                    by_address[to].receive(sender, message)
    assert agreed
    assert len({gc_horizon.number for gc_horizon in agreed}) == len(agreed)
    agreed.sort()
    assert all(later.seen.includes(earlier.seen) for earlier, later in pairwise(agreed))


def test_stale_and_unsolicited_responses_are_ignored() -> None:
    members = make_members((Dot(R1, 1),), (Dot(R1, 1),))
    leader = start_round(members)
    leader.agreement.leader.handle_covered(Address("n2"), messages.HorizonCovered(2))
    leader.agreement.leader.handle_clock_response(
        Address("n2"), messages.ClockTold(1, MEMBERS_FINGERPRINT, 10, b""), 0
    )
    leader.agreement.leader.handle_clock_response(
        Address("stranger"), messages.ClockTold(2, MEMBERS_FINGERPRINT, 10, b""), 0
    )
    assert leader.agreement.leader.is_running
    assert leader.agreement.leader.take_agreed() is None


def ask(member: Participant, leader: str, number: int) -> list:
    member.receive(Address(leader), messages.ClockAsk(number, 0))
    return member.outbox.take()


def test_a_member_answers_only_the_first_leader_of_the_latest_round() -> None:
    """Otherwise two horizons could be agreed of which neither includes the other."""
    (member,) = make_members(())
    assert ask(member, "first", 8)
    assert (ask(member, "second", 8), ask(member, "first", 7)) == ([], [])
    assert ask(member, "first", 8), "a retransmitted request is answered again"


@pytest.mark.parametrize(
    "stale",
    [messages.ClockTold(1, MEMBERS_FINGERPRINT, 10, b""), messages.HorizonCovered(2)],
    ids=["report for an earlier round", "confirmation before the proposal"],
)
def test_a_stale_response_does_not_leave_a_members_writes_out_of_the_horizon(stale) -> None:
    leader, other, _ = members = make_members((), (Dot(R2, 1),), ())
    start_round(members)
    leader.receive(other.address, stale)
    deliver(members)
    assert leader.agreement.leader.take_agreed() is None, "the others lack the write"
    assert leader.agreement.has_results, "the leader fetches it without waiting for a timer"


def test_a_confirmation_of_an_earlier_round_does_not_stand_for_a_member_that_lacks_writes() -> None:
    leader, other = members = make_members((Dot(R1, 1),), ())
    start_round(members)
    deliver(members)
    leader.receive(other.address, messages.HorizonCovered(1))
    assert leader.agreement.leader.take_agreed() is None


def test_a_report_from_outside_the_round_neither_aborts_it_nor_outlasts_it() -> None:
    leader, _ = members = make_members((), ())
    start_round(members)
    report = messages.ClockTold(2, MEMBERS_FINGERPRINT + 1, 10, b"")
    leader.receive(Address("stranger"), report)
    deliver(members)
    leader.receive(members[1].address, report)
    assert leader.agreement.leader.take_agreed() is not None


def test_a_proposal_that_is_too_large_to_send_is_not_agreed(monkeypatch) -> None:
    members = make_members((Dot(R1, 1),), ())
    monkeypatch.setattr("kvgossip.replica.gc.agreement.CLOCK_BYTES_MAX", len(encode_clock(NodeClock())))
    leader = start_round(members)
    deliver(members)
    assert (leader.agreement.leader.take_agreed(), leader.agreement.leader.is_running) == (None, False)


@pytest.mark.parametrize("is_first_phase", [True, False])
def test_the_leaders_unrelated_repairs_do_not_prolong_a_round_that_a_member_holds_up(is_first_phase) -> None:
    """The next round may no longer need that member."""
    members = make_members(*[(), (Dot(R2, 1),), ()] if is_first_phase else [(Dot(R1, 1),), (), ()])
    leader = start_round(members)
    deliver(members, lost={"n3"} if is_first_phase else set())
    for now_ms in range(0, ROUND_MS_MAX + 1, RETRY_MS):
        leader.agreement.handle_timer(now_ms, is_catching_up=True)
    assert not leader.agreement.leader.is_running


def test_members_that_have_confirmed_keep_hearing_from_the_leader_and_so_start_no_competing_round() -> None:
    leader, confirmed, lagging = members = make_members((Dot(R1, 1),), (Dot(R1, 1),), ())
    start_round(members)
    deliver(members)
    leader.agreement.handle_timer(RETRY_MS)
    assert [to for to, _ in leader.outbox.take()] == [confirmed.address, lagging.address]
