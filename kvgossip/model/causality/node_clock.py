"""The node clock: exactly the dots whose effect a node holds.

A version vector *with gaps*: for each replica the ranges of counters that are covered. The clock of a node
must never cover a write whose effect the node did not receive. So it grows dot by dot as entries are merged,
and takes in a peer's whole clock only when an exchange has settled every difference.

Clocks are immutable. So "the clock read *before* the first comparison" (``protocol/anti_entropy/initiator.py``)
is a plain reference: it stays as it was while the node goes on.

Invariant: the ranges of a replica are ascending, disjoint and not adjacent. At most ``CLOCK_RANGES_MAX`` are
kept for each replica. Ranges beyond that are left out, and coverage is never invented. The highest range
always stays, because it holds the greatest counter, by which a node notices that a copy of it has written.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.model.causality.dot import Dot, is_restart_counter
from kvgossip.model.causality.intervals import (
    Intervals,
    add_interval,
    check_intervals,
    contains,
    contains_all,
    count_within,
    union,
)
from kvgossip.model.ids import ReplicaId


@dataclass(frozen=True, slots=True)
class NodeClock:
    """An immutable set of dots, stored as ranges."""

    ranges: Mapping[ReplicaId, Intervals] = field(default_factory=dict)

    def covers(self, dot: Dot) -> bool:
        ranges = self.ranges.get(dot.writer)
        return ranges is not None and contains(ranges, dot.counter)

    def uncovered(self, dots: Iterable[Dot]) -> list[Dot]:
        """Those of ``dots`` that it does not cover."""
        ranges_of = self.ranges.get
        return [
            dot
            for dot in dots
            if not (intervals := ranges_of(dot[0]))
            or dot[1] > intervals[-1][1]
            or not contains(intervals, dot[1])
        ]

    def recordable_dots(self, dots: list[Dot]) -> list[Dot]:
        """``dots`` without those between the last two ranges of a writer with ``CLOCK_RANGES_MAX`` ranges.

        They would be left out, like nearly all dots of a first copy. One that adjoins a range stays.
        """
        gaps = {
            writer: range(intervals[-2][1] + 2, intervals[-1][0] - 1)
            for writer in {dot[0] for dot in dots}
            if len(intervals := self.ranges.get(writer, ())) == CLOCK_RANGES_MAX
        }
        return [dot for dot in dots if dot[1] not in gaps.get(dot[0], ())] if gaps else dots

    def covers_all(self, dots: Iterable[Dot]) -> bool:
        return all(self.covers(dot) for dot in dots)

    def includes(self, other: "NodeClock") -> bool:
        """True if this clock covers every dot that ``other`` covers."""
        return all(
            contains_all(self.ranges.get(replica, ()), remote) for replica, remote in other.ranges.items()
        )

    def count_beyond(self, other: "NodeClock") -> int:
        """How many dots this clock covers and ``other`` does not."""
        return sum(
            last - first + 1 - count_within(other.ranges.get(replica, ()), first, last)
            for replica, intervals in self.ranges.items()
            for first, last in intervals
        )

    def max_counter(self, replica: ReplicaId) -> int:
        """The greatest counter covered of ``replica``; 0 if there is none."""
        ranges = self.ranges.get(replica)
        return ranges[-1][1] if ranges else 0

    def dots(self, count_max: int) -> tuple[Dot, ...]:
        """All dots that it covers; none if there are more than ``count_max``."""
        intervals = [
            (replica, *interval) for replica, intervals in self.ranges.items() for interval in intervals
        ]
        if sum(last - first + 1 for _, first, last in intervals) > count_max:
            return ()
        return tuple(
            Dot(replica, counter) for replica, first, last in intervals for counter in range(first, last + 1)
        )

    def gap_count(self) -> int:
        """How many gaps there are in which dots may be missing, all replicas together."""
        return sum(
            first != 1 and not is_restart_counter(first)
            for ranges in self.ranges.values()
            for first, _ in ranges
        )

    def with_dots(self, dots: Iterable[Dot]) -> "NodeClock":
        """This clock with ``dots`` added; the same object if it covered them all. Many cost little more than
        one."""
        counters: dict[ReplicaId, list[int]] = {}
        for replica, counter in dots:
            counters.setdefault(replica, []).append(counter)
        changed: dict[ReplicaId, Intervals] = {}
        for replica, new in counters.items():
            old = self.ranges.get(replica, ())
            first, last = min(new), max(new)
            if first == last or last - first + 1 == len(set(new)):  # without a gap, as writes mostly come
                ranges = _limit_ranges(add_interval(old, first, last))
            else:
                ranges = _limit_ranges(union(old, [(counter, counter) for counter in sorted(new)]))
            if ranges != old:
                changed[replica] = ranges
        if not changed:
            return self
        return NodeClock({**self.ranges, **changed})

    def join(self, other: "NodeClock") -> "NodeClock":
        """Every dot of either; the same object if ``other`` brings nothing."""
        changed: dict[ReplicaId, Intervals] = {}
        for replica, remote in other.ranges.items():
            local = self.ranges.get(replica, ())
            if local == remote:
                continue
            joined = _limit_ranges(union(local, remote))
            if joined != local:
                changed[replica] = joined
        if not changed:
            return self
        return NodeClock({**self.ranges, **changed})

    def split(self, replicas_max: int) -> list["NodeClock"]:
        """Clocks of at most ``replicas_max`` replicas each, whose join is this one."""
        replicas = sorted(self.ranges)
        return [
            NodeClock({replica: self.ranges[replica] for replica in replicas[start : start + replicas_max]})
            for start in range(0, len(replicas), replicas_max)
        ]

    def check_invariants(self) -> None:
        for ranges in self.ranges.values():
            check_intervals(ranges)
            assert len(ranges) <= CLOCK_RANGES_MAX


def _limit_ranges(ranges: Intervals) -> Intervals:
    """At most ``CLOCK_RANGES_MAX`` of ``ranges``: the lowest ones, and the highest."""
    if len(ranges) <= CLOCK_RANGES_MAX:
        return ranges
    return (*ranges[: CLOCK_RANGES_MAX - 1], ranges[-1])
