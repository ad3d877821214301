"""Detects that the node has not run for a while: a stopped process, a paused host or a blocked event loop.

A pause is a gap between two observations of the steady clock. The watchdog's heartbeat makes one about every
second, even on an idle node. A timer alone would not do, because the loop may run other callbacks first, and
because timers do not count a suspend. Whatever must not act before a pause is noticed therefore observes the
clock itself: the staging of writes, a peer's frame, a new client connection, a watch and the health verdict.

A large forward step of the wall clock counts as a suspend, because a paused virtual machine shows no other
sign. The peers then tell which of the two it was (``replica/bootstrap/catch_up.py``).
"""

from collections.abc import Callable
from typing import NamedTuple

from kvgossip.replica.interface.effects import Now
from kvgossip.runtime.clock import read_now

PAUSE_MS = 2_000
"""Every pause of this length is detected. An idle node may also count one that is a second shorter."""


class Pause(NamedTuple):
    ended: Now
    duration_ms: int
    """Includes the time since the previous observation."""
    was_suspended: bool
    """True if the host may have slept, so that its kernel received nothing either."""
    clock_step_ms: int
    """The part of the duration that only the wall clock shows, which may just have been set."""

    @property
    def is_clock_step(self) -> bool:
        """True if there would be no pause without the step."""
        return self.duration_ms - self.clock_step_ms < PAUSE_MS


class PauseDetector:
    def __init__(self) -> None:
        self.count = 0
        self.on_step_classified: Callable[[], None] = lambda: None
        """Called when a peer's frame has changed ``Replica.clock_step``, before the node responds."""
        self._listeners: list[Callable[[Pause], None]] = []
        self._observed: Now | None = None
        """None while the detector is not running."""

    def on_pause(self, listener: Callable[[Pause], None]) -> None:
        self._listeners.append(listener)

    def start(self) -> None:
        """Start detecting. From now on, the clock must be observed well within every ``PAUSE_MS``."""
        self._observed = read_now()

    def stop(self) -> None:
        self._observed = None

    def observe(self) -> Now:
        """Return the current time, after reporting a pause that has ended since the previous call."""
        now, previous = read_now(), self._observed
        if previous is not None:
            self._observed = now
            slept_ms = now.asleep_ms - previous.asleep_ms
            gap_ms = now.monotonic_ms - previous.monotonic_ms + slept_ms
            if gap_ms >= PAUSE_MS:
                self.count += 1
                step_ms = now.stepped_ms - previous.stepped_ms
                pause = Pause(now, gap_ms, was_suspended=slept_ms >= PAUSE_MS // 2, clock_step_ms=step_ms)
                for listener in self._listeners:
                    listener(pause)
        return now
