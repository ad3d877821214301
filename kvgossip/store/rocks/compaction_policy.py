"""What a compaction would free, and when one is worth what it writes.

RocksDB keeps a value that was deleted or overwritten until a compaction meets both it and its successor. On a
quiet node none comes. So the store adds up the sizes of the values that are replaced. A client's write has
read the old one. Of the others the store reads a sample, because reading all would delay the commit. The sum
is an estimate: RocksDB compresses, and compacts by itself while there are many writes.

A compaction writes anew what stands beside the garbage, at worst all data, and flash disks wear out. So:

* Nothing was replaced: there is no compaction, ever. After one the sum is 0, so an idle node writes nothing.
* It waits for quiet, a time in which the sum hardly grew. Under a trickle of writes without end, the sum must
  first become large beside the trickle. That takes ``GROWTH_PARTS`` times as long.
* A tenth of the data is enough garbage, and so are ``ENOUGH_BYTES``.
* On a disk that is short of space it does not wait for quiet, and rests as long as it has worked. Nearly any
  garbage is enough there, but for little it rests ten times as long.

A record beside the rows keeps the sum. Release 0.1.0 kept none. All data in its directories counts as
garbage, so they are compacted once.
"""

from collections.abc import Callable, Iterable, Sequence

from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.interface import RowChange

DELETED_SAMPLE_ROWS = 32
"""How many of the deleted rows of a batch are read."""
OVERWRITTEN_SAMPLE_ROWS = 4
"""And how many of those that get another value. The errors of many batches cancel out."""
GARBAGE_THRESHOLD_MIN = 8 << 20
"""Less garbage than this stays, but on a full disk."""
GARBAGE_THRESHOLD_MAX = 64 << 20
QUIET_GROWTH_DIVISOR = 64
"""Writers are quiet while the sum grows by less than one part in this many."""
URGENT_BYTES = 1 << 20
"""On a full disk, less garbage than this is not worth a compaction."""
URGENT_PAUSE_S = 10.0
PERSIST_STEP_BYTES = 1 << 20
"""The record is written with the next batch once the sum has moved this far from it."""

ReadMany = Callable[[Sequence[Key]], Sequence[bytes | None]]


def measure_replaced(changes: Iterable[RowChange], read_many: ReadMany) -> int:
    """About how many bytes ``changes`` replace. To be called before they are written."""
    known_bytes = 0
    deleted: list[tuple[int, Key]] = []
    overwritten: list[tuple[int, Key]] = []
    for change in changes:
        if change.old_size:
            known_bytes += change.old_size
        elif change.old_digest is not None and not change.keeps_data:
            is_deleted = change.data is None or change.gc_deadline >= TOMBSTONE_BIT
            (deleted if is_deleted else overwritten).append((change.old_digest, change.key))
    estimated = _estimate(deleted, DELETED_SAMPLE_ROWS, read_many)
    return known_bytes + estimated + _estimate(overwritten, OVERWRITTEN_SAMPLE_ROWS, read_many)


def _estimate(replaced: list[tuple[int, Key]], rows_max: int, read_many: ReadMany) -> int:
    """The bytes of the rows with these digests and keys, of which ``rows_max`` are read."""
    if not replaced:
        return 0
    replaced.sort()  # digests are random, so the sample follows no pattern of the keys
    sample = [key for _, key in replaced[:rows_max]]
    try:
        values = read_many(sample)
    except Exception:  # a damaged row, or too many open files: the write may succeed all the same
        return 0
    return len(replaced) * sum(len(data or b"") for data in values) // len(sample)


class CompactionPolicy:
    """The size of what was replaced since the last compaction, and the rules above.

    The thread that writes, the one that compacts and the one that asks each set fields of their own.
    """

    def __init__(self, record: bytes | None, *, data_bytes: int) -> None:
        """``record``: as ``next_record`` made it."""
        self._persisted_bytes = None if record is None else int.from_bytes(record, "big")
        self.replaced_bytes = data_bytes if self._persisted_bytes is None else self._persisted_bytes
        """All that was ever replaced, as far as this object knows."""
        self._reclaimed_bytes = 0
        """The part of it that compactions have dropped."""
        self._quiet_since_s = 0.0
        self._quiet_bytes = 0
        self._next_s = 0.0
        self._next_urgent_s = 0.0
        """On a disk that is short of space: when the next one may begin, and when for nearly any garbage."""

    @property
    def garbage_bytes(self) -> int:
        """About how many bytes a compaction would free."""
        return self.replaced_bytes - self._reclaimed_bytes

    # -- the thread that writes

    def next_record(self, replaced_bytes: int) -> bytes | None:
        """What to write with a batch that replaces so much; None if the record still fits."""
        total = self.garbage_bytes + replaced_bytes
        if self._persisted_bytes is not None and abs(total - self._persisted_bytes) < PERSIST_STEP_BYTES:
            return None
        return total.to_bytes(8, "big")

    def handle_written(self, replaced_bytes: int, record: bytes | None) -> None:
        """The batch is durable, and ``record`` with it."""
        self.replaced_bytes += replaced_bytes
        if record is not None:
            self._persisted_bytes = int.from_bytes(record, "big")

    # -- the thread that asks

    def is_due(self, now_s: float, *, quiet_s: float, data_bytes: int, is_low_space: bool) -> bool:
        """True if a compaction is worth it now.

        ``data_bytes``: what it would write at worst. ``is_short``: True if the disk is short of space.
        """
        garbage = self.garbage_bytes
        is_enough = garbage >= max(min(data_bytes // 10, GARBAGE_THRESHOLD_MAX), GARBAGE_THRESHOLD_MIN)
        if is_low_space:
            return garbage >= URGENT_BYTES and now_s >= (self._next_s if is_enough else self._next_urgent_s)
        if not 0 <= garbage - self._quiet_bytes <= self._quiet_bytes // QUIET_GROWTH_DIVISOR:
            self._quiet_since_s, self._quiet_bytes = now_s, garbage
        is_quiet = now_s - self._quiet_since_s >= quiet_s
        return is_quiet and is_enough

    # -- the thread that compacts

    def handle_compacted(self, covered_bytes: int | None, *, started_s: float, now_s: float) -> None:
        """A compaction has ended that began when ``replaced_bytes`` was ``covered_bytes``.

        None if it has left garbage for want of space.
        """
        if covered_bytes is not None:
            self._reclaimed_bytes = covered_bytes
        self._next_s = 2 * now_s - started_s
        self._next_urgent_s = now_s + max(URGENT_PAUSE_S, 10 * (now_s - started_s))
