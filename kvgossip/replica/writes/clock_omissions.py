"""Tracks which stored writes the node clock may omit, so that the node can tell when its clock is complete.

A clock keeps at most ``CLOCK_RANGES_MAX`` ranges per writer, and drops the excess. That happens whenever many
writes arrive out of order, as in a first copy or a large repair. The clock may shrink far below the limit
afterward, and still lack those dots. So the dropped dots are remembered until the clock covers them again,
normally because it has adopted a peer's clock at the end of an exchange.

To bound the record, dropped counters that are close together are kept as one span. A span does not reach
across a restart of its writer, because the counters skipped there will never be covered.
"""

from collections.abc import Iterable
from itertools import pairwise

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.model.causality.dot import START_BITS, is_restart_counter
from kvgossip.model.causality.intervals import Intervals, contains_all
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import ReplicaId
from kvgossip.store.interface import Store

META_OMISSIONS = "clock-omissions"
"""The spans, encoded as a clock. Release 0.7.0 wrote no such record."""
NO_OMISSIONS = NodeClock()
_RESTART_GAP_MIN = 1 << (START_BITS + 6)
"""A writer whose restart takes 64 ms skips this many counters."""


def read_omissions(store: Store, clock: NodeClock) -> NodeClock:
    """Load the spans. Without a record, any gap in ``clock`` may hide a stored write."""
    stored = store.get_meta(META_OMISSIONS)
    if stored is not None:
        return decode_clock(stored)
    omissions = NO_OMISSIONS
    for writer, ranges in clock.ranges.items():
        gaps = [
            (last + 1, first - 1)
            for (_, last), (first, _) in pairwise(ranges)
            if not is_restart_counter(first)
        ]
        omissions = with_omitted(omissions, writer, gaps)
    return omissions


def with_omitted(omissions: NodeClock, writer: ReplicaId, dropped: Iterable[tuple[int, int]]) -> NodeClock:
    """Return ``omissions`` widened to include these ranges of counters."""
    old = omissions.ranges.get(writer, ())
    spans: list[tuple[int, int]] = []
    for first, last in sorted((*old, *dropped)):
        if spans and (first - spans[-1][1] < _RESTART_GAP_MIN or len(spans) == CLOCK_RANGES_MAX):
            spans[-1] = (spans[-1][0], max(spans[-1][1], last))
        else:
            spans.append((first, last))
    new: Intervals = tuple(spans)
    return omissions if new == old else NodeClock({**omissions.ranges, writer: new})


def without_covered(omissions: NodeClock, clock: NodeClock) -> NodeClock:
    """Return the spans that ``clock`` does not cover yet, or ``omissions`` itself if that is all of them."""
    uncovered = {
        writer: kept
        for writer, spans in omissions.ranges.items()
        if (kept := tuple(span for span in spans if not contains_all(clock.ranges.get(writer, ()), (span,))))
    }
    return omissions if uncovered == omissions.ranges else NodeClock(uncovered)
