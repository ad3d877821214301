"""Manages disk space: watermarks decide what a nearly full disk still accepts, and compaction frees space.

    VALUES_BYTES_MIN   below this, the node accepts deletes but no new values
    RESERVE_BYTES      below this, nothing is committed; the rest is for folds (``directory/limits.py``)

A delete only adds a tombstone, and the space is freed by a later compaction.

A batch combines the requests of many clients and succeeds or fails as a unit, so a single value could cause
all its deletes to be rejected. The store therefore exposes ``full_reason``, and the node rejects values
before they enter a batch.
"""

import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import accumulate
from secrets import token_bytes
from typing import NamedTuple

from kvgossip.errors import CommitRefusedError, StoreError, StoreFullError
from kvgossip.store.directory.limits import RESERVE_BYTES, VALUES_BYTES_MIN, free_bytes
from kvgossip.store.sqlite import tables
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
FREE_LIST_BYTES = 4 << 20
"""A compaction cuts off free pages only while there are about this many or fewer."""
_FILL = "REPLACE INTO entries VALUES (?, NULL, zeroblob(?))"
"""Adds a filler row. Its key starts with ``KEY_END``, where reads end."""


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
    for _ in _compact(database):
        between_steps()


def _compact(database: Database) -> Iterator[None]:
    yield from _shrink(database)  # free pages may hold old values, which would show through the moved rows
    slack_bytes = database.slack_bytes
    yield from _move_entries(database)
    yield from _rewrite_long_keys(database)
    with database.step() as connection:
        meta = connection.execute("SELECT * FROM meta").fetchall()
        connection.execute("DELETE FROM meta")
        connection.executemany("INSERT INTO meta VALUES (?, ?, ?)", meta)
        _add_slack(connection, -slack_bytes)
    yield from _shrink(database)


def _shrink(database: Database) -> Iterator[None]:
    """Cut off all free pages.

    For each one, SQLite searches its list of free pages, which takes quadratic time. A long list is therefore
    first used up by filler rows, which are then deleted a few at a time. ``auto_vacuum = FULL`` needs no
    search, but its single transaction can write as much to the WAL as it frees, even in a nearly empty file.
    """
    list_bytes, step_bytes = FREE_LIST_BYTES // database.divisor, STEP_BYTES // database.divisor
    filler_bytes = PART_BYTES // database.divisor
    with database.step():  # this updates ``free_page_bytes``
        pass
    for _ in range((database.free_page_bytes - list_bytes) // step_bytes):
        yield
        with database.step() as connection:
            for _ in range(min(step_bytes, database.free_page_bytes) // filler_bytes):
                connection.execute(_FILL, (KEY_END + token_bytes(8), filler_bytes))
                _add_slack(connection, filler_bytes)
    query = "SELECT rowid, length(data) FROM entries WHERE key >= ? ORDER BY key LIMIT ?"
    is_done = False
    while not is_done:
        yield
        with database.step() as connection:
            is_done = database.free_page_bytes <= step_bytes // 2
            count = max(list_bytes - database.free_page_bytes, 0) // filler_bytes
            for rowid, size in connection.execute(query, (KEY_END, count)).fetchall():
                with tables.without_erasing(connection):
                    connection.execute("DELETE FROM entries WHERE rowid = ?", (rowid,))
                _add_slack(connection, -size)
                is_done = False
            connection.executescript(f"PRAGMA incremental_vacuum({step_bytes // 2 // PAGE_BYTES})")


def _add_slack(connection: sqlite3.Connection, size: int) -> None:
    connection.execute("UPDATE state SET slack_bytes = max(slack_bytes + ?, 0)", (size,))


def _rewrite_long_keys(database: Database) -> Iterator[None]:
    """Such a key ends in a page of its own, whose remainder may have been a part of a deleted value."""
    query = "SELECT max(hash) FROM (SELECT hash FROM hashes WHERE hash >= ? ORDER BY hash LIMIT ?)"
    rewrite = "REPLACE INTO hashes SELECT * FROM hashes WHERE hash BETWEEN ? AND ? AND length(key) > 900"
    first = -tables.SIGN
    while first < tables.SIGN:
        yield
        with database.step() as connection:
            [(last,)] = connection.execute(query, (first, STATEMENT_ROWS // database.divisor))
            if last is None:
                return
            connection.execute(rewrite, (first, last))
        first = last + 1


def _move_entries(database: Database) -> Iterator[None]:
    # A row that fills a page separates the old rows from the moved ones, so that no old page receives any.
    with database.step() as connection:
        end = connection.execute(_FILL, (KEY_END, PAGE_BYTES - 48)).lastrowid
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
