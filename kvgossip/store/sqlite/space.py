"""Free-space watermarks, which decide what a nearly full disk still accepts.

    VALUES_BYTES_MIN   below this, the node accepts deletes but no new values
    RESERVE_BYTES      below this, nothing is committed; the rest is for folds (``directory/limits.py``)

A delete only adds a tombstone, and the space is freed by a later compaction.

A batch combines the requests of many clients and succeeds or fails as a unit, so a single value could cause
all its deletes to be rejected. The store therefore exposes ``full_reason``, and the node rejects values
before they enter a batch.
"""

import time
from contextlib import suppress

from kvgossip.errors import CommitRefusedError, StoreError, StoreFullError
from kvgossip.store.directory.limits import RESERVE_BYTES, VALUES_BYTES_MIN, free_bytes
from kvgossip.store.sqlite.database import Database

RECHECK_S = 0.1
"""How often ``full_reason`` measures the free space again while values are being rejected."""
REJECT_VALUES_S = 1.0
"""How long values are rejected after a batch did not fit, so that the deletes get a batch of their own."""
BATCH_COPIES = 3
"""A batch is written to the journal, the WAL and the database."""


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
