"""Lets a transaction undo its latest writes, such as those of a script that has timed out::

    savepoints.set_savepoint()
    transaction.write(changes)
    while not savepoints.roll_back_some():    # only if the writes are to be undone
        ...                                   # the transaction may be suspended here
    savepoints.release_savepoint()

Savepoints nest, and a rollback returns to the innermost one. The rows of the open batch are in insertion
order, and nothing but the transaction changes them. A savepoint therefore needs only their number and the
rows that were overwritten since. It also restores the node clock: the dots of undone writes have not left
the node, and are issued again. The HLC and metadata records are not undone.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key
from kvgossip.replica.writes.pending_batch import PendingBatch, StagedRow
from kvgossip.replica.writes.writer_id import DotIssuer

UNDONE_ROWS_MAX = 1_024
"""The size of one step of a rollback."""
COPIED_DOTS_MAX = 64
"""Up to this number, copying the staged dots is cheaper than adding them to the node clock."""
ROW_OVERHEAD_BYTES = 1_024
"""The approximate memory use of a staged row, excluding its value."""


class Savepoints:
    def __init__(
        self, get_open_batch: Callable[[], PendingBatch], get_writer: Callable[[], DotIssuer]
    ) -> None:
        self._get_open_batch = get_open_batch
        self._get_writer = get_writer
        self.innermost: Savepoint | None = None

    def set_savepoint(self) -> None:
        batch = self._get_open_batch()
        if len(batch.dots) > COPIED_DOTS_MAX:
            batch.merge_dots()
        self.innermost = Savepoint(
            len(batch.rows), batch.bytes_count, batch.clock, [*batch.dots], self.innermost
        )

    def memory_since_savepoint(self) -> int:
        assert self.innermost is not None
        return self.innermost.added_memory(self._get_open_batch())

    def roll_back_some(self) -> bool:
        """Undo a bounded number of the writes since the savepoint. Return True once all are undone.

        The bound lets the node do other work during a large rollback.
        """
        savepoint, batch = self.innermost, self._get_open_batch()
        assert savepoint is not None
        if not savepoint.undo_rows(batch):
            return False
        batch.merge_dots()  # records the writers of the earlier dots as changed
        batch.revert_clock(savepoint.clock.with_dots(savepoint.dots, batch.record_omitted))
        self._get_writer().rollback(batch.clock)
        return True

    def release_savepoint(self) -> None:
        if self.innermost is not None:  # a failed commit may have cleared it
            self.innermost = self.innermost.release()

    def keep_on_rollback(self, peer_clock: NodeClock) -> None:
        """Protect dots that anti-entropy has added to the node clock while the transaction was suspended."""
        savepoint = self.innermost
        while savepoint is not None:
            savepoint.clock = savepoint.clock.join(peer_clock, self._get_open_batch().record_omitted)
            savepoint = savepoint.enclosing

    def overwritten_rows(self) -> Iterator[tuple[Key, StagedRow]]:
        """Yield the rows that a rollback may put back into the open batch."""
        savepoint = self.innermost
        while savepoint is not None:
            yield from savepoint.overwritten.items()
            savepoint = savepoint.enclosing

    def clear(self) -> None:
        """Forget all savepoints, because the open batch was discarded."""
        self.innermost = None


@dataclass(slots=True)
class Savepoint:
    """The size and node clock of the open batch when the savepoint was set."""

    row_count: int
    bytes_count: int
    clock: NodeClock
    dots: list[Dot]
    """The staged dots that were not in ``clock`` yet."""
    enclosing: Savepoint | None
    overwritten: dict[Key, StagedRow] = field(default_factory=dict)
    """For each key, the first staged row that was overwritten after the savepoint."""

    def release(self) -> Savepoint | None:
        """Return the enclosing savepoint, which can from now on undo the writes that this one has kept."""
        if self.enclosing is not None:
            for key, row in self.overwritten.items():
                self.enclosing.overwritten.setdefault(key, row)
        return self.enclosing

    def added_memory(self, batch: PendingBatch) -> int:
        """Estimate the bytes of the rows staged since. Each holds its value both decoded and encoded."""
        added_rows = len(batch.rows) - self.row_count
        added_bytes = batch.bytes_count - self.bytes_count
        return added_rows * ROW_OVERHEAD_BYTES + 2 * added_bytes

    def undo_rows(self, batch: PendingBatch) -> bool:
        """Undo some row changes. Return True if none are left."""
        for _ in range(UNDONE_ROWS_MAX):
            if self.overwritten:
                key, original = self.overwritten.popitem()
                undone = batch.rows[key]
                batch.rows[key] = original
                batch.bytes_count += len(original.data or b"")
            elif len(batch.rows) > self.row_count:
                _, undone = batch.rows.popitem()
            else:
                return True
            batch.bytes_count -= len(undone.data or b"")
        return False
