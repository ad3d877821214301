"""Version vectors with exceptions: the writes to one key that have been seen or superseded.

The intervals of counters that start at 1 form a classic version vector (``vector``). The rest form the *dot
cloud* (``cloud``): dots that were seen without their predecessors.

A classic vector alone would cover too much. Suppose that Alice and then Bob write to a key through the same
node, and Bob has not read her value. His context must cover his own write but not hers, although her dot is
the lower one.

**A write covers an interval, not just its dot.** Write ``d`` of writer ``r`` covers ``p + 1`` to ``d``, where
``p`` is the highest counter of ``r`` that the entry covered before. For example, if ``r`` writes this key
with counters 3 and 9, the second write covers 4 to 9. A writer has one counter for all keys, and the entry on
``r``'s node reflects all of ``r``'s writes to this key. Counters 4 to 8 must thus belong to other keys, and
covering them is harmless. The cloud therefore compacts into the vector as soon as the missing writes arrive,
and if only one client writes a key, its context never has a cloud.

Source: Malkhi, Terry, "Concise Version Vectors in WinFS" (2005). The paper stores the gaps. We store the
covered intervals instead, because node-wide counters make gaps the common case.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.intervals import (
    Intervals,
    add_interval,
    check_intervals,
    contains,
    contains_all,
    union,
)
from kvgossip.model.ids import ReplicaId


@dataclass(frozen=True, slots=True)
class VersionVector:
    """An immutable set of dots of one key, as inclusive ``(first, last)`` intervals per writer."""

    intervals: Mapping[ReplicaId, Intervals] = field(default_factory=dict)

    @staticmethod
    def up_to(dots: Iterable[Dot]) -> VersionVector:
        """The vector that covers, for each writer, all dots up to the greatest one in ``dots``."""
        counters: dict[ReplicaId, int] = {}
        for writer, counter in dots:
            if counters.get(writer, 0) < counter:
                counters[writer] = counter
        return VersionVector({writer: ((1, counter),) for writer, counter in counters.items()})

    def __bool__(self) -> bool:
        return bool(self.intervals)

    @property
    def vector(self) -> tuple[Dot, ...]:
        """The last dot of each interval that starts at 1, sorted by writer."""
        return tuple(
            Dot(writer, intervals[0][1])
            for writer, intervals in sorted(self.intervals.items())
            if intervals[0][0] == 1
        )

    @property
    def cloud(self) -> tuple[tuple[ReplicaId, int, int], ...]:
        """The remaining intervals, as sorted ``(writer, first, last)`` triples."""
        return tuple(
            (writer, first, last)
            for writer in sorted(self.intervals)
            for first, last in self.intervals[writer]
            if first > 1
        )

    def covers(self, dot: Dot) -> bool:
        intervals = self.intervals.get(dot[0])
        return intervals is not None and contains(intervals, dot[1])

    def includes(self, other: VersionVector) -> bool:
        return all(
            contains_all(self.intervals.get(writer, ()), intervals)
            for writer, intervals in other.intervals.items()
        )

    def max_counter(self, writer: ReplicaId) -> int:
        """Return the highest covered counter of ``writer``, or 0 if there is none."""
        intervals = self.intervals.get(writer)
        return intervals[-1][1] if intervals else 0

    def last_dots(self) -> list[Dot]:
        """Return the last dot of each interval, the only one that is certain to be a write to this key."""
        return [Dot(writer, last) for writer, intervals in self.intervals.items() for _, last in intervals]

    def join(self, other: VersionVector) -> VersionVector:
        """Return the union, or ``self`` if ``other`` adds nothing."""
        changed: dict[ReplicaId, Intervals] = {}
        for writer, remote in other.intervals.items():
            local = self.intervals.get(writer, ())
            if local != remote:
                joined = union(local, remote)
                if joined != local:
                    changed[writer] = joined
        return VersionVector({**self.intervals, **changed}) if changed else self

    def with_interval(self, writer: ReplicaId, first: int, last: int) -> VersionVector:
        return VersionVector(
            {**self.intervals, writer: add_interval(self.intervals.get(writer, ()), first, last)}
        )

    def with_dots(self, dots: Iterable[Dot]) -> VersionVector:
        """Return a copy that also covers ``dots``, but not their predecessors."""
        result = self
        for writer, counter in dots:
            result = result.with_interval(writer, counter, counter)
        return result

    def bounded(self, cloud_size_max: int, *, newest_of: ReplicaId) -> VersionVector:
        """Limit the dot cloud to ``cloud_size_max`` intervals.

        This bounds the causal context that a client receives after a write. Covering less is safe: the
        client's next write may leave an extra sibling, but cannot overwrite a value that it has not seen.

        The intervals with the lowest last counter are dropped first. The newest interval of the writer
        ``newest_of`` is always kept, because it contains the client's own write.
        """
        cloud = self.cloud
        excess = len(cloud) - cloud_size_max
        if excess <= 0:
            return self
        own_write = (newest_of, self.max_counter(newest_of))
        droppable = [(writer, first, last) for writer, first, last in cloud if (writer, last) != own_write]
        droppable.sort(key=lambda interval: interval[2])  # by last counter
        dropped = set(droppable[:excess])
        kept = {
            writer: tuple(interval for interval in intervals if (writer, *interval) not in dropped)
            for writer, intervals in self.intervals.items()
        }
        return VersionVector({writer: intervals for writer, intervals in kept.items() if intervals})

    def check_invariants(self) -> None:
        for intervals in self.intervals.values():
            check_intervals(intervals)
