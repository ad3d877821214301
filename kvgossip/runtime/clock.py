"""Reads the system clocks for the replica, and aligns the timers of periodic tasks."""

import asyncio
import os
import sys
import time
from collections.abc import Callable

from kvgossip.node.interface.effects import Now

# A Python that was built with old C headers, as some of conda-forge's are, lacks the name of this clock.
_CLOCK_BOOTTIME = getattr(time, "CLOCK_BOOTTIME", 7 if sys.platform == "linux" else None)
"""Linux only. On other systems, a suspend is indistinguishable from a wall-clock jump."""
_PHASE_S = os.getpid() * 0.618
"""A per-process offset, so that nodes on the same host do not wake at the same time.

The factor (the golden ratio's fractional part) spreads consecutive process IDs evenly over a period.
"""
_DELAY_FRACTION_MIN = 0.1
"""A tick that is nearer than this fraction of the period is skipped.

A timer may fire slightly early, and must not be rescheduled for the same tick.
"""


def read_now() -> Now:
    """Return the monotonic time, the wall-clock time, and how long the host has been suspended in total.

    ``CLOCK_BOOTTIME`` keeps running during a suspend and the monotonic clock does not, so their difference is
    the suspended time.
    """
    monotonic_ms = time.monotonic_ns() // 1_000_000
    suspended_ms = 0
    if _CLOCK_BOOTTIME is not None:
        suspended_ms = time.clock_gettime_ns(_CLOCK_BOOTTIME) // 1_000_000 - monotonic_ms
    return Now(monotonic_ms, time.time_ns() // 1_000_000, suspended_ms)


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
