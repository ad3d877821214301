"""The pace of a log: in a cluster that is slow to answer, a busy node sends fewer and larger pushes.

A frame and its answer cost both nodes as much as some ten entries. Slow answers show that the peers lack
processor time, wait for their disks, or are far away. Then a node pauses between two rounds of pushes, and
its writes arrive later by up to that pause. It never pauses with few writes, or if a client waits for copies.
"""

from collections.abc import Collection
from statistics import median_low

from kvgossip.config import Tuning

BUSY_WRITES = 8
"""A node is busy if it takes this many writes within ``rumor_interval_ms``."""
SLOW_MS = 20
"""A cluster is slow if the answers of more than half of the peers take this long."""
PAUSE_ROUND_TRIPS = 2
PAUSE_PERCENT_MAX = 80
"""Of ``rumor_interval_ms``, for which peers hold news back."""


class LogPacer:
    """Says when the next round of pushes may begin."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._window_ends_ms = 0
        self._window_count = 0
        self._busy_until_ms = 0
        self._suspended_until_ms = 0
        self._waiting_count = 0
        """Writes since the last round."""
        self.pause_ends_ms = 0

    def record_writes(self, count: int, now_ms: int) -> None:
        """Writes wait for the next round. A full batch ends the pause."""
        interval_ms = self._tuning.rumor_interval_ms
        if now_ms >= self._window_ends_ms:
            self._window_ends_ms, self._window_count = now_ms + interval_ms, 0
        self._window_count += count
        if self._window_count >= BUSY_WRITES:
            self._busy_until_ms = self._window_ends_ms + interval_ms
        self._waiting_count += count
        if self._waiting_count >= self._tuning.batch_rows_max:
            self.pause_ends_ms = 0

    def record_round(self, round_trips_ms: Collection[int], now_ms: int) -> None:
        """Pushes go out to peers whose answers have taken this long."""
        self._waiting_count = 0
        if not round_trips_ms or not self._suspended_until_ms <= now_ms < self._busy_until_ms:
            return
        round_trip_ms = median_low(round_trips_ms)
        if round_trip_ms >= SLOW_MS:
            pause_ms_max = self._tuning.rumor_interval_ms * PAUSE_PERCENT_MAX // 100
            self.pause_ends_ms = now_ms + min(PAUSE_ROUND_TRIPS * round_trip_ms, pause_ms_max)

    def suspend(self, now_ms: int) -> None:
        """Somebody waits until peers have a write: do not pause for a while."""
        self.pause_ends_ms = 0
        self._suspended_until_ms = now_ms + self._tuning.rumor_interval_ms
