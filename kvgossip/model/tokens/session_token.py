"""Session tokens, which provide read-your-writes and monotonic reads across nodes.

A session lists the dots of the writes that its client has made or read. A node whose node clock covers them
all cannot return anything older. In place of the writes within the GC horizon, the token has the horizon's
ID. IDs increase, so the serving node must have a horizon with at least that ID.

A client can also observe that a key is *absent*. Suppose that a key is deleted and its tombstone
garbage-collected while node B is partitioned. A client finds the key absent on node A, but no dot is left to
add to its session, and B still has the old value. Every response therefore raises the session's required
horizon to that of the responding node. B has an earlier horizon than A, so B cannot serve this client until
it has caught up.

A token is limited to 2 KiB. If more than about 70 writers have written since the horizon, or one has
restarted more than ``INTERVALS_MAX`` times, it drops dots, for which the guarantees no longer hold: first
those that the client has only read, then those that it has written, and the oldest of each kind first.

A node clock can omit writes that the node has. A token therefore also names the last commit of the node that
issued it, which can then always serve it (``replica/writes/commit_positions.py``).

    body = msgpack([format, horizon ID, [run], [commit number], [writer, last, last - first, …]…])

Each pair of numbers after the writer is an inclusive interval of its dot counters, ``first`` to ``last``. The
run and the commit number are optional. A writer that took writes of this client has two rows. The first is
the span of those writes, which the second overrides for a decoder that keeps one row per writer.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

import msgpack

from kvgossip.errors import TokenError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.intervals import Intervals, contains_all, count_within, union
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.gc.horizon import NO_HORIZON, GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.model.tokens.envelope import seal, unseal

SESSION_FORMAT = 1
BODY_BYTES_MAX = 1_500
"""With the MAC and base64 encoding, a body of this size makes a token of 2,022 characters."""
INTERVALS_MAX = 16
"""The limit per writer. Above it, intervals are joined where possible, and otherwise dropped."""
_LABEL = b"session:"

type DotSpans = dict[ReplicaId, tuple[int, int]]
"""A summary of many dots: the lowest and the highest counter of each writer."""


class CommitPosition(NamedTuple):
    run: int
    number: int


@dataclass(frozen=True, slots=True)
class Session:
    observed: NodeClock = field(default_factory=NodeClock)
    gc_horizon_id: int = NO_HORIZON
    """The ID of a GC horizon that covers the observed writes that are not listed."""
    issued_at: CommitPosition | None = None
    """A commit after which a node had all of the above. Only a decoded, unchanged session has it."""
    written: DotSpans = field(default_factory=dict)
    """The spans of the client's own writes, which are the last to be dropped. It is never mutated."""

    def with_own_writes(self, spans: DotSpans) -> Session:
        """Mark these writes as the client's own. ``with_dots`` must then add them."""
        return Session(self.observed, self.gc_horizon_id, written=_join_spans(self.written, spans))

    def with_dots(self, dots: Iterable[Dot], clock: NodeClock, gc_horizon: GcHorizon) -> Session:
        """Return the session after a node with the given clock and GC horizon has returned ``dots``.

        Any other key that the client requested was absent, which the session records by requiring this
        horizon. Return ``self`` if nothing changes.
        """
        within_horizon, horizon_id = gc_horizon.seen, gc_horizon.id
        new: dict[ReplicaId, list[int]] = {}
        for dot in dots:
            if not (self.observed.covers(dot) or within_horizon.covers(dot)):
                new.setdefault(dot.writer, []).append(dot.counter)
        if not new:
            return self.requiring_horizon(horizon_id)
        # Popping and reinserting a writer moves it to the end. ``encode_session`` drops writers from the
        # front.
        observed = dict(self.observed.ranges)
        for writer, counters in new.items():
            intervals = union(observed.pop(writer, ()), [(counter, counter) for counter in sorted(counters)])
            if len(intervals) > INTERVALS_MAX:
                intervals = _bridge_gaps(intervals, clock.ranges.get(writer, ()))
                intervals = _drop_excess(intervals, (), self.written.get(writer))
            observed[writer] = intervals
        return Session(NodeClock(observed), max(horizon_id, self.gc_horizon_id), written=self.written)

    def with_spans(self, spans: DotSpans, clock: NodeClock) -> Session:
        """Return the session after a read of a set or map whose dots are known only as ``spans``.

        A span of 3-9 says that the result reflects writes 3 and 9 for certain, and possibly some of 4-8. To
        be safe, the session also requires those of 4-8 that the responding node has applied (``clock``).
        """
        observed = dict(self.observed.ranges)
        for writer, (first, last) in spans.items():
            applied = clock.ranges.get(writer, ())
            certain = union(observed.pop(writer, ()), [(first, first), (last, last)])
            intervals = union(certain, _intersect(applied, first, last))
            if len(intervals) > INTERVALS_MAX:
                intervals = _drop_excess(_bridge_gaps(intervals, applied), certain, self.written.get(writer))
            observed[writer] = intervals
        return Session(NodeClock(observed), self.gc_horizon_id, written=self.written)

    def join(self, other: Session) -> Session:
        """Return a session that has observed the writes of both sessions."""
        horizon_id = max(self.gc_horizon_id, other.gc_horizon_id)
        written = _join_spans(self.written, other.written)
        return Session(self.observed.join(other.observed), horizon_id, written=written)

    def requiring_horizon(self, gc_horizon_id: int) -> Session:
        if gc_horizon_id <= self.gc_horizon_id:
            return self
        return Session(self.observed, gc_horizon_id, written=self.written)

    def is_satisfied_by(self, clock: NodeClock, gc_horizon: GcHorizon) -> bool:
        """Return True if a node with this clock and GC horizon is recent enough to serve the session."""
        return self.gc_horizon_id <= gc_horizon.id and clock.includes(self.observed)


