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
AGAIN_MS = 3_000
"""A question that was not answered is sent again after this."""
NUMBER_MS = 5_000
"""A number stands for this much time: members begin fewer rounds, and 32 bits last for centuries."""
CLOCK_BYTES_MAX = FRAME_BYTES_MAX * 3 // 4
"""A frontier has a clock, and must fit into a frame."""


@dataclass(frozen=True, slots=True)
class Witness:
    """What a node says of itself: its committed clock, and the last stamp that it has used."""

    clock: NodeClock
    until: Stamp
    members: int
    """The fingerprint of the set of members that it waits for."""
    closed_ms: int = 0
    """The elements of sets and maps are removed here that had ended for good by then."""


class Agreed(NamedTuple):
    """What all members have agreed on: the parts of a frontier."""

    number: int
    seen: NodeClock
    until: Stamp
    closed_ms: int


@dataclass(slots=True)
class _Round:
    """``missing``: whose answer to the present question has not come."""

    number: int
    asked: Sequence[Address]
    witness: Witness
    clock_hash: int
    missing: set[Address]
    ends_ms: int
    again_ms: int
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
        read_witness: Callable[[], Witness],
        read_clock: Callable[[], NodeClock],
        read_clock_hash: Callable[[], int],
    ) -> None:
        self._outbox = outbox
        self._read_witness = read_witness
        self._read_clock = read_clock
        self._read_clock_hash = read_clock_hash
        self._wanted: list[Address] = []
        """Nodes that have seen something that this one has not."""
        self._agreed: Agreed | None = None
        """What a round has ended with, until it is taken."""
        self.unanswered: frozenset[Address] = frozenset()
        """Who does not answer."""
        self._round: _Round | None = None
        self._latest: tuple[int, Address | None] = 0, None
        """The number of the latest round that this node takes part in, and who began it; None if it did."""
        self._draft: NodeClock | None = None
        """What its leader waits for: the clock that this node's must cover."""

    @property
    def is_on(self) -> bool:
        return self._round is not None

    @property
    def has_results(self) -> bool:
        """True if ``take_agreed`` or ``take_wanted`` has something to return."""
        return self._agreed is not None or bool(self._wanted)

    def take_agreed(self) -> Agreed | None:
        """The frontier that all members have agreed on since the last call; None if there is none."""
        taken, self._agreed = self._agreed, None
        return taken

    def take_wanted(self) -> list[Address]:
        """Nodes that were found to have seen something that this one has not: exchange with them at once."""
        taken, self._wanted = self._wanted, []
        return taken

    # -- the node that asks

    def next_number(self, frontier: int, wall_ms: int) -> int:
        """The number of a new round, after that of the ``frontier`` that this node has heard of."""
        return max(frontier, self._latest[0], wall_ms // NUMBER_MS) + 1

    def begin(self, number: int, asked: Sequence[Address], now_ms: int) -> None:
        """Ask all other members. ``number``: that of the new frontier."""
        self._latest, self._draft = (number, None), None
        witness = self._read_witness()
        self._round = _Round(
            number,
            asked,
            witness,
            self._read_clock_hash(),
            set(asked),
            now_ms + ROUND_MS_MAX,
            now_ms + AGAIN_MS,
            witness.clock,
            witness.until,
            witness.closed_ms,
        )
        self._send(self._round)
        self._proceed()

    def handle_frontier(self) -> None:
        """This node has heard of a new frontier, so nobody holds that up any more."""
        self.unanswered = frozenset()

    def handle_told(self, sender: Address, told: ClockTold) -> None:
        """Raises ``EncodingError``."""
        round_ = self._round
        if round_ is None or round_.draft or told.number != round_.number or sender not in round_.missing:
            return
        if told.members != round_.witness.members:
            self._round = None
            return
        clock = decode_clock(told.clock) if told.clock else round_.witness.clock
        round_.seen = round_.seen.join(clock)
        round_.until = min(round_.until, Stamp(min(told.until, STAMP_MAX)))
        round_.closed_ms = min(round_.closed_ms, told.closed_ms)
        round_.missing.discard(sender)
        self.unanswered -= {sender}
        if not round_.witness.clock.includes(clock):
            self._wanted.append(sender)
        self._proceed()

    def handle_covered(self, sender: Address, covered: FrontierCovered) -> None:
        round_ = self._round
        if round_ is not None and round_.draft and covered.number == round_.number:
            round_.missing.discard(sender)
            self._proceed()

    # -- the nodes that answer

    def handle_ask(self, sender: Address, ask: ClockAsk) -> None:
        if ask.number > self._latest[0]:
            self._latest, self._draft, self._round = (ask.number, sender), None, None
        elif (ask.number, sender) != self._latest:
            return
        witness = self._read_witness()
        clock = b"" if ask.clock_hash == self._read_clock_hash() else encode_clock(witness.clock)
        if len(clock) <= CLOCK_BYTES_MAX:
            self._outbox.send(
                sender, ClockTold(ask.number, witness.members, witness.until, clock, witness.closed_ms)
            )

    def handle_draft(self, sender: Address, draft: FrontierDraft) -> None:
        """Raises ``EncodingError``."""
        clock = decode_clock(draft.clock)
        if (draft.number, sender) != self._latest:
            return
        self._draft = clock
        if not self._read_clock().includes(clock):
            self._wanted.append(sender)
        self.handle_committed()

    # -- time

    def handle_committed(self) -> None:
        """This node's committed clock may have grown."""
        number, leader = self._latest
        if self._draft is not None and leader is not None and self._read_clock().includes(self._draft):
            self._draft = None
            self._outbox.send(leader, FrontierCovered(number))
        self._proceed()

    def handle_timer(self, now_ms: int) -> None:
        round_ = self._round
        if round_ is None:
            return
        if now_ms >= round_.ends_ms:
            self.unanswered = frozenset(round_.missing)
            self._round = None
        elif now_ms >= round_.again_ms:
            round_.again_ms = now_ms + AGAIN_MS
            if not round_.draft:  # the answer to a draft may take long
                self.unanswered = frozenset(round_.missing)
            self._send(round_)

    def next_deadline_ms(self) -> int | None:
        return None if self._round is None else min(self._round.ends_ms, self._round.again_ms)

    def check_invariants(self) -> None:
        (number, leader), round_, clock = self._latest, self._round, self._read_clock()
        if round_ is not None:
            is_latest = (number, leader) == (round_.number, None)
            assert is_latest, "this node leads a round, and takes part in a later one"
            assert round_.missing <= set(round_.asked), "an answer is missing that nobody was asked for"
            is_open = bool(round_.missing) or not clock.includes(round_.seen)
            assert is_open, "all have seen everything, and the round does not end"
            assert round_.until <= round_.witness.until, "a frontier goes beyond what this node has promised"
            assert round_.seen.includes(round_.witness.clock), "a frontier leaves out what this node has seen"
        if self._draft is not None:
            assert leader is not None, "nobody waits for the answer to a draft"
            assert not clock.includes(self._draft), "a leader waits for an answer that could be sent"

    # -- details

    def _send(self, round_: _Round) -> None:
        """Ask whoever has not answered."""
        for address in round_.asked:
            if address in round_.missing:
                message = (
                    FrontierDraft(round_.number, round_.draft)
                    if round_.draft
                    else ClockAsk(round_.number, round_.clock_hash)
                )
                self._outbox.send(address, message)

    def _proceed(self) -> None:
        """Go on if all have answered."""
        round_ = self._round
        if round_ is None or round_.missing:
            return
        if not round_.draft:
            round_.draft = encode_clock(round_.seen)
            if len(round_.draft) > CLOCK_BYTES_MAX:
                self._round = None
                return
            round_.missing = set(round_.asked)
            self._send(round_)
            if round_.missing:
                return
        witness = self._read_witness()
        if witness.members != round_.witness.members:
            self._round = None
        elif witness.clock.includes(round_.seen):
            self._agreed = Agreed(round_.number, round_.seen, round_.until, round_.closed_ms)
            self._round = None
