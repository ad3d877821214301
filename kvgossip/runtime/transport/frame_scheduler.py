"""Frames that take milliseconds to handle take turns with each other and with clients.

Merging many entries, or reading them for a peer, is a single step of the replica. A client request needs
several turns of the event loop: one to be read, one to be answered, and more on a new connection. If each
link handled one such frame per turn, a request would wait for several frames of every busy link. So the links
of a node handle one long frame at a time, and the loop makes a few turns after each. Without clients those
turns take microseconds.

Clients cannot starve replication. A pause ends once it has lasted as long as the frame did. If it took much
CPU time all the same, frames get about that much time without a pause. And no frame waits for its turn for
longer than ``WAIT_S_MAX``. A link that carries only short frames, such as probes, never waits here.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from time import monotonic, thread_time

EXPENSIVE_FRAME_S = 0.001
"""A frame that takes this long is followed by a pause, and the next on its link is expected to be long."""
EXPENSIVE_FRAME_BYTES = 8 << 10
"""A frame of this size is expected to be long."""
PAUSE_ITERATIONS = 4
PAUSE_CPU_BUDGET_S = 0.004
"""The CPU time that a pause may take for a commit and a few requests. Frames are compensated for the rest."""
UNPAUSED_S_MAX = 0.02
WAIT_S_MAX = 0.1


class FrameScheduler:
    """Shared by all links of a node."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._unpaused_until_s = 0.0

    async def run(self, handle: Callable[[], float]) -> float:
        """Call ``handle`` when it is its turn, in order of arrival. Both return the seconds that it took.

        Does not suspend before the call if no other frame is ahead, nor after it if it was short.
        """
        if monotonic() < self._unpaused_until_s:
            return handle()
        has_lock = False
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S_MAX):
                    has_lock = await self._lock.acquire()
            elapsed_s = handle()
            if elapsed_s >= EXPENSIVE_FRAME_S:
                await self._pause(elapsed_s)
            return elapsed_s
        finally:
            if has_lock:
                self._lock.release()

    async def _pause(self, elapsed_s: float) -> None:
        deadline_s, cpu_before_s = monotonic() + elapsed_s, thread_time()
        for _ in range(PAUSE_ITERATIONS):
            await asyncio.sleep(0)
            if monotonic() >= deadline_s:
                break
        excess_s = thread_time() - cpu_before_s - PAUSE_CPU_BUDGET_S
        self._unpaused_until_s = monotonic() + min(excess_s, UNPAUSED_S_MAX)
