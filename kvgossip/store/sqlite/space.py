"""Manages disk space: watermarks decide what a nearly full disk still accepts, and compaction frees space.

    VALUES_BYTES_MIN   below this, the node accepts deletes but no new values
    RESERVE_BYTES      below this, nothing is committed; the rest is for folds (``directory/limits.py``)

A delete only adds a tombstone, and the space is freed by a later compaction.

A batch combines the requests of many clients and succeeds or fails as a unit, so a single value could cause
all its deletes to be rejected. The store therefore exposes ``full_reason``, and the node rejects values
before they enter a batch.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import accumulate
from typing import NamedTuple

from kvgossip.errors import CommitRefusedError, StoreError, StoreFullError
from kvgossip.store.directory.limits import RESERVE_BYTES, VALUES_BYTES_MIN, free_bytes
from kvgossip.store.sqlite.database import STEP_BYTES, Database
from kvgossip.store.sqlite.folds import PART_BYTES
from kvgossip.store.sqlite.tables import PAGE_BYTES, STATEMENT_ROWS
from kvgossip.store.sqlite.view import KEY_END

RECHECK_S = 0.1
"""How often ``full_reason`` measures the free space again while values are being rejected."""
REJECT_VALUES_S = 1.0
"""How long values are rejected after a batch did not fit, so that the deletes get a batch of their own."""
BATCH_COPIES = 3
"""A batch is written to the journal, the WAL and the database."""

GARBAGE_BYTES_MIN = 8 << 20
"""Less garbage than this, or than a tenth of the database, is only compacted when space is low."""
URGENT_BYTES = 1 << 20
"""On a full disk, less garbage than this is not worth a compaction."""
URGENT_PAUSE_S = 10.0
LOW_SPACE_DIVISOR = 4
"""Space counts as low if the garbage exceeds the space that is left for values divided by this."""
QUIET_GROWTH_DIVISOR = 64
"""A quiet period lasts until the garbage has grown by more than 1/64."""


class DiskSpace:
    def __init__(self, database: Database) -> None:
        self._database = database
        self._reserve_bytes = RESERVE_BYTES // database.divisor
        self._values_bytes_min = VALUES_BYTES_MIN // database.divisor
        self._full_reason: str | None = None
        self._recheck_at_s = 0.0
        self.unchecked_bytes = 0
        """How much may be committed before the next ``check``."""

    @property
    def full_reason(self) -> str | None:
        """Why there is no space for values, or None. Cheap enough to check on every write."""
        if self._full_reason is not None and time.monotonic() >= self._recheck_at_s:
            with suppress(CommitRefusedError):  # the next batch reports the error
                self._update(self._free_bytes())
        return self._full_reason

    def spare_bytes(self) -> int:
        """Return the space that is left for values, which may be negative."""
        return self._free_bytes() - self._values_bytes_min

    def check(self, batch_bytes: int) -> None:
        """Check that a batch fits. Raises ``StoreFullError`` or another ``CommitRefusedError``."""
        needed, free = self._reserve_bytes + BATCH_COPIES * batch_bytes, self._free_bytes()
        if free < max(needed, self._values_bytes_min):
            self.release_pinned(is_urgent=free < needed)
            free = self._free_bytes()
        self.unchecked_bytes = max(free - self._values_bytes_min, 0) // (4 * BATCH_COPIES)
        if free < needed:
            raise StoreFullError(self._mark_full(free, needed, pause_s=REJECT_VALUES_S))
        if self._full_reason is None:  # a batch that fits must not end a pause early
            self._update(free)

    def handle_no_space(self, error: StoreFullError) -> None:
        """A write has failed whatever the file system had reported, as under a quota."""
        self._full_reason, self._recheck_at_s = str(error), time.monotonic() + REJECT_VALUES_S
        self.unchecked_bytes = 0
        self.release_pinned(is_urgent=True)

    def release_pinned(self, *, is_urgent: bool) -> None:
        """Abort the backups and transfers that keep the WAL from being emptied, and empty it.

        One that began on a full disk is not to blame, and continues for as long as deletes fit.
        """
        database = self._database
        with database.lock:
            database.abort_reason = "the disk is full, and writes need the space that a running backup holds"
            aborted = [view for view, had_space in database.snapshots.items() if had_space or is_urgent]
            database.close_snapshots(aborted)
        if aborted or is_urgent:  # this waits for a running step
            with suppress(StoreError):  # the next step meets the same error
                database.release_wal()

    def _update(self, free: int) -> None:
        if free < self._values_bytes_min:
            self._mark_full(free, self._values_bytes_min, pause_s=RECHECK_S)
        else:
            self._full_reason = None

    def _mark_full(self, free: int, needed: int, *, pause_s: float) -> str:
        self._recheck_at_s = time.monotonic() + pause_s
        self._full_reason = (
            f"the disk of {self._database.path} has {free:,} bytes free, but writes need a reserve of"
            f" {needed:,}; free some space, and writes will resume"
        )
        return self._full_reason

    def _free_bytes(self) -> int:
        try:
            return max(free_bytes(self._database.path) - self._database.postponed_bytes, 0)
        except OSError as error:
            raise CommitRefusedError(
                f"the free space of {self._database.path} cannot be determined: {error.strerror}"
            ) from None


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
    """Erase what was deleted, and return its space to the file system. Raises ``StoreError``.

    SQLite reuses free pages, but neither shrinks its file nor merges the pages of rows that became smaller.
    When it rebalances pages, it can also leave copies of rows in their unused parts, which ``secure_delete``
    misses. A compaction therefore moves every entry to the end of its table, into fresh pages, and then cuts
    off the free ones. Unlike ``VACUUM``, this runs in steps, needs no second copy of the database, and lets
    folds continue.
    """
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
