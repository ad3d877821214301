"""Where the dues in RocksDB begin.

An iterator of RocksDB walks over every record that was deleted, until a compaction drops it. Dues are deleted
from the least one on, and readers ask for the least one that is left. Without a note of where that is, each
question would take longer with each due that was deleted: 20 ms or more after 150,000.

Values and tombstones have halves of their own (``model/gc/deadline.py``), and each half has a note.
"""

from collections.abc import Iterable, Sequence

from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.interface import RowChange
from kvgossip.store.rocks.schema import gc_index_key


class GcIndexBounds:
    """For each half a name such that no committed due of the half is below it."""

    def __init__(self) -> None:
        self._lower_bounds = [gc_index_key(1), gc_index_key(TOMBSTONE_BIT)]

    def seek_key(self, first: int) -> bytes:
        """The name at which a scan from ``first`` on may begin."""
        return max(gc_index_key(first), self._lower_bounds[first >= TOMBSTONE_BIT])

    def record_scan(self, first: int, last: int, results: Sequence[tuple[int, Key]]) -> None:
        """Of the committed dues from ``first`` to ``last``, these are the least ones."""
        section = first >= TOMBSTONE_BIT
        if section is (last >= TOMBSTONE_BIT) and gc_index_key(first) <= self._lower_bounds[section]:
            self._lower_bounds[section] = (
                gc_index_key(*results[0]) if results else max(self._lower_bounds[section], gc_index_key(last))
            )

    def record_commit(self, changes: Iterable[RowChange]) -> None:
        """These changes are committed, with the dues that they add."""
        for change in changes:
            if change.gc_deadline and change.gc_deadline != change.old_gc_deadline:
                section, index_key = (
                    change.gc_deadline >= TOMBSTONE_BIT,
                    gc_index_key(change.gc_deadline, change.key),
                )
                if index_key < self._lower_bounds[section]:
                    self._lower_bounds[section] = index_key
