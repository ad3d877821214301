"""The clock of a benchmark: the host's, or the simulator's.

A run is ordinary asyncio code that sleeps, polls and times out. On a ``SimulatedLoop``, the time that it
would spend waiting runs the simulator's events instead, so the same code measures real and simulated nodes.
"""

import asyncio
import selectors
import time
from collections.abc import Callable
from math import ceil

lazy from kvgossip.lab.sim.scheduler import Scheduler

_US_PER_S = 1_000_000


def now_s() -> float:
    """Return the monotonic time of the running loop. uvloop's own clock has only whole milliseconds."""
    loop = asyncio.get_running_loop()
    return loop.time() if isinstance(loop, SimulatedLoop) else time.monotonic()


class SimulatedLoop(asyncio.SelectorEventLoop):
    """An event loop in the time of ``scheduler``. It performs no I/O, so it is deterministic."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self._is_woken = False
        super().__init__(_Waiter(self._simulate))

    def time(self) -> float:
        return self.scheduler.now_us / _US_PER_S

    def wake(self) -> None:
        """Return to the tasks after the current event, which has resolved a future that one awaits."""
        self._is_woken = True

    def _simulate(self, timeout_s: float | None) -> None:
        scheduler, self._is_woken = self.scheduler, False
        end_us = scheduler.now_us + ceil((1.0 if timeout_s is None else timeout_s) * _US_PER_S)
        while not self._is_woken and scheduler.run_next(end_us):
            pass


class _Waiter(selectors.SelectSelector):
    """A selector that calls ``wait`` where a real one would block."""

    def __init__(self, wait: Callable[[float | None], None]) -> None:
        super().__init__()
        self._wait = wait

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._wait(timeout)
        return []
