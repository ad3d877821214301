"""Estimates the reclaimable disk space, and decides when a manual compaction is worthwhile.

RocksDB keeps a deleted or overwritten value until a compaction sees both it and its successor, which may
never happen on an idle node. The store therefore sums the sizes of replaced values (the *garbage*). For a
client write that size is known, because the write has read the old value. Other changes are sampled, because
reading all their old values would delay the commit. The sum is only an estimate, because RocksDB compresses
data and also compacts automatically under load.

A compaction rewrites the data next to the garbage, at worst the entire database, which wears out SSDs. Hence
these rules:

* Without garbage there is no compaction. A compaction resets the sum, so an idle node writes nothing.
* A compaction waits for a quiet period, in which the garbage barely grows. Growth is measured relative to
  the existing garbage, so even a steady trickle of writes counts as quiet after ``QUIET_GROWTH_DIVISOR``
  such periods.
* The garbage must reach a threshold: a tenth of the data, clamped between ``GARBAGE_THRESHOLD_MIN`` and
  ``GARBAGE_THRESHOLD_MAX``.
* When space is low, no quiet period is needed. The pause between compactions is then as long as the last
  compaction took. Garbage below the threshold qualifies too, after a pause that is ten times as long, and at
  least ``URGENT_PAUSE_S``.

The garbage estimate is persisted in a metadata record. Release 0.1.0 has no such record, so all data in its
directories counts as garbage and is compacted once.
"""

from collections.abc import Callable, Iterable, Sequence

from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.interface import RowChange

DELETED_SAMPLE_ROWS = 32
"""The sample size for the deleted rows of a batch."""
OVERWRITTEN_SAMPLE_ROWS = 4
"""The sample size for overwritten rows. Sampling errors cancel out over many batches."""
GARBAGE_THRESHOLD_MIN = 8 << 20
"""Less garbage than this is only compacted when space is low."""
GARBAGE_THRESHOLD_MAX = 64 << 20
QUIET_GROWTH_DIVISOR = 64
"""A quiet period lasts until the garbage has grown by more than 1/64 of its size at the period's start."""
URGENT_BYTES = 1 << 20
"""On a full disk, less garbage than this is not worth a compaction."""
URGENT_PAUSE_S = 10.0
"""When space is low, the minimum pause before garbage below the threshold is compacted."""
PERSIST_STEP_BYTES = 1 << 20
"""The estimate is persisted with the next batch once it has changed by this much."""

ReadMany = Callable[[Sequence[Key]], Sequence[bytes | None]]


def measure_replaced(changes: Iterable[RowChange], read_many: ReadMany) -> int:
    """Estimate the bytes that ``changes`` overwrite or delete. Call this before writing them."""
    known_bytes = 0
    deleted: list[tuple[int, Key]] = []
    overwritten: list[tuple[int, Key]] = []
    for change in changes:
        if change.old_size:
            known_bytes += change.old_size
        elif change.old_digest is not None and not change.is_deadline_only:
            # The old row is removed, or replaced with a tombstone (the top bit of the GC deadline).
            is_deleted = change.data is None or change.gc_deadline >= TOMBSTONE_BIT
            unmeasured = deleted if is_deleted else overwritten
            unmeasured.append((change.old_digest, change.key))
    estimated = _estimate(deleted, DELETED_SAMPLE_ROWS, read_many)
    return known_bytes + estimated + _estimate(overwritten, OVERWRITTEN_SAMPLE_ROWS, read_many)


def _estimate(replaced: list[tuple[int, Key]], rows_max: int, read_many: ReadMany) -> int:
    """Extrapolate the total size of the ``(digest, key)`` rows from a sample of ``rows_max``."""
    if not replaced:
        return 0
    replaced.sort()  # digests are random, so the sample is independent of the keys
    sample = [key for _, key in replaced[:rows_max]]
    try:
        values = read_many(sample)
    except Exception:  # a corrupt row or too many open files; the write may still succeed
        return 0
    return len(replaced) * sum(len(data or b"") for data in values) // len(sample)