def widen_spans(spans: DotSpans, writer: ReplicaId, first: int, last: int) -> None:
    """Extend the span of ``writer`` to include the counters ``first`` to ``last``."""
    low, high = spans.get(writer, (first, last))
    spans[writer] = (min(low, first), max(high, last))


def encode_session(
    secret: ClusterSecret, session: Session, gc_horizon: GcHorizon, position: CommitPosition | None = None
) -> str:
    """Encode ``session`` relative to this node's GC horizon. The node must satisfy it at ``position``."""
    within_horizon, horizon_id = gc_horizon.seen, max(gc_horizon.id, session.gc_horizon_id)
    rows: list[list[int]] = []
    written_rows: list[list[int]] = []
    for writer, intervals in session.observed.ranges.items():
        implied = within_horizon.ranges.get(writer, ())
        numbers: list[int] = []
        for first, last in intervals:
            if not contains_all(implied, ((first, last),)):
                numbers += (last, last - first)
        span = session.written.get(writer)
        if numbers and span is not None and not contains_all(implied, ((span[1], span[1]),)):
            written_rows += ([writer, span[1], span[1] - span[0]], [writer, *numbers])
        elif numbers:
            rows.append([writer, *numbers])
    rows += written_rows
    head = [SESSION_FORMAT, horizon_id, *(() if position is None else ([position.run], [position.number]))]
    body = msgpack.packb(head + rows)
    while len(body) > BODY_BYTES_MAX:
        rows.pop(0)  # the least recently observed writer, or the span of its written dots
        body = msgpack.packb(head + rows)
    return seal(secret, _LABEL, body)


def decode_session(secret: ClusterSecret, text: str) -> Session:
    """Verify and decode a token. Raises ``TokenError`` (the client's fault) unless this cluster issued it."""
    format_, *fields = msgpack.unpackb(unseal(secret, _LABEL, text))
    if format_ != SESSION_FORMAT:
        raise TokenError("the session token has an unknown format version; start a new session")
    horizon_id, *rows = fields
    position = None
    if rows and len(rows[0]) == 1:
        (run,), (number,), *rows = rows
        position = CommitPosition(run, number)
    intervals: dict[ReplicaId, Intervals] = {}
    written: DotSpans = {}
    for writer, *numbers in rows:
        if writer in intervals:
            written[writer] = intervals[writer][0]
        pairs = zip(numbers[::2], numbers[1::2], strict=True)
        intervals[ReplicaId(writer)] = tuple((last - distance, last) for last, distance in pairs)
    return Session(NodeClock(intervals), horizon_id, position, written)


def _join_spans(spans: DotSpans, other: DotSpans) -> DotSpans:
    joined = dict(spans)
    for writer, (first, last) in other.items():
        widen_spans(joined, writer, first, last)
    return joined


def _intersect(intervals: Intervals, first: int, last: int) -> list[tuple[int, int]]:
    return [(max(low, first), min(high, last)) for low, high in intervals if low <= last and first <= high]


def _bridge_gaps(intervals: Intervals, applied: Intervals) -> Intervals:
    """Join neighboring intervals, oldest first, until ``INTERVALS_MAX`` remain or no more can be joined.

    ``applied`` has the counters of this writer that the responding node has applied. If it has 1-9, then 1-2
    and 5-6 can become 1-6. The next node must then have 3 and 4 too, so the client may wait longer, but never
    reads older data. A gap that ``applied`` does not cover must stay open: a restarted writer skips far
    ahead, and no node will ever have the skipped counters.
    """
    excess = len(intervals) - INTERVALS_MAX
    coalesced = [intervals[0]]
    for first, last in intervals[1:]:
        previous_first, _ = coalesced[-1]
        bridged = (previous_first, last)
        if excess > 0 and contains_all(applied, (bridged,)):
            coalesced[-1] = bridged
            excess -= 1
        else:
            coalesced.append((first, last))
    return tuple(coalesced)


def _drop_excess(intervals: Intervals, certain: Intervals, written: tuple[int, int] | None) -> Intervals:
    """Keep ``INTERVALS_MAX`` intervals: those that overlap ``written``, then ``certain``, then the newest.

    The client has certainly observed those writes, whereas the others may belong to unrelated keys.
    """
    own = () if written is None else (written,)
    by_priority = sorted(
        intervals, key=lambda each: (count_within(own, *each) > 0, count_within(certain, *each) > 0, each)
    )
    return tuple(sorted(by_priority[-INTERVALS_MAX:]))
