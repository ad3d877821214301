"""Remembers which recent writes of peers were uncontested here, for ``write_order.py``.

A write is *uncontested* at a node if, when it arrived, it replaced everything that the node had for its key.
That also holds for the writes that it overwrote on the way. What happens to the key afterward does not
matter.

The record is bounded and in memory. A write that it does not list counts as contested, which costs its writer
a row poll and nothing else.
"""

from collections.abc import Iterable

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.intervals import Intervals, difference, union
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import ReplicaId

UNSORTED_DOTS_MAX = 1_024
WRITERS_MAX = 1_024


class UncontestedWrites:
    def __init__(self) -> None:
        self._unsorted: list[Dot] = []
        """Most writes are never asked about, so they are added to the ranges in bulk."""
        self._ranges: dict[ReplicaId, Intervals] = {}
        """The highest counters of each writer. The writer that was added to last comes last."""

    def add(self, dots: Iterable[Dot]) -> None:
        self._unsorted += dots
        if len(self._unsorted) > UNSORTED_DOTS_MAX:
            self._sort()

    def add_clock(self, clock: NodeClock) -> None:
        for writer, ranges in clock.ranges.items():
            self._add_ranges(writer, ranges)

    def contested_among(self, writer: ReplicaId, counters: Intervals) -> Intervals:
        self._sort()
        return difference(counters, self._ranges.get(writer, ()))

    def _sort(self) -> None:
        runs: dict[ReplicaId, list[tuple[int, int]]] = {}
        for writer, counter in self._unsorted:
            own = runs.setdefault(writer, [])
            if own and own[-1][1] + 1 == counter:
                own[-1] = own[-1][0], counter
            else:
                own.append((counter, counter))
        self._unsorted.clear()
        for writer, ranges in runs.items():
            self._add_ranges(writer, ranges)

    def _add_ranges(self, writer: ReplicaId, ranges: Iterable[tuple[int, int]]) -> None:
        self._ranges[writer] = union(self._ranges.pop(writer, ()), [*ranges])[-CLOCK_RANGES_MAX:]
        if len(self._ranges) > WRITERS_MAX:
            del self._ranges[next(iter(self._ranges))]


def find_sole_write(entry: Entry) -> tuple[Dot, Timestamp] | None:
    """Return the one PUT or DELETE that decides an entry's value, or None if several writes do."""
    if isinstance(entry, CounterEntry):
        return None if entry.register is None or entry.has_increments else find_sole_write(entry.register)
    if isinstance(entry, LwwRegister):
        return entry.dot, entry.timestamp
    if isinstance(entry, MvRegister) and len(entry.siblings) == 1:
        return entry.siblings[0].dot, entry.siblings[0].timestamp
    return None