class CompactionPolicy:
    """Tracks the garbage since the last compaction, and applies the rules of this module.

    It needs no lock: the writer, compaction and polling threads each modify separate fields.
    """

    def __init__(self, record: bytes | None, *, data_bytes: int) -> None:
        """``record`` is the persisted output of ``next_record``, if any."""
        self._persisted_bytes = None if record is None else int.from_bytes(record, "big")
        self.replaced_bytes = data_bytes if self._persisted_bytes is None else self._persisted_bytes
        """The cumulative size of replaced values."""
        self._reclaimed_bytes = 0
        """The share of ``replaced_bytes`` that compactions have reclaimed."""
        self._quiet_since_s = 0.0
        self._quiet_start_bytes = 0
        """The amount of garbage at ``_quiet_since_s``, the start of the current quiet period."""
        self._short_pause_end_s = 0.0
        """When space is low, the earliest time to compact garbage that has reached the threshold."""
        self._long_pause_end_s = 0.0
        """When space is low, the earliest time to compact garbage below the threshold."""

    @property
    def garbage_bytes(self) -> int:
        """About how many bytes a compaction would free."""
        return self.replaced_bytes - self._reclaimed_bytes

    # -- writer thread

    def next_record(self, replaced_bytes: int) -> bytes | None:
        """Return the estimate to persist with a batch, or None if the stored one is close enough.

        ``replaced_bytes`` is the garbage that this batch adds, from ``measure_replaced``.
        """
        total = self.garbage_bytes + replaced_bytes
        if self._persisted_bytes is not None and abs(total - self._persisted_bytes) < PERSIST_STEP_BYTES:
            return None
        return total.to_bytes(8, "big")

    def handle_written(self, replaced_bytes: int, record: bytes | None) -> None:
        """Account for a batch that is now durable, together with its ``record``."""
        self.replaced_bytes += replaced_bytes
        if record is not None:
            self._persisted_bytes = int.from_bytes(record, "big")

    # -- polling thread

    def is_due(self, now_s: float, *, quiet_s: float, data_bytes: int, is_low_space: bool) -> bool:
        """Return True if a compaction, which may rewrite up to ``data_bytes``, is worthwhile now.

        ``quiet_s`` is the required length of the quiet period. Call this regularly, because it also tracks
        that period.
        """
        garbage = self.garbage_bytes
        threshold = max(min(data_bytes // 10, GARBAGE_THRESHOLD_MAX), GARBAGE_THRESHOLD_MIN)
        is_enough = garbage >= threshold
        if is_low_space:
            pause_end_s = self._short_pause_end_s if is_enough else self._long_pause_end_s
            return garbage >= URGENT_BYTES and now_s >= pause_end_s
        # Start a new quiet period if a compaction has reduced the garbage, or it has grown too much.
        growth = garbage - self._quiet_start_bytes
        if growth < 0 or growth > self._quiet_start_bytes // QUIET_GROWTH_DIVISOR:
            self._quiet_since_s, self._quiet_start_bytes = now_s, garbage
        is_quiet = now_s - self._quiet_since_s >= quiet_s
        return is_quiet and is_enough

    # -- compaction thread

    def handle_compacted(self, covered_bytes: int | None, *, started_s: float, now_s: float) -> None:
        """Account for a finished compaction.

        ``covered_bytes`` is the value of ``replaced_bytes`` when the compaction started, because garbage that
        arose later may remain. It is None if the compaction ran out of space.
        """
        if covered_bytes is not None:
            self._reclaimed_bytes = covered_bytes
        duration_s = now_s - started_s
        self._short_pause_end_s = now_s + duration_s
        self._long_pause_end_s = now_s + max(URGENT_PAUSE_S, 10 * duration_s)
