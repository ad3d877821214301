"""Logs slow commits, and decides whether the disk counts as slow.

Any disk is slow now and then, so a single slow commit stops counting as soon as a fast one follows it.
"""

from collections.abc import Callable
from math import inf
from time import monotonic

from kvgossip.replica.interface.effects import Event

SLOW_S = 0.5
REPORTED_S = 60.0
"""How long a slow commit counts, and the shortest interval between two log lines."""


class SlowCommits:
    def __init__(self, log: Callable[[Event], None]) -> None:
        self.latest_ms = 0
        """The duration of the latest slow commit."""
        self._log = log
        self._latest_s = self._previous_s = self._counted_s = self._logged_s = -inf
        """When the last two slow commits ended, which of them counts, and when one was last logged."""
        self._unlogged_count = 0

    @property
    def is_disk_slow(self) -> bool:
        return monotonic() - self._counted_s < REPORTED_S

    def record(self, duration_s: float) -> bool:
        """Record a successful commit. Return True if the disk has become slow with it."""
        if duration_s < SLOW_S:
            self._counted_s = self._previous_s
            return False
        now_s, was_slow = monotonic(), self.is_disk_slow
        self._previous_s, self._latest_s, self._counted_s = self._latest_s, now_s, now_s
        self.latest_ms = round(1_000 * duration_s)
        self._unlogged_count += 1
        if now_s - self._logged_s >= REPORTED_S:
            self._log(Event("disk-slow", {"duration_ms": self.latest_ms, "count": self._unlogged_count}))
            self._logged_s, self._unlogged_count = now_s, 0
        return not was_slow
