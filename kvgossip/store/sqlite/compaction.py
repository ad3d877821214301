"""Compaction: returning space to the file system, and erasing what was deleted.

SQLite reuses free pages, but neither shrinks its file nor merges the pages of rows that became smaller. When
it rebalances pages, it can also leave copies of rows in their unused parts, which ``secure_delete`` misses. A
compaction therefore moves every entry to the end of its table, into fresh pages, and then cuts off the free
ones. Unlike ``VACUUM``, this runs in steps, needs no second copy of the database, and lets folds continue.
"""

from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import NamedTuple

from kvgossip.store.sqlite.database import STEP_BYTES, Database
from kvgossip.store.sqlite.folds import PART_BYTES
from kvgossip.store.sqlite.tables import PAGE_BYTES, STATEMENT_ROWS
from kvgossip.store.sqlite.view import KEY_END

GARBAGE_BYTES_MIN = 8 << 20
"""Less garbage than this, or than a tenth of the database, is only compacted when space is low."""
URGENT_BYTES = 1 << 20
"""On a full disk, less garbage than this is not worth a compaction."""
URGENT_PAUSE_S = 10.0
LOW_SPACE_DIVISOR = 4
"""Space counts as low if the garbage exceeds the space that is left for values divided by this."""
QUIET_GROWTH_DIVISOR = 64
"""A quiet period lasts until the garbage has grown by more than 1/64."""


class CompactionResult(NamedTuple):
    """The space that a compaction freed, and the size of the database afterwards."""

    freed_bytes: int
    disk_bytes: int


class CompactionPolicy:
    """Decides when a compaction, which rewrites all entries, is worthwhile.

    It waits for a quiet period, in which the garbage barely grows, unless space is low. Then it only pauses
    for as long as the last compaction took, or ten times as long if there is little garbage.
    """

    def __init__(self, divisor: int) -> None:
        self._divisor = divisor
        self._quiet_since_s = 0.0
        self._quiet_start_bytes = 0
        self._short_pause_end_s = self._long_pause_end_s = 0.0

    def is_due(
        self, now_s: float, *, quiet_s: float, garbage_bytes: int, data_bytes: int, spare_bytes: int
    ) -> bool:
        """Call this regularly, because it also tracks the quiet period."""
        is_enough = garbage_bytes >= max(data_bytes // 10, GARBAGE_BYTES_MIN // self._divisor)
        if garbage_bytes > spare_bytes // LOW_SPACE_DIVISOR:
            pause_end_s = self._short_pause_end_s if is_enough else self._long_pause_end_s
            return garbage_bytes >= URGENT_BYTES // self._divisor and now_s >= pause_end_s
        growth = garbage_bytes - self._quiet_start_bytes
        if growth < 0 or growth > self._quiet_start_bytes // QUIET_GROWTH_DIVISOR:
            self._quiet_since_s, self._quiet_start_bytes = now_s, garbage_bytes
        return is_enough and now_s - self._quiet_since_s >= quiet_s

    def handle_compacted(self, *, started_s: float, now_s: float) -> None:
        duration_s = now_s - started_s
        self._short_pause_end_s = now_s + duration_s
        self._long_pause_end_s = now_s + max(URGENT_PAUSE_S, 10 * duration_s)


def compact(database: Database, between_steps: Callable[[], None]) -> None:
    """Rewrite the entries, and shrink the file. Raises ``StoreError``."""
    slack_bytes = database.slack_bytes
    for _ in _move_entries(database):
        between_steps()
    with database.step() as connection:
        connection.execute("UPDATE state SET slack_bytes = max(slack_bytes - ?, 0)", (slack_bytes,))
    page_count = STEP_BYTES // database.divisor // PAGE_BYTES // 2
    for _ in range(-(-database.free_page_bytes // (page_count * PAGE_BYTES))):
        between_steps()
        with database.step() as connection:
            connection.executescript(f"PRAGMA incremental_vacuum({page_count})")


def _move_entries(database: Database) -> Iterator[None]:
    # A row that fills a page separates the old rows from the moved ones, so that no old page receives any.
    # Reads end before its key.
    with database.step() as connection:
        filler = "REPLACE INTO entries VALUES (?, NULL, zeroblob(?))"
        end = connection.execute(filler, (KEY_END, PAGE_BYTES - 48)).lastrowid
    query = "SELECT rowid, length(data) FROM entries WHERE rowid < ? ORDER BY rowid LIMIT ?"
    while True:
        yield
        with database.step() as connection:
            rows = connection.execute(query, (end, 2 * STATEMENT_ROWS // database.divisor)).fetchall()
            if not rows:
                connection.execute("DELETE FROM entries WHERE key = ?", (KEY_END,))
                return
            totals = accumulate(size for _, size in rows)
            count = max(sum(total <= PART_BYTES // database.divisor for total in totals), 1)
            connection.execute(
                "REPLACE INTO entries SELECT * FROM entries WHERE rowid <= ? ORDER BY rowid",
                rows[count - 1][:1],
            )
