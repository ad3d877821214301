"""Covers: which writes of one key somebody has seen, or knows to be superseded.

An ``mv`` entry has a cover, and the context that a client carries is one. A cover is a set of dots, kept as
runs of counters for each replica. The runs that begin at 1 are its *vector*, a version vector as in the
literature. All others are its *cloud*: dots that were seen without those before them.

A vector alone would claim too much. Suppose Bob and Alice write to one key, and Bob has not been shown her
value. His context must cover his own write and not hers, although both writes may be dots of one replica, and
hers the lower one.

**A write covers a run, not a dot.** The write ``d`` of replica ``r`` covers ``p + 1`` to ``d``, where ``p``
is the greatest counter of ``r`` that its entry covered before. Only ``r`` issues such dots, and this entry
has all that it issued for the key, so no other write lies in between. Therefore a cloud *melts* into the
vector as soon as what is missing arrives, and a client that is alone on a key never has one.

Source: version vectors with exceptions (Malkhi, Terry, "Concise Version Vectors in WinFS", 2005) keep the
holes; here the runs are kept, because a hole is the usual case: counters are node-wide.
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
    """An immutable set of dots of one key."""

    intervals: Mapping[ReplicaId, Intervals] = field(default_factory=dict)

    @staticmethod
    def up_to(dots: Iterable[Dot]) -> "VersionVector":
        """The vector that covers, for each replica, all dots up to the greatest one in ``dots``."""
        counters: dict[ReplicaId, int] = {}
        for replica, counter in dots:
            if counters.get(replica, 0) < counter:
                counters[replica] = counter
        return VersionVector({replica: ((1, counter),) for replica, counter in counters.items()})

    def __bool__(self) -> bool:
        return bool(self.intervals)

    @property
    def vector(self) -> tuple[Dot, ...]:
        """The last dot of each run that begins at 1, in order of replica."""
        return tuple(
            Dot(replica, intervals[0][1])
            for replica, intervals in sorted(self.intervals.items())
            if intervals[0][0] == 1
        )

    @property
    def cloud(self) -> tuple[tuple[ReplicaId, int, int], ...]:
        """(replica, first, last) of every other run, in order."""
        return tuple(
            (replica, first, last)
            for replica in sorted(self.intervals)
            for first, last in self.intervals[replica]
            if first > 1
        )

    def covers(self, dot: Dot) -> bool:
        intervals = self.intervals.get(dot[0])
        return intervals is not None and contains(intervals, dot[1])

    def includes(self, other: "VersionVector") -> bool:
        """True if this covers every dot that ``other`` covers."""
        return all(
            contains_all(self.intervals.get(replica, ()), intervals)
            for replica, intervals in other.intervals.items()
        )

    def max_counter(self, replica: ReplicaId) -> int:
        """The greatest counter covered of ``replica``; 0 if there is none."""
        intervals = self.intervals.get(replica)
        return intervals[-1][1] if intervals else 0

    def last_dots(self) -> list[Dot]:
        """The last dot of each run: the only one in a run that is certainly a write of this key."""
        return [Dot(replica, last) for replica, intervals in self.intervals.items() for _, last in intervals]

    def join(self, other: "VersionVector") -> "VersionVector":
        """The dots of both; the same object if ``other`` brings nothing."""
        changed: dict[ReplicaId, Intervals] = {}
        for replica, remote in other.intervals.items():
            local = self.intervals.get(replica, ())
            if local != remote:
                joined = union(local, remote)
                if joined != local:
                    changed[replica] = joined
        return VersionVector({**self.intervals, **changed}) if changed else self

    def with_interval(self, replica: ReplicaId, first: int, last: int) -> "VersionVector":
        """This cover with the dots of ``replica`` from ``first`` to ``last`` added."""
        return VersionVector(
            {**self.intervals, replica: add_interval(self.intervals.get(replica, ()), first, last)}
        )

    def with_dots(self, dots: Iterable[Dot]) -> "VersionVector":
        """This cover with ``dots`` added, but not the dots below them."""
        result = self
        for replica, counter in dots:
            result = result.with_interval(replica, counter, counter)
        return result

    def bounded(self, cloud_size_max: int, *, newest_of: ReplicaId) -> "VersionVector":
        """This cover with at most ``cloud_runs_max`` runs in its cloud.

        The lowest runs are dropped, but never the newest run of the replica ``newest_of``.
        """
        cloud = self.cloud
        excess = len(cloud) - cloud_size_max
        if excess <= 0:
            return self
        newest = (newest_of, *self.intervals.get(newest_of, ((0, 0),))[-1])
        dropped = set(
            [interval for interval in sorted(cloud, key=lambda interval: interval[2]) if interval != newest][
                :excess
            ]
        )
        kept = {
            replica: tuple(interval for interval in intervals if (replica, *interval) not in dropped)
            for replica, intervals in self.intervals.items()
        }
        return VersionVector({replica: intervals for replica, intervals in kept.items() if intervals})

    def check_invariants(self) -> None:
        for intervals in self.intervals.values():
            check_intervals(intervals)
