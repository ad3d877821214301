"""The clocks of the real world, read together."""

import os
import time

from kvgossip.node.interface.effects import Now

_SINCE_BOOT = getattr(time, "CLOCK_BOOTTIME", None)
"""Linux has it. Elsewhere a machine that was suspended looks like one whose wall clock was set."""
_PHASE_S = os.getpid() * 0.618
"""Keeps the nodes of one machine from waking together."""
_PAUSE_SHARE_MIN = 0.1
"""A timer may ring a little early, and must not be set to the same moment again."""


def read_now() -> Now:
    monotonic_ms = time.monotonic_ns() // 1_000_000
    asleep_ms = 0
    if _SINCE_BOOT is not None:
        asleep_ms = time.clock_gettime_ns(_SINCE_BOOT) // 1_000_000 - monotonic_ms
    return Now(monotonic_ms, time.time_ns() // 1_000_000, asleep_ms)


def shared_pause_s(period_s: float) -> float:
    """How long a chore waits that is done every ``period_s``, so that the process wakes once for all chores.

    At most a tenth more than ``period_s``.
    """
    pause_s = period_s - (time.monotonic() + _PHASE_S) % period_s
    return pause_s if pause_s >= _PAUSE_SHARE_MIN * period_s else pause_s + period_s
