"""The *dependencies* of a request with ``copies``: the writes that enough nodes must have for it to succeed.

They include more than the request's own writes:

* A delete that finds nothing to remove relies on earlier deletes, which may exist only on this node. It waits
  for those instead, or a later majority read at other nodes could still return the value.
* An increment relies on its idempotency record, or a retry at another node could count it again.

Each dependency may be acknowledged by different nodes, since any two majorities overlap.

Peers are asked about ranges of a writer's counters. A range never crosses a gap in this node's clock, because
a restart skips counters, which no node will ever acknowledge.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.intervals import contains_all, union
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import ReplicaId
from kvgossip.model.tokens.session_token import DotSpans
from kvgossip.replica.interface.results import NoChange, Written
from kvgossip.replica.reads.view import read_view
from kvgossip.replica.writes.operations import Change, Increment, Write
from kvgossip.service.caller import Caller

SPAN_PARTS_MAX = 64
SPAN_PART_DOTS_MIN = 256
"""A long span is confirmed in parts, so that a peer that is still receiving it shows progress."""


class DotRange(NamedTuple):
    """The writes of ``writer`` with the counters from ``first`` through ``last``."""

    writer: ReplicaId
    first: int
    last: int


def dependencies_of(
    caller: Caller, change: Change, outcome: Written | NoChange, *, has_caught_up: bool
) -> Sequence[Dot]:
    """Return the dependencies of a committed change. Raises ``CorruptRowError``."""
    rows = caller.node.replica.rows
    if isinstance(outcome, NoChange):
        return read_view(rows, change.key, caller.wall_ms).dots() if isinstance(change, Write) else ()
    if not isinstance(change, Increment) or change.idempotency_key is None:
        return (outcome.dot,)
    # A retry returns the original dot. Nodes that received only a later state of the counter lack that dot,
    # although they have the increment.
    original = outcome.dot
    stored = read_view(rows, change.key, caller.wall_ms).dots()
    later = [dot for dot in stored if dot.writer == original.writer and dot.counter >= original.counter]
    of_counter = later or (stored if has_caught_up else (original,))
    return (*of_counter, *read_view(rows, change.idempotency_key, caller.wall_ms).dots())


def ranges_of_dots(dots: Iterable[Dot], clock: NodeClock | None = None) -> list[DotRange]:
    """Cover ``dots`` with ranges. With ``clock`` they are fewer, because they may include its other dots."""
    applied = {} if clock is None else clock.ranges
    ranges: list[DotRange] = []
    for writer, counter in sorted(dots):
        if ranges and ranges[-1].writer == writer:
            _, first, last = ranges[-1]
            if counter <= last + 1 or contains_all(applied.get(writer, ()), ((last, counter),)):
                ranges[-1] = DotRange(writer, first, counter)
                continue
        ranges.append(DotRange(writer, counter, counter))
    return ranges


def ranges_of_spans(spans: DotSpans, clock: NodeClock) -> Iterator[DotRange]:
    """Cover the ends of each span, which are known to be writes, and what ``clock`` has between them."""
    for writer, (first, last) in spans.items():
        applied = [
            (max(low, first), min(high, last))
            for low, high in clock.ranges.get(writer, ())
            if low <= last and first <= high
        ]
        for low, high in union(applied, [(first, first), (last, last)]):
            step = max(SPAN_PART_DOTS_MIN, (high - low) // SPAN_PARTS_MAX + 1)
            for start in range(low, high + 1, step):
                yield DotRange(writer, start, min(start + step - 1, high))
