"""Lower bounds for scans of the GC deadline index, which let them skip deleted index records.

The index sorts rows by *GC deadline*, the time at which the garbage collector must next examine them.

A RocksDB iterator steps over every deleted record until a compaction removes it. The index is used like a
queue: the earliest deadlines are deleted, and the next scan looks for the earliest remaining one. Without a
lower bound, scans would slow down with every deletion, to 20 ms or more after 150,000.

Expiry times and tombstones occupy separate sections of the index (``model/gc/deadline.py``), and each section
has its own bound.
"""

from collections.abc import Iterable, Sequence

from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.interface import RowChange
from kvgossip.store.rocks.schema import gc_index_key


class GcIndexBounds:
    """For each section of the index, a key below which there is no committed deadline."""

    def __init__(self) -> None:
        self._lower_bounds = [gc_index_key(1), gc_index_key(TOMBSTONE_BIT)]
        """Indexed by ``deadline >= TOMBSTONE_BIT``: expiry times, then tombstones. Deadline 0 means never."""

    def seek_key(self, first: int) -> bytes:
        """Return the index key at which a scan for deadlines from ``first`` on can start."""
        return max(gc_index_key(first), self._lower_bounds[first >= TOMBSTONE_BIT])

    def record_scan(self, first: int, last: int, results: Sequence[tuple[int, Key]]) -> None:
        """Raise the bound after a scan of the deadlines from ``first`` to ``last`` has returned ``results``.

        The bound moves to the first (deadline, key) result, or up to ``last`` if there is none. This is valid
        only if the scan started at or below the old bound and stayed within one section. Other scans may have
        missed an earlier deadline, and are ignored.
        """
        section = first >= TOMBSTONE_BIT
        if section is (last >= TOMBSTONE_BIT) and gc_index_key(first) <= self._lower_bounds[section]:
            self._lower_bounds[section] = (
                gc_index_key(*results[0]) if results else max(self._lower_bounds[section], gc_index_key(last))
            )

    def record_commit(self, changes: Iterable[RowChange]) -> None:
        """Lower the bounds to include the deadlines that the committed ``changes`` add."""
        for change in changes:
            if change.gc_deadline and change.gc_deadline != change.old_gc_deadline:
                section, index_key = (
                    change.gc_deadline >= TOMBSTONE_BIT,
                    gc_index_key(change.gc_deadline, change.key),
                )
                if index_key < self._lower_bounds[section]:
                    self._lower_bounds[section] = index_key
