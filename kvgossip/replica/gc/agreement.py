"""Two-phase agreement among all members on the next GC horizon (``model/gc/horizon.py``).

``gc/coordinator.py`` decides when to start a round, and applies the result. Any member can lead a round.
It sends two requests to every other member:

    ClockAsk       the member responds (ClockTold) with its node clock, and with an HLC timestamp
                   that all of its future writes will exceed
    HorizonDraft   carries the *proposal* (or draft), the union of those clocks; the member responds
                   (HorizonCovered) once its own clock covers the proposal; while it is fetching
                   the missing writes, it repeats ClockTold, which keeps the round alive

The horizon is agreed when every member has responded to both, and the leader's own clock covers the proposal.
Its safety depends only on the responses, not on any timeout.

Several members may start rounds concurrently. A member participates in the highest-numbered round that it was
invited to, and ignores earlier ones from then on. This makes each horizon include all earlier ones. Suppose
that member A joins round 8 while round 7 is still running. If A has not confirmed round 7's proposal, it
never will, and round 7 fails. If A has confirmed it, the node clock that A reports to round 8 covers that
proposal, and so will horizon 8.

Round numbers advance with wall time, so a freshly started member that knows of no round can still start one
that the others accept.

All participants must have the same member list, which the leader checks by a hash in each ClockTold.
Otherwise a member that was overlooked could resurrect deleted data. A leader that leaves out members on
purpose must limit the result (``gc/partial_rounds.py``).

A large zone other than the leader's takes part through one of its members (``delegate.py``).
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import structs

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Address
from kvgossip.replica.gc.delegate import GcDelegate, hash_group
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import ClockAsk, ClockTold, HorizonCovered, HorizonDraft

CLOCK_BYTES_MAX = FRAME_BYTES_MAX * 3 // 4
"""A GC horizon contains a node clock and must fit in one network frame."""
MS_PER_ROUND_NUMBER = 5_000
"""The wall time that one round number stands for.

Members start rounds less often than this, so the numbers do not outrun wall time, and 32 bits last for
centuries.
"""

type Groups = Mapping[Address, tuple[Address, ...]]
"""The participants for which each delegate answers, besides itself."""


@dataclass(frozen=True, slots=True)
class GcReport:
    """A node's input to a round: its committed node clock and the last HLC timestamp that it has used."""

    clock: NodeClock
    until: Timestamp
    """All future writes of the node will have a later timestamp than this.

    Only tombstones up to this timestamp may be removed. A later tombstone might still have to win over a
    write that the node has yet to make.
    """
    members: int
    """The fingerprint of the set of members whose agreement the node requires."""
    cleared_ms: int = 0
    """The node has removed all set and map elements that had irrevocably expired by this time.

    The row that stores the TTL of a set or map is kept until every member has reported a time past its
    expiry.
    """


class AgreedHorizon(NamedTuple):
    number: int
    seen: NodeClock
    """The union of the members' reported clocks. Every member has committed all of these writes."""
    stable_timestamp: Timestamp
    """The minimum of the members' ``GcReport.until``: no member will write at or before this timestamp."""
    cleared_ms: int
    """The minimum of the members' ``GcReport.cleared_ms``."""


@dataclass(slots=True)
class _JoinedRound:
    """The latest round that this node has joined or started."""

    number: int
    leader: Address | None
    """None if no other node leads it."""
    proposal: NodeClock | None = None
    """The proposed clock, from its arrival until the local clock covers it and this node confirms it."""

    def matches(self, number: int, leader: Address | None) -> bool:
        return number == self.number and leader == self.leader


