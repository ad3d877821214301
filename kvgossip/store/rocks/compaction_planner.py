"""What one step of a compaction takes, and which one comes next.

RocksDB sorts its tables into levels. New ones come into level 0. A compaction merges tables with those that
they overlap in the next level, and there the older versions of their rows are dropped. It writes its result
before it gives the old tables back, so it takes as much space as the tables that it reads.

A compaction of a range of keys can become large without need. RocksDB 9.8 takes tables of a level together
that lie far apart, and with them everything in between in the next level: 300 MB for two tables of 17 MB. So
here a step is that of a single key. In each level it takes the one table with this key, and what that
overlaps. Only the tables of level 0 are taken together. They are kept few.
"""

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

_TABLE = re.compile(r"^ \d+:(\d+)\[[^]]*\]\['([^']*)' [^']*'([^']*)' ", re.MULTILINE)
_LEVEL = re.compile(r"^--- level (\d+) ", re.MULTILINE)


class SstFile(NamedTuple):
    """A file of rows. It has none below the key ``first`` or above ``last``."""

    level: int
    first: bytes
    last: bytes
    size: int


class CompactionStep(NamedTuple):
    """The compaction of one key."""

    key: bytes
    size: int
    """The space that it takes for a moment."""


class CompactionPlanner:
    """The tables of one column family."""

    def __init__(self, tables: Iterable[SstFile], *, base_level: int) -> None:
        """``base_level``: where the tables of level 0 go."""
        self._levels: dict[int, list[SstFile]] = {}
        for table in tables:
            self._levels.setdefault(table.level, []).append(table)
        self._base_level = base_level

    @classmethod
    def parse(cls, text: str, *, base_level: int) -> "CompactionPlanner":
        """``text``: the property ``rocksdb.sstables``."""
        parts = _LEVEL.split(text)[1:]
        return cls(
            (
                SstFile(int(level), bytes.fromhex(match[2]), bytes.fromhex(match[3]), int(match[1]))
                for level, lines in zip(parts[::2], parts[1::2], strict=True)
                for match in _TABLE.finditer(lines)  # one by one, so that other threads get their turn
            ),
            base_level=base_level,
        )

    def plan_step(self, key: bytes) -> CompactionStep:
        """What a compaction of ``key`` takes. It must be in a table, or RocksDB does nothing."""
        size = 0
        bottom = max(self._levels, default=0)
        for level in self._levels:
            inputs = self._overlapping(level, key, key) if level < bottom or level == 0 else []
            if inputs:
                size = max(
                    size, sum(table.size for table in (*inputs, *self._overlap_in_next_level(level, inputs)))
                )
        return CompactionStep(key, size)

    def next_above_bottom(self, start: bytes) -> CompactionStep | None:
        """The step of the first table above the bottom that begins at ``start`` or later; None if none does.

        Without the tables of level 0: each step takes them along.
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
        """The step that takes the oldest table out of level 0; None if there is none."""
        tables = self._levels.get(0)
        return self.plan_step(tables[-1].first) if tables else None

    def next_from_base(self, size_max: int) -> CompactionStep | None:
        """The step that makes the level below level 0 smaller; None if it has no more than ``size_max``."""
        tables = self._levels.get(self._base_level, ())
        if self._base_level == max(self._levels, default=0) or sum(t.size for t in tables) <= size_max:
            return None
        return self.plan_step(max(tables, key=lambda table: table.size).first)

    def _overlap_in_next_level(self, level: int, inputs: Sequence[SstFile]) -> list[SstFile]:
        """What ``taken`` overlap where they go."""
        next_level = self._base_level if level == 0 else level + 1
        return self._overlapping(next_level, *_span(inputs))

    def _overlapping(self, level: int, first: bytes, last: bytes) -> list[SstFile]:
        """The tables of a level that a compaction of these keys takes.

        Those of level 0 overlap each other, and none is taken without those that it overlaps.
        """
        overlapping: list[SstFile] = []
        while True:
            count = len(overlapping)
            overlapping = [t for t in self._levels.get(level, ()) if t.first <= last and t.last >= first]
            if level > 0 or len(overlapping) == count:
                return overlapping
            first, last = _span(overlapping)


def _span(tables: Sequence[SstFile]) -> tuple[bytes, bytes]:
    return min(table.first for table in tables), max(table.last for table in tables)
