"""Where the dues in RocksDB begin.

An iterator of RocksDB walks over every record that was deleted, until a compaction drops it. Dues are deleted
from the least one on, and readers ask for the least one that is left. Without a note of where that is, each
question would take longer with each due that was deleted: 20 ms or more after 150,000.

Values and tombstones have halves of their own (``model/gc/deadline.py``), and each half has a note.
"""

from collections.abc import Iterable, Sequence

from kvgossip.model.gc.deadline import TOMBSTONE
from kvgossip.model.ids import Key
from kvgossip.store.interface import RowChange
from kvgossip.store.rocks.schema import due_name


class FirstDues:
    """For each half a name such that no committed due of the half is below it."""

    def __init__(self) -> None:
        self._least = [due_name(1), due_name(TOMBSTONE)]

    def start_of(self, first: int) -> bytes:
        """The name at which a scan from ``first`` on may begin."""
        return max(due_name(first), self._least[first >= TOMBSTONE])

    def note_found(self, first: int, last: int, found: Sequence[tuple[int, Key]]) -> None:
        """Of the committed dues from ``first`` to ``last``, these are the least ones."""
        half = first >= TOMBSTONE
        if half is (last >= TOMBSTONE) and due_name(first) <= self._least[half]:
            self._least[half] = due_name(*found[0]) if found else max(self._least[half], due_name(last))

    def note_committed(self, changes: Iterable[RowChange]) -> None:
        """These changes are committed, with the dues that they add."""
        for change in changes:
            if change.due and change.due != change.old_due:
                half, name = change.due >= TOMBSTONE, due_name(change.due, change.key)
                if name < self._least[half]:
                    self._least[half] = name
