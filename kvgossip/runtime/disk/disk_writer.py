"""The thread that writes to the store, so that commits never block the event loop.

The replica has at most one batch in flight, so a single thread with a queue is enough.

A write cannot be canceled. It is reported as *stalled* if the disk has completed nothing for it for too long,
but not while it waits for a fold that advances. Setting a timer for each write would slow down every commit,
so one timer serves them all: when it fires, it looks at the write that is running then.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from queue import SimpleQueue
from threading import Thread
from time import monotonic

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError
from kvgossip.runtime.telemetry.metrics import Histogram
from kvgossip.store.interface import CommitBatch, Store
from kvgossip.store.sqlite.store import SqliteStore

PAUSE_S = 1.0
"""A timer this late suggests that the whole process was paused. The disk then gets this long to catch up."""


class StoreWriter:
    """Runs ``store.write`` for each batch, then calls ``on_done`` on the event loop."""

    def __init__(
        self,
        store: Store,
        on_done: Callable[[CommitBatch, StoreError | None], None],
        durations_s: Histogram,
        *,
        timeout_s: float,
        on_stalled: Callable[[], None],
    ) -> None:
        """``durations_s`` records the duration of every write, including failed ones.

        ``on_stalled`` is called on the loop, before ``on_done``, after ``timeout_s`` without progress.
        With a ``timeout_s`` of 0, no write counts as stalled.
        """
        self.last_duration_s = 0.0
        self._store = store
        self._durations_s = durations_s
        self._on_done = on_done
        self._timeout_s = timeout_s
        self._on_stalled = on_stalled
        self._timer: asyncio.TimerHandle | None = None
        self._submitted_s: float | None = None
        """When the batch in flight was submitted. The thread resets it as soon as the write has ended."""
        self._loop = asyncio.get_running_loop()
        self._mailbox: SimpleQueue[CommitBatch | None] = SimpleQueue()
        """The batches to write. None tells the thread to exit."""
        self._thread = Thread(target=self._run, name="store-writer", daemon=True)
        self._thread.start()

    def submit(self, batch: CommitBatch) -> None:
        self._submitted_s = monotonic()
        self._mailbox.put(batch)
        if self._timer is None and self._timeout_s:
            self._check_after(self._timeout_s)

    async def stop(self, timeout_s: float) -> bool:
        """Finish the last batch and close the store. Return False if that exceeds ``timeout_s``.

        The store is closed only after the last ``on_done`` callback has run, because the callback reads from
        it.
        """
        deadline_s = monotonic() + timeout_s
        if self._timer is not None:
            self._timer.cancel()
        self._mailbox.put(None)
        if not await _join(self._thread, deadline_s):
            return False
        close_thread = Thread(target=self._store.close, name="store-closing", daemon=True)
        close_thread.start()
        return await _join(close_thread, deadline_s)

    def _check_after(self, delay_s: float) -> None:
        self._timer = self._loop.call_later(delay_s, self._check_for_stall, monotonic() + delay_s)

    def _check_for_stall(self, due_s: float) -> None:
        self._timer = None
        now_s, submitted_s = monotonic(), self._submitted_s
        if submitted_s is None:
            return
        progressed_s = self._store.progressed_s if isinstance(self._store, SqliteStore) else -inf
        remaining_s = max(submitted_s, progressed_s) + self._timeout_s - now_s
        if remaining_s > 0:
            self._check_after(remaining_s)
        elif now_s - due_s > PAUSE_S:
            # Only once, or a node whose loop is always late would never report a stall.
            self._timer = self._loop.call_later(PAUSE_S, self._check_for_stall, inf)
        else:
            self._on_stalled()

    def _run(self) -> None:
        while (batch := self._mailbox.get()) is not None:
            started_s = monotonic()
            error = self._write(batch)
            self._submitted_s = None
            self.last_duration_s = monotonic() - started_s
            self._durations_s.observe(self.last_duration_s)
            with suppress(RuntimeError):  # the loop is closed, so no caller is waiting
                self._loop.call_soon_threadsafe(self._on_done, batch, error)
            del batch, error  # or the values would stay in memory until the next commit

    def _write(self, batch: CommitBatch) -> StoreError | None:
        if batch.needs_prepare:
            try:
                self._store.prepare(batch)
            except Exception as error:
                return CommitRefusedError(f"the Merkle tree could not be updated: {error}")
        try:
            self._store.write(batch)
        except StoreError as error:
            return error
        except Exception as error:  # a bug in the store: the state on disk is unknown
            return OutcomeUnknownError(f"the store failed unexpectedly: {error!r}")
        return None


async def _join(thread: Thread, deadline_s: float) -> bool:
    """Wait for ``thread`` to exit. Return False if it is still running at ``deadline_s``."""
    await asyncio.to_thread(thread.join, max(deadline_s - monotonic(), 0.0))
    return not thread.is_alive()