class GcAgreement:
    """Takes part in the rounds of other members, and hands those that this node starts to ``leader``."""

    def __init__(
        self,
        outbox: Outbox,
        read_report: Callable[[], GcReport],
        read_clock: Callable[[], NodeClock],
        read_clock_hash: Callable[[], int],
    ) -> None:
        """All three callbacks read committed state, so a crash cannot undo what this node has reported.

        ``read_clock`` returns the node clock alone. ``read_clock_hash`` returns its hash, by which two
        members detect that their node clocks are equal without sending them.
        """
        self._outbox = outbox
        self._read_report = read_report
        self._read_clock = read_clock
        self._read_clock_hash = read_clock_hash
        self._peers_to_sync: list[Address] = []
        self.leader = GcLeader(outbox, read_report, read_clock_hash, self._peers_to_sync)
        self.delegate = GcDelegate(outbox, read_clock, self._peers_to_sync)
        self._joined = _JoinedRound(number=0, leader=None)  # real rounds are numbered from 1

    @property
    def has_results(self) -> bool:
        """True if ``leader.take_agreed`` or ``take_peers_to_sync`` has something to return."""
        return self.leader.agreed is not None or bool(self._peers_to_sync)

    def take_peers_to_sync(self) -> list[Address]:
        """Drain the peers that have writes that this node lacks. The caller should sync with them now."""
        taken = self._peers_to_sync.copy()
        self._peers_to_sync.clear()  # in place, because ``leader`` shares the list
        return taken

    # -- starting a round

    def next_number(self, horizon_number: int, wall_ms: int) -> int:
        """Return a round number above the latest known horizon and round."""
        return max(horizon_number, self._joined.number, wall_ms // MS_PER_ROUND_NUMBER) + 1

    def begin(
        self, number: int, participants: Sequence[Address], now_ms: int, groups: Groups = frozendict()
    ) -> None:
        """Start a round with ``participants``. ``number`` becomes the number of the new horizon."""
        self._joined = _JoinedRound(number, leader=None)
        self.leader.begin(number, participants, groups, now_ms)

    # -- taking part in a round

    def handle_clock_request(self, sender: Address, request: ClockAsk) -> None:
        """Send this node's report to the leader, unless this node has already joined a competing round.

        A higher round number always wins, even over a round that this node leads. Between two leaders with
        the same number, the first to ask wins. A retransmitted request is answered again.
        """
        if request.number > self._joined.number:
            self._joined = _JoinedRound(request.number, sender)
            self.leader.abandon()
        elif not self._joined.matches(request.number, sender):
            return
        self._send_report(sender, with_clock=request.clock_hash != self._read_clock_hash())
        self.delegate.handle_request(sender, request)

    def handle_draft(self, sender: Address, draft: HorizonDraft, *, is_catching_up: bool = False) -> None:
        """Store a proposal, and confirm it as soon as this node has committed all of its writes.

        ``is_catching_up`` means that anti-entropy is repairing differences. Raises ``EncodingError`` if the
        proposal is malformed.
        """
        clock = decode_clock(draft.clock)
        if not self._joined.matches(draft.number, sender):
            return
        self.delegate.handle_request(sender, draft)
        self._joined.proposal = clock
        if not self._read_clock().includes(clock):
            self._peers_to_sync.append(sender)
            if is_catching_up:
                self._send_report(sender, with_clock=False)
        self.handle_committed()

    # -- commits and timers

    def handle_committed(self) -> None:
        """Recheck the pending proposal and round, because the committed clock may have advanced."""
        proposal, leader = self._joined.proposal, self._joined.leader
        if proposal is not None and self._read_clock().includes(proposal):
            assert leader is not None  # a proposal is stored only if it comes from the leader
            self._joined.proposal = None
            self._outbox.send(leader, HorizonCovered(self._joined.number))
        self.leader.end_answered_phases()

    def handle_timer(self, now_ms: int, *, is_catching_up: bool = False) -> None:
        round_ = self.leader.round
        if is_catching_up and round_ is not None and not self._read_clock().includes(round_.seen):
            round_.extend(now_ms)
        self.leader.handle_timer(now_ms)

    def check_invariants(self) -> None:
        joined, clock = self._joined, self._read_clock()
        if self.leader.round is not None:
            is_latest = joined.matches(self.leader.round.number, leader=None)
            assert is_latest, "this node leads a round, and takes part in a later one"
        self.leader.check_invariants(clock)
        if joined.proposal is not None:
            assert joined.leader is not None, "a draft has no leader"
            assert not clock.includes(joined.proposal), "a covered draft was not confirmed"

    def _send_report(self, leader: Address, *, with_clock: bool) -> None:
        report = self._read_report()
        clock = encode_clock(report.clock) if with_clock else b""
        if len(clock) <= CLOCK_BYTES_MAX:
            self._outbox.send(
                leader, ClockTold(self._joined.number, report.members, report.until, clock, report.cleared_ms)
            )


# -- leading a round


ROUND_MS_MAX = 60_000
"""A round is abandoned after this long, unless some member is still fetching the proposed writes."""
EXTENDED_ROUND_MS_MAX = 3_600_000
"""The limit in that case. On a slow link, one large value can take minutes, and a new round would propose a
later version of it, which takes as long again."""
RETRY_MS = 3_000


@dataclass(slots=True)
class GcRound:
    number: int
    participants: Sequence[Address]
    groups: Groups
    awaited: set[Address]
    """The participants that have yet to respond in the current phase."""
    request: ClockAsk | HorizonDraft
    """What they are sent in the current phase."""
    started_ms: int
    expires_ms: int
    retry_at_ms: int
    own_report: GcReport
    """The leader's state at the start of the round."""

    # These combine the reports so far, and become the fields of the ``AgreedHorizon``.
    seen: NodeClock
    until: Timestamp
    cleared_ms: int

    @property
    def is_first_phase(self) -> bool:
        return isinstance(self.request, ClockAsk)

    def responders(self, sender: Address, response: ClockTold | HorizonCovered) -> set[Address]:
        """Return the awaited participants that a response of this round stands for."""
        if not response.group_hash:
            return self.awaited & {sender}
        group = self.groups.get(sender, ())
        if response.group_hash != hash_group(group):
            return set()
        return self.awaited.intersection(group).difference(response.missing)

    def extend(self, now_ms: int) -> None:
        """Give the second phase more time, because a member is fetching the proposed writes."""
        if not self.is_first_phase:
            self.expires_ms = min(now_ms + ROUND_MS_MAX, self.started_ms + EXTENDED_ROUND_MS_MAX)


class GcLeader:
    """Leads at most one round at a time."""

    def __init__(
        self,
        outbox: Outbox,
        read_report: Callable[[], GcReport],
        read_clock_hash: Callable[[], int],
        peers_to_sync: list[Address],
    ) -> None:
        """The ``read_*`` callbacks describe this node. Peers that are ahead go to ``peers_to_sync``."""
        self._outbox = outbox
        self._read_report = read_report
        self._read_clock_hash = read_clock_hash
        self._peers_to_sync = peers_to_sync
        self.agreed: AgreedHorizon | None = None
        self.unresponsive: frozenset[Address] = frozenset()
        """The members that are holding up the agreement by not responding."""
        self.round: GcRound | None = None

    @property
    def is_running(self) -> bool:
        return self.round is not None

    def take_agreed(self) -> AgreedHorizon | None:
        taken, self.agreed = self.agreed, None
        return taken

    def begin(self, number: int, participants: Sequence[Address], groups: Groups, now_ms: int) -> None:
        report = self._read_report()
        self.round = GcRound(
            number=number,
            participants=participants,
            groups=groups,
            own_report=report,
            request=ClockAsk(number, self._read_clock_hash()),
            awaited=set(participants),
            started_ms=now_ms,
            expires_ms=now_ms + ROUND_MS_MAX,
            retry_at_ms=now_ms + RETRY_MS,
            seen=report.clock,
            until=report.until,
            cleared_ms=report.cleared_ms,
        )
        self._send_requests(self.round)
        self.end_answered_phases()

    def abandon(self) -> None:
        self.round = None

    def handle_clock_response(self, sender: Address, response: ClockTold, now_ms: int) -> None:
        """Add a response to the round. Raises ``EncodingError`` if its clock is malformed.

        In the second phase, it means that ``sender`` is still fetching the proposed writes.
        """
        round_ = self.round
        if round_ is None or response.number != round_.number:
            return
        responders = round_.responders(sender, response)
        if not responders and not (response.group_hash and sender in round_.groups):
            return
        # If the member lists differ, this round might leave a member out.
        if response.members != round_.own_report.members:
            self.abandon()
            return
        if not round_.is_first_phase:
            round_.extend(now_ms)
            return
        # A member omits its clock if it equals the leader's, whose hash was in the request.
        clock = decode_clock(response.clock) if response.clock else round_.own_report.clock
        round_.seen = round_.seen.join(clock)
        round_.until = min(round_.until, Timestamp(min(response.until, TIMESTAMP_MAX)))
        round_.cleared_ms = min(round_.cleared_ms, response.cleared_ms)
        round_.awaited -= responders
        self.unresponsive -= responders
        # The leader must obtain all proposed writes too, and the other members will fetch them from it.
        if not round_.own_report.clock.includes(clock):
            self._peers_to_sync.append(sender)
        self.end_answered_phases()

    def handle_covered(self, sender: Address, covered: HorizonCovered) -> None:
        round_ = self.round
        if round_ is not None and not round_.is_first_phase and covered.number == round_.number:
            round_.awaited -= round_.responders(sender, covered)
            self.end_answered_phases()

    def handle_new_horizon(self) -> None:
        """Clear the unresponsive members, because a new horizon shows that they no longer block GC."""
        self.unresponsive = frozenset()

    def handle_timer(self, now_ms: int) -> None:
        round_ = self.round
        if round_ is None:
            return
        if now_ms >= round_.expires_ms:
            self.unresponsive = frozenset(round_.awaited)
            self.abandon()
        elif now_ms >= round_.retry_at_ms:
            round_.retry_at_ms = now_ms + RETRY_MS
            if round_.is_first_phase:  # a slow response is normal in the second phase
                self.unresponsive = frozenset(round_.awaited)
            self._send_requests(round_)

    def next_deadline_ms(self) -> int | None:
        return None if self.round is None else min(self.round.expires_ms, self.round.retry_at_ms)

    def end_answered_phases(self) -> None:
        """End each phase that all participants have answered. With no participants, both end at once."""
        round_ = self.round
        if round_ is None:
            return
        if round_.is_first_phase and not round_.awaited:
            self._propose(round_)
        if not round_.is_first_phase and not round_.awaited:
            self._try_finish(round_)

    def check_invariants(self, clock: NodeClock) -> None:
        round_ = self.round
        if round_ is not None:
            assert round_.awaited <= set(round_.participants), "awaiting a non-participant"
            is_open = bool(round_.awaited) or not clock.includes(round_.seen)
            assert is_open, "all have seen everything, and the round does not end"
            assert round_.until <= round_.own_report.until, "the horizon exceeds the local timestamp"
            assert round_.seen.includes(round_.own_report.clock), "the horizon does not cover the local clock"

    def _propose(self, round_: GcRound) -> None:
        proposal = encode_clock(round_.seen)
        if len(proposal) > CLOCK_BYTES_MAX:  # it would not fit in a frame
            self.abandon()
            return
        round_.request = HorizonDraft(round_.number, proposal)
        round_.awaited = set(round_.participants)
        self._send_requests(round_)

    def _try_finish(self, round_: GcRound) -> None:
        """Finish if the leader has the proposed writes itself. If not, each commit tries again."""
        report = self._read_report()
        has_member_list_changed = report.members != round_.own_report.members
        if has_member_list_changed:
            self.abandon()
        elif report.clock.includes(round_.seen):
            self.agreed = AgreedHorizon(round_.number, round_.seen, round_.until, round_.cleared_ms)
            self.round = None

    def _send_requests(self, round_: GcRound) -> None:
        """Members that have confirmed the proposal get it too, so that they start no competing round."""
        grouped = {address for group in round_.groups.values() for address in group}
        for address in round_.participants:
            group = round_.groups.get(address, ())
            is_awaited = not round_.awaited.isdisjoint((address, *group))
            if address not in grouped and (is_awaited or not round_.is_first_phase):
                self._outbox.send(address, structs.replace(round_.request, group=group))
