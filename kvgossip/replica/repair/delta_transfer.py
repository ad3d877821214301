"""A *delta transfer* sends a node that is far behind what its node clock lacks, without comparing anything.

It runs at the start of a session in which nearly all children of the root differ:

1. ``DeltaOpen`` and ``DeltaOpened`` swap the node clocks. Each node decides as a sender whether a scan pays
   off (``delta_scan.py``).
2. The initiator pulls. The responder keeps the position of its scan, so that many ``Fetch`` requests can be
   in flight. The rows of a lost response are skipped.
3. The initiator pushes. Its versions that have lost in step 2 are gone by then, and are not sent.
4. The Merkle comparison starts again at the root.

Invariant: the transfer proves nothing. It may skip any row or stop at any time, and only step 4 justifies
adopting a clock. Its entries take the ordinary merge. An initiator that is behind a GC horizon only pulls,
and leaves its stale rows to step 4. A new horizon ends the session.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvgossip.config import CLOCK_RANGES_MAX, DELTA_DOTS_MIN, Tuning
from kvgossip.model.causality.intervals import union
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.replica.repair.delta_scan import DeltaScan, plan_scan
from kvgossip.store.interface import Store
from kvgossip.wire.messages import DELTA_END, DeltaOpen, DeltaOpened, Fetch, Fetched, Give

CLOCK_BYTES_MAX = 128 << 10
"""A node with a larger clock asks for no delta."""
DIFFERING_CHILDREN_MIN = 254
"""If more of the root's 256 children are equal, hardly more than a thousand rows differ."""
USELESS_DIVISOR = 8
"""A pull stops once more than this fraction of its entries, plus a batch, have changed nothing."""
LEFTOVER_SHARE_MAX = 0.02
"""If a transfer leaves a larger share of the differing dots, a journal comparison follows."""


class DeltaRequest(NamedTuple):
    """What a node asks to be sent, as in ``DeltaOpen``."""

    clock: bytes
    after: bytes


