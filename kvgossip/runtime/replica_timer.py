"""The single timer that wakes the replica at its next deadline, by calling ``on_due``.

It must not cause false timeouts. Suppose that the event loop stalls for a second while a peer's response
to a probe sits unread in a socket. If the timer were handled first, that peer would appear to be down. A
timer that fires late therefore calls ``on_stall``, and lets the loop read its sockets before ``on_due``.
"""

import asyncio
import time
from collections.abc import Callable

STALL_THRESHOLD_S = 0.05
"""A timer this late means that the loop stalled, and that the sockets may hold unread frames."""
_DRAIN_ITERATIONS = 8
"""Loop iterations spent on reading sockets after a stall, before the timer is handled."""
_TIMER_S_MIN = 0.001
_TIMER_FAR_MS = 200
"""A timer at least this far away is rescheduled if its deadline moves later. A nearer one just fires."""
_TIMER_EARLY_S = 0.002
"""A timer may fire this much too early, because uvloop 0.24 rounds its delay and its clock to milliseconds
(``call_later`` in its ``loop.pyx``).
"""


class ReplicaTimer:
    def __init__(self, *, on_due: Callable[[], None], on_stall: Callable[[], None]) -> None:
        self._on_due = on_due
        self._on_stall = on_stall
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.Handle | None = None
        self._due_ms = 0
        """The deadline for which the timer was set. It may have been in the past already."""
        self._latest_due_ms = 0
        """The current deadline, which may have moved past ``_due_ms``."""
        self._planned_s = 0.0
        """When the timer should fire. A stall is measured against this time."""

    def set(self, due_ms: int) -> None:
        """Schedule a wakeup for the monotonic time ``due_ms``.

        If the deadline has moved later, an existing timer that fires soon is kept, and then only sets itself
        again. A distant timer is rescheduled, which is cheaper than waking an idle node needlessly.
        """
        self._latest_due_ms = due_ms
        now_s = time.monotonic()
        if self._handle is not None:
            fires_soon = self._due_ms < now_s * 1_000 + _TIMER_FAR_MS
            if due_ms == self._due_ms or (due_ms > self._due_ms and fires_soon):
                return
            self._handle.cancel()
        delay_s = max(due_ms / 1_000 - now_s, _TIMER_S_MIN)
        if delay_s * 1_000 >= _TIMER_FAR_MS:
            delay_s += _TIMER_EARLY_S  # if it fired early, an idle node would have to wake again
        self._handle = self._loop.call_later(delay_s, self._fire)
        self._planned_s = now_s + delay_s
        self._due_ms = due_ms

    def cancel(self) -> None:
        if self._handle is not None:
            self._handle.cancel()

    def _fire(self) -> None:
        now_s = time.monotonic()
        if now_s - self._planned_s >= STALL_THRESHOLD_S:
            self._on_stall()
            self._wake_after(_DRAIN_ITERATIONS)
        elif now_s * 1_000 < self._latest_due_ms:
            # With nothing due, ``on_due`` would still run the timers and hooks of all components.
            self._handle = None
            self.set(self._latest_due_ms)
        else:
            self._wake()

    def _wake_after(self, iterations: int) -> None:
        if iterations:
            self._handle = self._loop.call_soon(self._wake_after, iterations - 1)
        else:
            self._wake()

    def _wake(self) -> None:
        self._handle = None
        self._on_due()
