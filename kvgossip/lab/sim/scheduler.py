"""A deterministic discrete-event scheduler.

Events with the same time run in the order in which they were scheduled, so a run never depends on a real
clock, threads or hash order. Events cannot be canceled. An action that may become obsolete must check for
that when it runs.
"""

import heapq
from collections.abc import Callable

Action = Callable[[], object]

MS = 1_000
"""Simulated time is counted in microseconds."""
SECOND = 1_000_000


class Scheduler:
    """A heap of (time, sequence number, action)."""

    def __init__(self) -> None:
        self.now_us = 0
        self.event_count = 0
        self._heap: list[tuple[int, int, Action]] = []
        self._sequence = 0

    def at(self, time_us: int, action: Action) -> None:
        """Schedule ``action`` for ``time_us``. If that has passed, it runs after the events already due."""
        self._sequence += 1
        heapq.heappush(self._heap, (max(time_us, self.now_us), self._sequence, action))

    def after(self, delay_us: int, action: Action) -> None:
        self.at(self.now_us + delay_us, action)

    def run_until(self, end_us: int) -> None:
        """Run all events up to ``end_us``, and advance the time to at least ``end_us``."""
        heap = self._heap
        while heap and heap[0][0] <= end_us:
            self.now_us, _, action = heapq.heappop(heap)
            self.event_count += 1
            action()
        self.now_us = max(self.now_us, end_us)

    def run_next(self, end_us: int) -> bool:
        """Run one event. If none is due by ``end_us``, advance the time to then, and return False."""
        if not self._heap or self._heap[0][0] > end_us:
            self.now_us = max(self.now_us, end_us)
            return False
        self.now_us, _, action = heapq.heappop(self._heap)
        self.event_count += 1
        action()
        return True
