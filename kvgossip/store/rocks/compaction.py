"""Compactions that leave the reserve of a disk alone.

RocksDB compacts by itself and never looks at the free space. After an ENOSPC it takes no more writes. So:

* While there is room for whatever RocksDB may begin, it decides by itself.
* Otherwise the disk is *tight*. RocksDB begins no compaction then. All are steps of a single key
  (``rocks/steps.py``), one after the other. Each begins only if it fits into what is free above
  ``RESERVE_BYTES``.

On a tight disk whoever writes also keeps the tables in order, before each batch. Else level 0 would grow, and
its tables can only be compacted together. So writes are slower there, and never outrun the compactions.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from threading import Lock

from rocksdict import CompactOptions, Rdict

from kvgossip.store.rocks.compaction_planner import CompactionPlanner, CompactionStep
from kvgossip.store.rocks.limits import MEMTABLE_BYTES_MAX, RESERVE_BYTES, free_bytes
from kvgossip.store.rocks.schema import Family

COMPACTION_BYTES_MAX = 32 << 20
"""RocksDB adds no more tables to a compaction that reads this much."""
AUTO_COMPACTION_BYTES_MAX = 512 << 20
"""More than this no compaction took that RocksDB began by itself."""
LEVEL_0_TABLES_MAX = 1
BASE_BYTES_MAX = 16 << 20
"""The size of the level below level 0, which each step from there may read as a whole."""
STEPS_MAX = 32
"""So many in a row at most: a step that fails would come again and again."""
_FILE_BYTES = "rocksdb.live-sst-files-size"
_NORMAL_OPTIONS = {
    "disable_auto_compactions": "false",
    "max_compaction_bytes": f"{COMPACTION_BYTES_MAX}",
    "write_buffer_size": f"{MEMTABLE_BYTES_MAX}",
}
_LOW_SPACE_OPTIONS = {
    "disable_auto_compactions": "true",
    "max_compaction_bytes": f"{COMPACTION_BYTES_MAX // 2}",
    "write_buffer_size": f"{MEMTABLE_BYTES_MAX // 2}",
}


def is_low_on_space(data_bytes: int, free: int) -> bool:
    """True if a compaction that RocksDB begins by itself may take more than is free above the reserve."""
    return free - RESERVE_BYTES < min(data_bytes, AUTO_COMPACTION_BYTES_MAX)


class Compactor:
    """Those of one open database. Its methods do not hold the interpreter lock while they work."""

    def __init__(self, path: Path, families: Mapping[Family, Rdict], *, is_low_space: bool) -> None:
        """``is_tight``: the database was opened so that RocksDB begins none."""
        self._path = path
        self._families = families
        self._is_low_space = is_low_space
        self._options = CompactOptions()
        self._options.set_exclusive_manual_compaction(False)  # RocksDB's own ones go on beside it
        self.lock = Lock()
        """Held during each step."""

    @property
    def file_bytes(self) -> int:
        """The size of all tables, without the log."""
        return sum(family.property_int_value(_FILE_BYTES) or 0 for family in self._families.values())

    def run(self, check: Callable[[], None]) -> int:
        """Drop what was replaced from all tables, once through all keys.

        Tables that hold nothing but the latest rows, and that no later one overlaps, stay as they are.
        ``check`` is called before each step and at the end. It raises if the last step has failed. Returns
        how much room the smallest step needs that had none; 0 if all is done.
        """
        skipped_sizes = []
        for family in Family:
            with self.lock:
                check()
                with suppress(Exception):  # of the library: ``check`` tells why
                    self._families[family].flush()
                skipped_sizes += self._empty_level_0(family)
            start: bytes | None = b""
            while start is not None:
                with self.lock:
                    check()
                    step = self._tables(family).next_above_bottom(start)
                    if step is not None and not self._try_step(family, step):
                        skipped_sizes.append(step.size)
                start = None if step is None else step.key + b"\0"
        with self.lock:
            check()
        return min(skipped_sizes, default=0)

    def update_mode(self, free: int) -> None:
        """Let RocksDB compact by itself if ``free`` bytes are enough for that, and only then."""
        if not self._is_low_space and free - RESERVE_BYTES >= AUTO_COMPACTION_BYTES_MAX:
            return
        data_bytes = self.file_bytes
        if self._is_low_space:
            data_bytes += data_bytes // 4  # or it would change all the time
        is_low_space = is_low_on_space(data_bytes, free)
        if is_low_space is not self._is_low_space:
            with suppress(Exception):  # of the library: the batch that follows finds out what is wrong
                for family in self._families.values():
                    family.set_options(_LOW_SPACE_OPTIONS if is_low_space else _NORMAL_OPTIONS)
                self._is_low_space = is_low_space

    def compact_upper_levels(self) -> None:
        """On a tight disk, take out of the upper levels what would make later steps large."""
        if not self._is_low_space:
            return
        for family, column_family in self._families.items():
            if (column_family.property_int_value("rocksdb.num-files-at-level0") or 0) <= LEVEL_0_TABLES_MAX:
                continue
            with self.lock:
                self._empty_level_0(family)
                for _ in range(STEPS_MAX):
                    step = self._tables(family).next_from_base(BASE_BYTES_MAX)
                    if step is None or not self._try_step(family, step):
                        break

    def _empty_level_0(self, family: Family) -> list[int]:
        """Returns the size of the step that had no room, if there was one."""
        for _ in range(STEPS_MAX):
            step = self._tables(family).next_from_level_0()
            if step is None:
                break
            if not self._try_step(family, step):
                return [step.size]
        return []

    def _try_step(self, family: Family, step: CompactionStep) -> bool:
        """Perform a step. False if there is no room for it."""
        if step.size > free_bytes(self._path) - RESERVE_BYTES:
            return False
        self._families[family].compact_range(step.key, step.key, self._options)  # it hides errors
        return True

    def _tables(self, family: Family) -> CompactionPlanner:
        column_family = self._families[family]
        base_level = int(column_family.property_value("rocksdb.base-level") or 0)
        return CompactionPlanner.parse(
            column_family.property_value("rocksdb.sstables") or "", base_level=base_level
        )
