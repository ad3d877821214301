"""How much of a disk is kept free, and what a disk that is nearly full still takes.

RocksDB writes by itself: it flushes its memtables and compacts its files. After an ENOSPC it takes nothing
more until it is opened again. So two marks are kept:

    VALUES_BYTES_MIN   below it a node takes deletes, and no values
    RESERVE_BYTES      below it nothing is written (``rocks/limits.py``)

A delete frees nothing by itself. It adds a tombstone, and a compaction drops the value. A compaction works in
steps (``rocks/compaction.py``), and each writes its result before it gives space back. The room between the
marks is for that.

A batch holds what many clients asked for, and is stored or refused as a whole. One value in it would refuse
all its deletes. So the store says when there is no room for values (``why_full``), and the node refuses them
before they reach a batch.
"""

import time
from contextlib import suppress
from pathlib import Path

from kvgossip.errors import CommitRefusedError, StoreFullError
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.limits import RESERVE_BYTES, free_bytes

VALUES_BYTES_MIN = RESERVE_BYTES + (64 << 20)
RECHECK_S = 0.1
REJECT_VALUES_S = 1.0
"""After a batch was refused, values are refused for so long. Else every large batch would be refused with its
deletes, while there is room for small ones."""
COMPACTION_WAIT_S_MAX = 1.0
"""How long a batch waits for the space that a compaction will give back."""
POLL_S = 0.005


class DiskSpace:
    """The free space of one data directory, asked for before each batch."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._full_reason: str | None = None
        self._recheck_at_s = 0.0

    @property
    def full_reason(self) -> str | None:
        """Why there is no room for values; None if there is. Cheap, so it can be asked for each write."""
        if self._full_reason is not None and time.monotonic() >= self._recheck_at_s:
            with suppress(OSError):  # the next batch finds out what is wrong
                self._update(free_bytes(self._path))
        return self._full_reason

    def clear_full(self) -> None:
        """Something was given back: the next batch finds out whether that is enough."""
        self._full_reason = None

    def bytes_above_reserve(self) -> int:
        """How much is free above the reserve; negative if that is used up. Raises ``CommitRefusedError``."""
        return self._free_bytes() - RESERVE_BYTES

    def check(self, batch_bytes: int, database: Database) -> int:
        """How much is free. Raises ``StoreFullError`` if that is not enough for a batch, or
        ``CommitRefusedError``.

        Waits a moment if ``database`` compacts, because that gives space back.
        """
        free, needed = self._free_bytes(), RESERVE_BYTES + 2 * batch_bytes
        until_s = time.monotonic() + COMPACTION_WAIT_S_MAX
        while free < needed and database.is_compacting() and time.monotonic() < until_s:
            time.sleep(POLL_S)
            free = self._free_bytes()
        if free < needed:
            raise StoreFullError(self._mark_full(free, needed, pause_s=REJECT_VALUES_S))
        if self._full_reason is None:
            self._update(free)
        return free

    def _update(self, free: int) -> None:
        """Decide whether there is room for values, now that ``free`` bytes are."""
        if free < VALUES_BYTES_MIN:
            self._mark_full(free, VALUES_BYTES_MIN, pause_s=RECHECK_S)
        else:
            self._full_reason = None

    def _mark_full(self, free: int, needed: int, *, pause_s: float) -> str:
        """Take no values for ``pause_s``. Returns why."""
        self._recheck_at_s = time.monotonic() + pause_s
        self._full_reason = (
            f"the disk of {self._path} has {free:,} bytes free, but writes need a reserve of {needed:,};"
            " free some space, and writes will resume"
        )
        return self._full_reason

    def _free_bytes(self) -> int:
        try:
            return free_bytes(self._path)
        except OSError as error:
            raise CommitRefusedError(
                f"the free space of {self._path} cannot be determined: {error.strerror}"
            ) from None
