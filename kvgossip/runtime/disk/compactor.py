"""Runs compactions, automatically or on request, to reclaim the space of obsolete values.

The store decides when compaction is worthwhile. Compactions run on a thread, one at a time.
A request made during a compaction schedules another, because the running one may
predate the latest deletes. Compactions are numbered so that a caller can wait for the one it requested.

After a failure, automatic compaction backs off exponentially, starting at one minute. A corrupt file makes
every attempt fail.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.clock import aligned_delay_s
from kvgossip.store.memory import MemoryStore
from kvgossip.store.sqlite.store import SqliteStore

POLL_INTERVAL_S = 2.0
RETRY_S = 60.0
RETRY_S_MAX = 24 * 3_600.0
FAILURES_TOLERATED = 2
"""More consecutive failures than this are a health problem."""


@dataclass(frozen=True, slots=True)
class CompactionReport:
    number: int
    duration_s: float
    freed_bytes: int = 0
    disk_bytes: int = 0
    """The size of the data on disk after the compaction."""
    error: str | None = None


class Compactor:
    """Compacts one store. For an in-memory store, compaction is a no-op."""

    def __init__(
        self, store: MemoryStore | SqliteStore, log: Callable[[Event], None], tuning: Tuning
    ) -> None:
        self._store = None if isinstance(store, MemoryStore) else store
        self._log = log
        self._quiet_s = tuning.compaction_quiet_ms / 1_000
        self._requested = asyncio.Event()
        self._started_count = 0
        self._completed_count = 0
        self._last_completed_number = 0
        self._freed_bytes = 0
        self._retry_s = RETRY_S
        self._retry_at_s = 0.0
        """The earliest time for the next automatic compaction."""
        self.is_running = False
        self.last: CompactionReport | None = None

    @property
    def garbage_bytes(self) -> int:
        """An estimate of the bytes that a compaction would free."""
        return 0 if self._store is None else self._store.garbage_bytes

    @property
    def is_failing(self) -> bool:
        return self._started_count - self.is_running - self._last_completed_number > FAILURES_TOLERATED

    def counters(self) -> dict[str, int]:
        return {"compactions": self._completed_count, "compaction_freed_bytes": self._freed_bytes}

    def request(self) -> int:
        """Schedule a compaction after the running one, if any, and return its sequence number."""
        self._requested.set()
        return self._started_count + 1

    async def run(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(aligned_delay_s(POLL_INTERVAL_S)):
                    await self._requested.wait()
            started_s = time.monotonic()
            try:
                if self._requested.is_set() or await self._is_due(started_s):
                    await self._compact(started_s)
            except Exception as error:  # the task must survive any error
                self._handle_failed(started_s, str(error) or repr(error))

    async def _is_due(self, now_s: float) -> bool:
        # The store measures the free space, which blocks on a hung network file system.
        return (
            self._store is not None
            and now_s >= self._retry_at_s
            and await asyncio.to_thread(self._store.needs_compaction, quiet_s=self._quiet_s)
        )

    async def _compact(self, started_s: float) -> None:
        self._requested.clear()
        self._started_count += 1
        self.is_running = True
        freed_bytes = disk_bytes = 0
        try:
            if self._store is not None:
                freed_bytes, disk_bytes = await asyncio.to_thread(self._store.compact)
        finally:
            self.is_running = False
        duration_s = time.monotonic() - started_s
        self.last = CompactionReport(self._started_count, duration_s, freed_bytes, disk_bytes)
        self._completed_count += 1
        self._last_completed_number = self._started_count
        self._freed_bytes += freed_bytes
        self._retry_s = RETRY_S
        duration_ms = round(duration_s * 1_000)
        self._log(
            Event(
                "compacted",
                {"freed_bytes": freed_bytes, "disk_bytes": disk_bytes, "duration_ms": duration_ms},
            )
        )

    def _handle_failed(self, started_s: float, reason: str) -> None:
        now_s = time.monotonic()
        self.last = CompactionReport(self._started_count, now_s - started_s, error=reason)
        self._retry_at_s = now_s + self._retry_s
        self._retry_s = min(2 * self._retry_s, RETRY_S_MAX)
        self._log(Event("compaction-failed", {"reason": reason}))
