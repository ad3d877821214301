"""Decides when and what to compact, and runs compactions without using up the disk's reserved space.

RocksDB's automatic compaction ignores free space, and after an ENOSPC the database rejects all writes.
Automatic compaction is therefore enabled only while the largest one that it might start would fit.

Otherwise the store is in *low-space mode*. It then compacts manually, one *step* at a time. A step compacts
only the SST files that span one chosen key, and the files that they overlap. It starts only if it fits in the
free space above ``RESERVE_BYTES``, which is set aside for the WAL and memtable flushes.

In that mode the writer thread also compacts level 0 and the *base level* (the level into which level 0 is
compacted) before each batch. The SST files of level 0 overlap and can only be compacted together, so if they
piled up, that step might no longer fit. Writes are thus slower, but never outpace compaction.

RocksDB's own limits do not help: rocksdict does not expose ``SstFileManager``, and ``max_compaction_bytes``
does not apply to the files with which a compaction starts.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import NamedTuple

from rocksdict import CompactOptions, Rdict

from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.directory.limits import MEMTABLE_BYTES_MAX, RESERVE_BYTES, free_bytes
from kvgossip.store.interface import RowChange
from kvgossip.store.rocks.schema import Family

COMPACTION_BYTES_MAX = 32 << 20
"""RocksDB stops adding SST files to a compaction whose input has reached this size."""
AUTO_COMPACTION_BYTES_MAX = 512 << 20
"""The most space that an automatic compaction has been observed to need."""
LEVEL_0_TABLES_MAX = 1
"""In low-space mode, level 0 is compacted once it has more SST files than this."""
BASE_BYTES_MAX = 16 << 20
"""The target size of the base level, all of which a compaction from level 0 may read."""
STEPS_MAX = 32
"""The limit on consecutive steps, because concurrent writes may keep adding files."""
_FILE_BYTES = "rocksdb.live-sst-files-size"


class SstFile(NamedTuple):
    """An SST file whose keys lie between ``first`` and ``last``, inclusive."""

    level: int
    first: bytes
    last: bytes
    size: int


class CompactionStep(NamedTuple):
    """A compaction of the files that contain one key."""

    key: bytes
    size: int
    """The temporary disk space that it needs, in bytes."""


def is_low_on_space(data_bytes: int, free: int, divisor: int = 1) -> bool:
    """Return True if an automatic compaction might need more than the free space above the reserve."""
    return free - RESERVE_BYTES // divisor < min(data_bytes, AUTO_COMPACTION_BYTES_MAX)


class Compactor:
    """Controls the compactions of one open database. The GIL is released while they run."""

    def __init__(
        self, path: Path, families: Mapping[Family, Rdict], *, is_low_space: bool, divisor: int = 1
    ) -> None:
        """``is_low_space`` means that the database was opened with automatic compaction disabled."""
        self._path = path
        self._families = families
        self._divisor = divisor
        self._is_low_space = is_low_space
        self._options = CompactOptions()
        self._options.set_exclusive_manual_compaction(False)  # automatic compactions keep running
        self.lock = Lock()
        """Held during each step, so that ``Database.close`` can wait for the step to end."""

    @property
    def file_bytes(self) -> int:
        """The total size of all SST files, excluding the write-ahead log."""
        return sum(family.property_int_value(_FILE_BYTES) or 0 for family in self._families.values())

    def run(self, check: Callable[[], None]) -> int:
        """Compact the entire key space once, to drop overwritten and deleted data.

        SST files that contain only current rows and that no newer file overlaps are left alone. ``check`` is
        called before each step and at the end, and raises if the previous step failed. Return the size of the
        smallest step that was skipped for lack of space, or 0 if none was.
        """
        skipped_sizes = []
        for family in Family:
            with self.lock:
                check()
                with suppress(Exception):  # ``check`` reports the RocksDB error
                    self._families[family].flush()
                skipped = self._run_steps(family, CompactionPlanner.next_from_level_0, check)
            if skipped is not None:
                skipped_sizes.append(skipped.size)
            skipped_sizes += self._push_to_bottom(family, check)
        with self.lock:
            check()
        return min(skipped_sizes, default=0)

    def update_mode(self, free: int) -> None:
        """Enable or disable automatic compaction, depending on whether ``free`` bytes are enough for it."""
        # With room for the largest compaction, there is no need to measure the data.
        if not self._is_low_space and free - RESERVE_BYTES >= AUTO_COMPACTION_BYTES_MAX:
            return
        data_bytes = self.file_bytes
        if self._is_low_space:
            data_bytes += data_bytes // 4  # hysteresis
        is_low_space = is_low_on_space(data_bytes, free, self._divisor)
        if is_low_space is not self._is_low_space:
            divisor = self._divisor * (2 if is_low_space else 1)
            options = {
                "disable_auto_compactions": "true" if is_low_space else "false",
                "max_compaction_bytes": f"{COMPACTION_BYTES_MAX // divisor}",
                "write_buffer_size": f"{MEMTABLE_BYTES_MAX // divisor}",
            }
            with suppress(Exception):  # the next write reports the RocksDB error
                for family in self._families.values():
                    family.set_options(options)
                self._is_low_space = is_low_space

    def compact_upper_levels(self) -> None:
        """In low-space mode, compact level 0 and the base level, so that later steps stay small."""
        if not self._is_low_space:
            return
        for family, column_family in self._families.items():
            if (column_family.property_int_value("rocksdb.num-files-at-level0") or 0) <= LEVEL_0_TABLES_MAX:
                continue
            with self.lock:
                self._run_steps(family, CompactionPlanner.next_from_level_0)
                self._run_steps(
                    family, lambda planner: planner.next_from_base(BASE_BYTES_MAX // self._divisor)
                )

    def _push_to_bottom(self, family: Family, check: Callable[[], None]) -> list[int]:
        """Compact the intermediate levels in key order. Return the sizes of the steps that did not fit."""
        skipped_sizes: list[int] = []
        start = b""
        while True:
            with self.lock:
                check()
                step = self._planner(family).next_above_bottom(start)
                if step is None:
                    return skipped_sizes
                if not self._try_step(family, step):
                    skipped_sizes.append(step.size)
            start = step.key + b"\0"  # the next possible key

    def _run_steps(
        self,
        family: Family,
        choose: Callable[["CompactionPlanner"], CompactionStep | None],
        check: Callable[[], None] = lambda: None,
    ) -> CompactionStep | None:
        """Run the steps that ``choose`` returns. If one does not fit in the free space, return that step.

        A step that is chosen twice in a row has failed. It is not repeated, because RocksDB sleeps for a
        second after each failure.
        """
        previous = None
        for _ in range(STEPS_MAX):
            check()
            step = choose(self._planner(family))
            if step is None or step == previous:
                break
            if not self._try_step(family, step):
                return step
            previous = step
        return None

    def _try_step(self, family: Family, step: CompactionStep) -> bool:
        """Run ``step``, or return False if there is not enough free space."""
        if step.size > free_bytes(self._path) - RESERVE_BYTES // self._divisor:
            return False
        self._families[family].compact_range(step.key, step.key, self._options)  # swallows errors
        return True

    def _planner(self, family: Family) -> "CompactionPlanner":
        """Return a planner over the current SST files of ``family``, which change with every step."""
        column_family = self._families[family]
        base_level = int(column_family.property_value("rocksdb.base-level") or 0)
        return CompactionPlanner.parse(
            column_family.property_value("rocksdb.sstables") or "", base_level=base_level
        )


# -- what to compact


_TABLE = re.compile(r"^ \d+:(\d+)\[[^]]*\]\['([^']*)' [^']*'([^']*)' ", re.MULTILINE)
"""Matches a file in ``rocksdb.sstables``, and captures its size and its first and last key in hex."""
_LEVEL = re.compile(r"^--- level (\d+) ", re.MULTILINE)


class CompactionPlanner:
    """Chooses compaction steps from the SST files of one column family, and estimates the space for each.

    Compacting a key range can be needlessly large. RocksDB 9.8 combines distant files of one level, along
    with everything between them in the next level: 300 MB for two files of 17 MB. Each step therefore
    compacts a single key, which involves one file per level and the files that it overlaps.
    """

    def __init__(self, tables: Iterable[SstFile], *, base_level: int) -> None:
        self._levels: dict[int, list[SstFile]] = {}
        for table in tables:
            self._levels.setdefault(table.level, []).append(table)
        self._base_level = base_level

    @classmethod
    def parse(cls, text: str, *, base_level: int) -> "CompactionPlanner":
        """Parse the value of the ``rocksdb.sstables`` property."""
        # The parts alternate between a level number and the lines that list the files of that level.
        parts = _LEVEL.split(text)[1:]
        tables = []
        for level, lines in zip(parts[::2], parts[1::2], strict=True):
            for match in _TABLE.finditer(lines):  # lazily, so that other threads can run
                size, first, last = match.groups()
                tables.append(SstFile(int(level), bytes.fromhex(first), bytes.fromhex(last), int(size)))
        return cls(tables, base_level=base_level)

    def plan_step(self, key: bytes) -> CompactionStep:
        """Estimate the compaction of ``key``, which must lie within a file or RocksDB does nothing.

        RocksDB compacts one level after another, so the space needed is that of the largest single merge.
        """
        size = 0
        bottom = max(self._levels, default=0)
        for level in self._levels:
            # Files in the bottom level have no level to move to, unless all files are still in level 0.
            if level == bottom and level != 0:
                continue
            inputs = self._overlapping(level, key, key)
            if inputs:
                merged = inputs + self._overlap_in_next_level(level, inputs)
                size = max(size, sum(table.size for table in merged))
        return CompactionStep(key, size)

    def next_above_bottom(self, start: bytes) -> CompactionStep | None:
        """Return the step for the first file above the bottom level that begins at or after ``start``.

        Level 0 is ignored, because each step also compacts the level 0 files that contain its key.
        """
        bottom = max(self._levels, default=0)
        first_keys = [
            table.first
            for level, tables in self._levels.items()
            if 0 < level < bottom
            for table in tables
            if table.first >= start
        ]
        return self.plan_step(min(first_keys)) if first_keys else None

    def next_from_level_0(self) -> CompactionStep | None:
        """Return the step that compacts the oldest file of level 0, or None if that level is empty."""
        tables = self._levels.get(0)
        return self.plan_step(tables[-1].first) if tables else None

    def next_from_base(self, size_max: int) -> CompactionStep | None:
        """Return a step that shrinks the base level, or None if it is within ``size_max``."""
        tables = self._levels.get(self._base_level, ())
        is_bottom = self._base_level == max(self._levels, default=0)
        if is_bottom or sum(table.size for table in tables) <= size_max:
            return None
        return self.plan_step(max(tables, key=lambda table: table.size).first)

    def _overlap_in_next_level(self, level: int, inputs: Sequence[SstFile]) -> list[SstFile]:
        """Return the files that ``inputs`` overlap in their output level."""
        next_level = self._base_level if level == 0 else level + 1
        return self._overlapping(next_level, *_span(inputs))

    def _overlapping(self, level: int, first: bytes, last: bytes) -> list[SstFile]:
        """Return the files of ``level`` that a compaction of this key range reads.

        Level 0 files overlap each other, so there the result is closed transitively.
        """
        overlapping: list[SstFile] = []
        while True:
            count = len(overlapping)
            overlapping = [
                table for table in self._levels.get(level, ()) if table.first <= last and table.last >= first
            ]
            if level > 0 or len(overlapping) == count:
                return overlapping
            first, last = _span(overlapping)


def _span(tables: Sequence[SstFile]) -> tuple[bytes, bytes]:
    return min(table.first for table in tables), max(table.last for table in tables)


# -- when to compact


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


class CompactionPolicy:
    """Estimates the garbage, and decides when a manual compaction is worthwhile.

    RocksDB keeps a replaced value until a compaction sees both it and its successor, which may never happen
    on an idle node. The store therefore sums the sizes of replaced values. The sum is only an estimate,
    because RocksDB compresses data and also compacts automatically under load.

    A compaction rewrites the data next to the garbage, at worst the entire database, which wears out SSDs.
    Hence these rules:

    * Without garbage there is no compaction. A compaction resets the sum, so an idle node writes nothing.
    * A compaction waits for a quiet period, in which the garbage barely grows. Growth is measured relative to
      the existing garbage, so even a steady trickle of writes counts as quiet after ``QUIET_GROWTH_DIVISOR``
      such periods.
    * The garbage must reach a threshold: a tenth of the data, clamped between ``GARBAGE_THRESHOLD_MIN`` and
      ``GARBAGE_THRESHOLD_MAX``.
    * When space is low, no quiet period is needed. The pause between compactions is then as long as the last
      compaction took. Garbage below the threshold qualifies too, after a pause that is ten times as long, and
      at least ``URGENT_PAUSE_S``.

    The estimate is persisted in a metadata record. Release 0.1.0 has no such record, so all data in its
    directories counts as garbage and is compacted once.

    The policy needs no lock: the writer, compaction and polling threads each modify separate fields.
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


def measure_replaced(changes: Iterable[RowChange], read_many: ReadMany) -> int:
    """Estimate the bytes that ``changes`` overwrite or delete. Call this before writing them.

    For a client write that size is known, because the write has read the old value. Other changes are
    sampled, because reading all their old values would delay the commit.
    """
    known_bytes = 0
    deleted: list[tuple[int, Key]] = []
    overwritten: list[tuple[int, Key]] = []
    for change in changes:
        if change.old_size:
            known_bytes += change.old_size
        elif change.old_digest is not None and not change.is_deadline_only:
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
