"""Reads the system clocks for the replica, and aligns the timers of periodic tasks."""

import asyncio
import os
import sys
import time
from collections.abc import Callable
from math import inf

from kvgossip.replica.interface.effects import Now

STEP_MS_MIN = 2_000
"""A smaller step of the wall clock is taken for a routine adjustment, and not for a possible suspend."""
_NOISE_MS = 50
_MEASUREMENTS_MAX = 3
# A Python that was built with old C headers, as some of conda-forge's are, lacks the name of this clock.
_CLOCK_BOOTTIME = getattr(time, "CLOCK_BOOTTIME", 7 if sys.platform == "linux" else None)
"""Linux only. On other systems, a suspend shows only as a step of the wall clock."""
_PHASE_S = os.getpid() * 0.618
"""A per-process offset, so that nodes on the same host do not wake at the same time.

The factor (the golden ratio's fractional part) spreads consecutive process IDs evenly over a period.
"""
_DELAY_FRACTION_MIN = 0.1
"""A tick that is nearer than this fraction of the period is skipped.

A timer may fire slightly early, and must not be rescheduled for the same tick.
"""


class SystemClock:
    """Reads the clocks, and adds up the forward steps of the wall clock. Any thread may use it.

    ``CLOCK_BOOTTIME`` keeps running during a suspend and the monotonic clock does not, so their difference is
    the suspended time. Neither runs while a hypervisor pauses the machine. That shows only when the wall
    clock is set afterward, as a change of its *offset* from ``CLOCK_BOOTTIME``.
    """

    def __init__(self) -> None:
        self._steps: tuple[float, int] = (inf, 0)
        """The last offset and the total of the steps. They are replaced together, which needs no lock."""

    def read(self) -> Now:
        monotonic_ms = steady_ms = time.monotonic_ns() // 1_000_000
        if _CLOCK_BOOTTIME is not None:
            steady_ms = time.clock_gettime_ns(_CLOCK_BOOTTIME) // 1_000_000
        wall_ms = time.time_ns() // 1_000_000
        offset_ms, stepped_ms = self._steps
        if not -_NOISE_MS <= wall_ms - steady_ms - offset_ms <= _NOISE_MS:
            stepped_ms = self._measure_step()
        return Now(monotonic_ms, wall_ms, steady_ms - monotonic_ms, stepped_ms)

    def _measure_step(self) -> int:
        """Update the offset, and return the total. A delay between two readings must not pass for a step."""
        previous_ms, stepped_ms = self._steps
        for _ in range(_MEASUREMENTS_MAX):
            steady_ms = _read_steady_ms()
            offset_ms = time.time_ns() // 1_000_000 - steady_ms
            if _read_steady_ms() - steady_ms <= _NOISE_MS:
                if offset_ms - previous_ms >= STEP_MS_MIN:
                    stepped_ms += int(offset_ms - previous_ms)
                self._steps = offset_ms, stepped_ms
                break
        return stepped_ms


def _read_steady_ms() -> int:
    steady_ns = time.monotonic_ns() if _CLOCK_BOOTTIME is None else time.clock_gettime_ns(_CLOCK_BOOTTIME)
    return steady_ns // 1_000_000


read_now = SystemClock().read


def aligned_delay_s(period_s: float) -> float:
    """Return the delay until the next tick of ``period_s``, so that periodic tasks share a wakeup.

    The result is at most 10% longer than ``period_s``.
    """
    delay_s = period_s - (time.monotonic() + _PHASE_S) % period_s
    return delay_s if delay_s >= _DELAY_FRACTION_MIN * period_s else delay_s + period_s


async def wait_until(condition: Callable[[], bool], timeout_s: float, *, poll_s: float = 0.01) -> None:
    """Poll until ``condition`` holds or ``timeout_s`` has passed. A timeout raises no error."""
    deadline_s = time.monotonic() + timeout_s
    while not condition() and time.monotonic() < deadline_s:
        await asyncio.sleep(poll_s)
