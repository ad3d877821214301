"""Replacements inside a forked node (``ForkedNode.constants``) that are active while a file exists."""

import time
from dataclasses import dataclass
from pathlib import Path

_read_clock_ns = time.clock_gettime_ns
_CLOCK_BOOTTIME = 7


@dataclass(frozen=True)
class SleptClock:
    """``time.clock_gettime_ns`` of a host that has slept, which the monotonic clock does not show."""

    switch: Path
    slept_s: int

    def __call__(self, clock: int) -> int:
        has_slept = clock == _CLOCK_BOOTTIME and self.switch.exists()
        return _read_clock_ns(clock) + has_slept * self.slept_s * 10**9


@dataclass(frozen=True)
class StretchedDelay:
    """A delay that is added to a time."""

    switch: Path
    normal_ms: int
    stretched_ms: int

    def __radd__(self, now_ms: int) -> int:
        return now_ms + (self.stretched_ms if self.switch.exists() else self.normal_ms)
