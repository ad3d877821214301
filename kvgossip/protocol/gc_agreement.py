"""How all members agree on a frontier (``model/gc/horizon.py``): two questions to each of them.

    ClockAsk       what have you seen, and up to which stamp do you write nothing more?
    FrontierDraft  tell me when you have seen all that any of us had seen by then

The frontier is agreed when every member has answered both. There is no time limit that could make it wrong:
it speaks of what was answered, not of the time.

Several members may begin rounds at the same time. A member takes part in the latest one that it was asked
for, and in no earlier one from then on. So when it answers the first question of a round, it has seen all of
every frontier that was agreed before, and of two frontiers the later one includes the earlier.

The number of a round keeps up with the time. So a member that has just started, and has heard of no round, is
answered when it begins one.

All members must know the same members. Otherwise one that nobody asked could bring something back.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.model.causality.hlc import STAMP_MAX, Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Address
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import ClockAsk, ClockTold, FrontierCovered, FrontierDraft

ROUND_MS_MAX = 60_000
"""A round that takes longer is given up, and a later one begins anew."""
RETRY_MS = 3_000
"""A question that was not answered is sent again after this."""
MS_PER_ROUND_NUMBER = 5_000
"""A number stands for this much time: members begin fewer rounds, and 32 bits last for centuries."""
CLOCK_BYTES_MAX = FRAME_BYTES_MAX * 3 // 4
"""A frontier has a clock, and must fit into a frame."""


@dataclass(frozen=True, slots=True)
class GcReport:
    """What a node says of itself: its committed clock, and the last stamp that it has used."""

    clock: NodeClock
    until: Stamp
    members: int
    """The fingerprint of the set of members that it waits for."""
    closed_ms: int = 0
    """The elements of sets and maps are removed here that had ended for good by then."""


class AgreedHorizon(NamedTuple):
    """What all members have agreed on: the parts of a frontier."""

    number: int
    seen: NodeClock
    until: Stamp
    closed_ms: int


@dataclass(slots=True)
class _Round:
    """``missing``: whose answer to the present question has not come."""

    number: int
    participants: Sequence[Address]
    report: GcReport
    clock_hash: int
    awaited: set[Address]
    expires_ms: int
    retry_at_ms: int
    seen: NodeClock
    until: Stamp
    closed_ms: int
    draft: bytes = b""
    """The question of the second half; empty in the first."""


class GcAgreement:
    """Both sides of the agreement. At most one round of this node's own is under way."""

    def __init__(
        self,
        outbox: Outbox,
        read_report: Callable[[], GcReport],
        read_clock: Callable[[], NodeClock],
        read_clock_hash: Callable[[], int],
    ) -> None:
        self._outbox = outbox
        self._read_report = read_report
        self._read_clock = read_clock
        self._read_clock_hash = read_clock_hash
        self._peers_to_sync: list[Address] = []
        """Nodes that have seen something that this one has not."""
        self._agreed: AgreedHorizon | None = None
        """What a round has ended with, until it is taken."""
        self.unresponsive: frozenset[Address] = frozenset()
        """Who does not answer."""
        self._round: _Round | None = None
        self._latest_round: tuple[int, Address | None] = 0, None
        """The number of the latest round that this node takes part in, and who began it; None if it did."""
        self._draft: NodeClock | None = None
        """What its leader waits for: the clock that this node's must cover."""

    @property
    def is_running(self) -> bool:
        return self._round is not None

    @property
    def has_results(self) -> bool:
        """True if ``take_agreed`` or ``take_wanted`` has something to return."""
        return self._agreed is not None or bool(self._peers_to_sync)

    def take_agreed(self) -> AgreedHorizon | None:
        """The frontier that all members have agreed on since the last call; None if there is none."""
        taken, self._agreed = self._agreed, None
        return taken

    def take_peers_to_sync(self) -> list[Address]:
        """Nodes that were found to have seen something that this one has not: exchange with them at once."""
        taken, self._peers_to_sync = self._peers_to_sync, []
        return taken

    # -- the node that asks

    def next_number(self, horizon_number: int, wall_ms: int) -> int:
        """The number of a new round, after that of the ``frontier`` that this node has heard of."""
        return max(horizon_number, self._latest_round[0], wall_ms // MS_PER_ROUND_NUMBER) + 1

    def begin(self, number: int, participants: Sequence[Address], now_ms: int) -> None:
        """Ask all other members. ``number``: that of the new frontier."""
        self._latest_round, self._draft = (number, None), None
        report = self._read_report()
        self._round = _Round(
            number,
            participants,
            report,
            self._read_clock_hash(),
            set(participants),
            now_ms + ROUND_MS_MAX,
            now_ms + RETRY_MS,
            report.clock,
            report.until,
            report.closed_ms,
        )
        self._send(self._round)
        self._advance()

    def handle_new_horizon(self) -> None:
        """This node has heard of a new frontier, so nobody holds that up any more."""
        self.unresponsive = frozenset()

    def handle_clock_response(self, sender: Address, response: ClockTold) -> None:
        """Raises ``EncodingError``."""
        round_ = self._round
        if round_ is None or round_.draft or response.number != round_.number or sender not in round_.awaited:
            return
        if response.members != round_.report.members:
            self._round = None
            return
        clock = decode_clock(response.clock) if response.clock else round_.report.clock
        round_.seen = round_.seen.join(clock)
        round_.until = min(round_.until, Stamp(min(response.until, STAMP_MAX)))
        round_.closed_ms = min(round_.closed_ms, response.cleared_ms)
        round_.awaited.discard(sender)
        self.unresponsive -= {sender}
        if not round_.report.clock.includes(clock):
            self._peers_to_sync.append(sender)
        self._advance()

    def handle_covered(self, sender: Address, covered: FrontierCovered) -> None:
        round_ = self._round
        if round_ is not None and round_.draft and covered.number == round_.number:
            round_.awaited.discard(sender)
            self._advance()

    # -- the nodes that answer

    def handle_clock_request(self, sender: Address, request: ClockAsk) -> None:
        if request.number > self._latest_round[0]:
            self._latest_round, self._draft, self._round = (request.number, sender), None, None
        elif (request.number, sender) != self._latest_round:
            return
        report = self._read_report()
        clock = b"" if request.clock_hash == self._read_clock_hash() else encode_clock(report.clock)
        if len(clock) <= CLOCK_BYTES_MAX:
            self._outbox.send(
                sender, ClockTold(request.number, report.members, report.until, clock, report.closed_ms)
            )

    def handle_draft(self, sender: Address, draft: FrontierDraft) -> None:
        """Raises ``EncodingError``."""
        clock = decode_clock(draft.clock)
        if (draft.number, sender) != self._latest_round:
            return
        self._draft = clock
        if not self._read_clock().includes(clock):
            self._peers_to_sync.append(sender)
        self.handle_committed()

    # -- time

    def handle_committed(self) -> None:
        """This node's committed clock may have grown."""
        number, leader = self._latest_round
        if self._draft is not None and leader is not None and self._read_clock().includes(self._draft):
            self._draft = None
            self._outbox.send(leader, FrontierCovered(number))
        self._advance()

    def handle_timer(self, now_ms: int) -> None:
        round_ = self._round
        if round_ is None:
            return
        if now_ms >= round_.expires_ms:
            self.unresponsive = frozenset(round_.awaited)
            self._round = None
        elif now_ms >= round_.retry_at_ms:
            round_.retry_at_ms = now_ms + RETRY_MS
            if not round_.draft:  # the answer to a draft may take long
                self.unresponsive = frozenset(round_.awaited)
            self._send(round_)

    def next_deadline_ms(self) -> int | None:
        return None if self._round is None else min(self._round.expires_ms, self._round.retry_at_ms)

    def check_invariants(self) -> None:
        (number, leader), round_, clock = self._latest_round, self._round, self._read_clock()
        if round_ is not None:
            is_latest = (number, leader) == (round_.number, None)
            assert is_latest, "this node leads a round, and takes part in a later one"
            assert round_.awaited <= set(round_.participants), (
                "an answer is missing that nobody was asked for"
            )
            is_open = bool(round_.awaited) or not clock.includes(round_.seen)
            assert is_open, "all have seen everything, and the round does not end"
            assert round_.until <= round_.report.until, "a frontier goes beyond what this node has promised"
            assert round_.seen.includes(round_.report.clock), "a frontier leaves out what this node has seen"
        if self._draft is not None:
            assert leader is not None, "nobody waits for the answer to a draft"
            assert not clock.includes(self._draft), "a leader waits for an answer that could be sent"

    # -- details

    def _send(self, round_: _Round) -> None:
        """Ask whoever has not answered."""
        for address in round_.participants:
            if address in round_.awaited:
                message = (
                    FrontierDraft(round_.number, round_.draft)
                    if round_.draft
                    else ClockAsk(round_.number, round_.clock_hash)
                )
                self._outbox.send(address, message)

    def _advance(self) -> None:
        """Go on if all have answered."""
        round_ = self._round
        if round_ is None or round_.awaited:
            return
        if not round_.draft:
            round_.draft = encode_clock(round_.seen)
            if len(round_.draft) > CLOCK_BYTES_MAX:
                self._round = None
                return
            round_.awaited = set(round_.participants)
            self._send(round_)
            if round_.awaited:
                return
        report = self._read_report()
        if report.members != round_.report.members:
            self._round = None
        elif report.clock.includes(round_.seen):
            self._agreed = AgreedHorizon(round_.number, round_.seen, round_.until, round_.closed_ms)
            self._round = None
