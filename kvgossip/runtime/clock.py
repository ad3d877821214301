"""The clocks of the real world, read together."""

import os
import time

from kvgossip.node.interface.effects import Now

_CLOCK_BOOTTIME = getattr(time, "CLOCK_BOOTTIME", None)
"""Linux has it. Elsewhere a machine that was suspended looks like one whose wall clock was set."""
_PHASE_S = os.getpid() * 0.618
"""Keeps the nodes of one machine from waking together."""
_DELAY_FRACTION_MIN = 0.1
"""A timer may ring a little early, and must not be set to the same moment again."""


def read_now() -> Now:
    monotonic_ms = time.monotonic_ns() // 1_000_000
    suspended_ms = 0
    if _CLOCK_BOOTTIME is not None:
        suspended_ms = time.clock_gettime_ns(_CLOCK_BOOTTIME) // 1_000_000 - monotonic_ms
    return Now(monotonic_ms, time.time_ns() // 1_000_000, suspended_ms)


def aligned_delay_s(period_s: float) -> float:
    """How long a chore waits that is done every ``period_s``, so that the process wakes once for all chores.

    At most a tenth more than ``period_s``.
    """
    delay_s = period_s - (time.monotonic() + _PHASE_S) % period_s
    return delay_s if delay_s >= _DELAY_FRACTION_MIN * period_s else delay_s + period_s
