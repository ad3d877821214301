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

from kvgossip.store.rocks.compaction_planner import Step, Tables
from kvgossip.store.rocks.limits import MEMTABLE_BYTES_MAX, RESERVE_BYTES, free_bytes
from kvgossip.store.rocks.schema import Family

COMPACTION_BYTES_MAX = 32 << 20
"""RocksDB adds no more tables to a compaction that reads this much."""
OWN_BYTES_MAX = 512 << 20
"""More than this no compaction took that RocksDB began by itself."""
LEVEL_0_TABLES_MAX = 1
BASE_BYTES_MAX = 16 << 20
"""The size of the level below level 0, which each step from there may read as a whole."""
STEPS_MAX = 32
"""So many in a row at most: a step that fails would come again and again."""
_FILE_BYTES = "rocksdb.live-sst-files-size"
_ROOMY = {
    "disable_auto_compactions": "false",
    "max_compaction_bytes": f"{COMPACTION_BYTES_MAX}",
    "write_buffer_size": f"{MEMTABLE_BYTES_MAX}",
}
_TIGHT = {
    "disable_auto_compactions": "true",
    "max_compaction_bytes": f"{COMPACTION_BYTES_MAX // 2}",
    "write_buffer_size": f"{MEMTABLE_BYTES_MAX // 2}",
}


def is_tight_for(data_bytes: int, free: int) -> bool:
    """True if a compaction that RocksDB begins by itself may take more than is free above the reserve."""
    return free - RESERVE_BYTES < min(data_bytes, OWN_BYTES_MAX)


class Compactions:
    """Those of one open database. Its methods do not hold the interpreter lock while they work."""

    def __init__(self, path: Path, families: Mapping[Family, Rdict], *, is_tight: bool) -> None:
        """``is_tight``: the database was opened so that RocksDB begins none."""
        self._path = path
        self._families = families
        self._is_tight = is_tight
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
        lacking = []
        for family in Family:
            with self.lock:
                check()
                with suppress(Exception):  # of the library: ``check`` tells why
                    self._families[family].flush()
                lacking += self._empty_level_0(family)
            start: bytes | None = b""
            while start is not None:
                with self.lock:
                    check()
                    step = self._tables(family).next_above_bottom(start)
                    if step is not None and not self._do(family, step):
                        lacking.append(step.size)
                start = None if step is None else step.key + b"\0"
        with self.lock:
            check()
        return min(lacking, default=0)

    def adapt(self, free: int) -> None:
        """Let RocksDB compact by itself if ``free`` bytes are enough for that, and only then."""
        if not self._is_tight and free - RESERVE_BYTES >= OWN_BYTES_MAX:
            return
        data_bytes = self.file_bytes
        if self._is_tight:
            data_bytes += data_bytes // 4  # or it would change all the time
        is_tight = is_tight_for(data_bytes, free)
        if is_tight is not self._is_tight:
            with suppress(Exception):  # of the library: the batch that follows finds out what is wrong
                for family in self._families.values():
                    family.set_options(_TIGHT if is_tight else _ROOMY)
                self._is_tight = is_tight

    def keep_order(self) -> None:
        """On a tight disk, take out of the upper levels what would make later steps large."""
        if not self._is_tight:
            return
        for family, rows in self._families.items():
            if (rows.property_int_value("rocksdb.num-files-at-level0") or 0) <= LEVEL_0_TABLES_MAX:
                continue
            with self.lock:
                self._empty_level_0(family)
                for _ in range(STEPS_MAX):
                    step = self._tables(family).next_from_base(BASE_BYTES_MAX)
                    if step is None or not self._do(family, step):
                        break

    def _empty_level_0(self, family: Family) -> list[int]:
        """Returns the size of the step that had no room, if there was one."""
        for _ in range(STEPS_MAX):
            step = self._tables(family).next_from_level_0()
            if step is None:
                break
            if not self._do(family, step):
                return [step.size]
        return []

    def _do(self, family: Family, step: Step) -> bool:
        """Perform a step. False if there is no room for it."""
        if step.size > free_bytes(self._path) - RESERVE_BYTES:
            return False
        self._families[family].compact_range(step.key, step.key, self._options)  # it hides errors
        return True

    def _tables(self, family: Family) -> Tables:
        rows = self._families[family]
        base_level = int(rows.property_value("rocksdb.base-level") or 0)
        return Tables.parse(rows.property_value("rocksdb.sstables") or "", base_level=base_level)
