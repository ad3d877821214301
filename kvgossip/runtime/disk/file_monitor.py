"""Checks periodically that the data directory still has the files that a restart would need.

The store checks its write-ahead log at each commit. This covers the other files and idle nodes, and lets a
store that has repaired a loss accept writes again (``SqliteStore.check_files``).
"""

import asyncio
from collections.abc import Callable

from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.clock import aligned_delay_s
from kvgossip.store.sqlite.store import SqliteStore

CHECK_INTERVAL_S = 2.0


async def monitor_files(
    store: SqliteStore, log: Callable[[Event], None], on_change: Callable[[], None]
) -> None:
    """Log each change of ``store.file_problem``, and call ``on_change``. Runs until it is canceled."""
    reported: str | None = None
    while True:
        await asyncio.sleep(aligned_delay_s(CHECK_INTERVAL_S))
        await asyncio.to_thread(store.check_files)
        problem = store.file_problem
        if problem != reported:
            reported = problem
            log(
                Event("data-files-intact", {})
                if problem is None
                else Event("data-file-lost", {"reason": problem})
            )
            on_change()