class DeltaState:
    """A node's part in delta transfers that outlasts a session: where an interrupted one resumes.

    The entries arrive in key order, so their dots are scattered, and the node clock has no room for most of
    them. A new transfer by that clock alone would repeat them all. It therefore resumes after the last
    committed key, from any peer and in either role. If there is no such key, as after a restart or an
    interrupted Merkle repair, the node instead claims all dots that its clock may have omitted.
    """

    def __init__(
        self, read_omissions: Callable[[], NodeClock] = NodeClock, *, dots_min: int = DELTA_DOTS_MIN
    ) -> None:
        """``read_omissions`` returns the dots of stored writes that the node clock may lack."""
        self.dots_min = dots_min
        self._read_omissions = read_omissions
        self._after = b""
        self._compared_count = 0
        """The entries that Merkle comparisons have repaired since ``_after`` last moved."""

    def is_worth_asking(self, *, differing_children: int, row_count: int) -> bool:
        """Return False if the first level of the tree already shows that the repair is small."""
        children_min = min(self.dots_min // 16, DIFFERING_CHILDREN_MIN)
        return row_count >= self.dots_min and differing_children >= children_min

    def request(self, clock: NodeClock) -> DeltaRequest:
        omissions = self._read_omissions()
        if self._after in (b"", DELTA_END) or not omissions.ranges:
            self._after, clock = b"", _overstate(clock, omissions)
        encoded = encode_clock(clock)
        return DeltaRequest(encoded if len(encoded) <= CLOCK_BYTES_MAX else b"", self._after)

    def record_committed(self, delta_after: bytes, changed_count: int) -> None:
        """Record a durable message of an exchange. ``delta_after`` is empty unless it is part of a delta."""
        if delta_after:
            self._after, self._compared_count = max(self._after, delta_after), 0
            return
        self._compared_count += changed_count
        if self._compared_count >= self.dots_min:  # many of the rows after the position have arrived too
            self._after, self._compared_count = b"", 0

    def plan_scan(
        self, store: Store, clock: NodeClock, request: DeltaRequest, *, peer_row_count: int, tuning: Tuning
    ) -> DeltaScan | None:
        """Return a scan that serves a peer's request, if it is worth one. Raises ``EncodingError``."""
        if not request.clock:
            return None
        return plan_scan(
            store,
            clock,
            peer_clock=decode_clock(request.clock),
            peer_row_count=peer_row_count,
            after=request.after,
            dots_min=self.dots_min,
            tuning=tuning,
        )


def _overstate(clock: NodeClock, omissions: NodeClock) -> NodeClock:
    """Return a clock that covers both. Unlike a join, it bridges the gaps that exceed the range limit."""
    ranges = dict(clock.ranges)
    for writer, spans in omissions.ranges.items():
        both = union(ranges.get(writer, ()), spans)
        kept, rest = both[: CLOCK_RANGES_MAX - 1], both[CLOCK_RANGES_MAX - 1 :]
        ranges[writer] = (*kept, (rest[0][0], rest[-1][1])) if rest else kept
    return NodeClock(ranges)


class DeltaTransfer:
    """The initiator's side of steps 1 to 3."""

    def __init__(
        self,
        session: int,
        state: DeltaState,
        *,
        store: Store,
        clock: NodeClock,
        peer_row_count: int,
        is_behind: bool,
        tuning: Tuning,
    ) -> None:
        self._session = session
        self._is_behind = is_behind
        self._state = state
        self._store = store
        self._clock = clock
        self._peer_row_count = peer_row_count
        self._tuning = tuning
        self._fetches_left = 0
        """A scan advances by at least a row per request, which bounds a peer that never reports the end."""
        self._peer_request: DeltaRequest | None = None
        """What the peer has asked for, until the push is planned."""
        self._scan: DeltaScan | None = None
        self._received_count = self._changed_count = 0
        self._merging_counts: dict[int, int] = {}
        """The number of entries in each response that awaits its merge, by sequence number."""
        self.expected_count = 0
        """About how many entries the transfer moves. It stays 0 if neither node sends any."""
        self._differing_dot_count = 0
        """How many dots are in only one of the two clocks."""

    @property
    def has_covered_both_clocks(self) -> bool:
        """True if the transfer was to move nearly as many entries as there are differing dots.

        Otherwise a direction may have been too small for a scan, and is left for the journals to find.
        """
        return self.expected_count > self._differing_dot_count * (1 - LEFTOVER_SHARE_MAX)

    @property
    def has_requests(self) -> bool:
        return self._fetches_left > 0 or self._peer_request is not None or self._scan is not None

    def open(self, sequence: int) -> DeltaOpen:
        return DeltaOpen(self._session, sequence, *self._state.request(self._clock))

    def handle_opened(self, opened: DeltaOpened) -> None:
        """Raises ``EncodingError`` if the peer's clock is malformed."""
        peer_clock = decode_clock(opened.clock) if opened.clock else NodeClock()
        self._differing_dot_count = self._clock.count_beyond(peer_clock) + peer_clock.count_beyond(
            self._clock
        )
        self.expected_count = opened.entry_count
        self._fetches_left = self._peer_row_count if opened.entry_count else 0
        self._peer_request = None if self._is_behind else DeltaRequest(opened.clock, opened.after)

    def handle_fetched(self, response: Fetched) -> None:
        self._merging_counts[response.sequence] = len(response.entries)
        if response.delta_after in (b"", DELTA_END):
            self._fetches_left = 0

    def handle_merged(self, sequence: int, *, changed_count: int, rejected_count: int) -> None:
        """Stop if many entries are useless, as when both nodes have overwritten the same keys.

        The comparison sends only the newer version of each.
        """
        self._received_count += self._merging_counts.pop(sequence, 0)
        self._changed_count += changed_count
        useless_max = self._received_count // USELESS_DIVISOR + self._tuning.batch_rows_max
        if rejected_count or self._received_count - self._changed_count > useless_max:
            self.stop()

    def stop(self) -> None:
        self._fetches_left, self._peer_request, self._scan = 0, None, None

    def next_request(
        self, sequence: int, *, bytes_max: int, may_push: bool, may_pull: bool, is_idle: bool
    ) -> Fetch | Give | None:
        """Return the next request, if one can be sent now. ``is_idle`` means that none is outstanding.

        Raises ``EncodingError`` if the peer's clock is malformed.
        """
        if self._fetches_left > 0:
            if not may_pull:
                return None
            self._fetches_left -= 1
            return Fetch(self._session, sequence, b"", b"", bytes_max, is_delta=True)
        if self._peer_request is not None and is_idle:
            request, self._peer_request = self._peer_request, None
            self._scan = self._state.plan_scan(
                self._store, self._clock, request, peer_row_count=self._peer_row_count, tuning=self._tuning
            )
            self.expected_count += 0 if self._scan is None else self._scan.remaining_count
        if self._scan is None or not may_push:
            return None
        # Even a step without entries is sent, because its response paces the scan.
        entries, after, remaining_count = self._scan.take(bytes_max)
        if self._scan.is_done:
            self._scan = None
        return Give(self._session, sequence, entries, (), delta_after=after, delta_remaining=remaining_count)
