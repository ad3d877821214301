"""The monotonic clock and wall clock of a simulated node, with drift, offset and coarse ticks.

The monotonic clock starts from an arbitrary value after each restart, and runs slightly fast or slow. The
wall clock has an offset that may jump, and is rounded down to a tick. Coarse ticks make equal timestamps
common, which tests that all nodes break ties the same way. A change of rate makes neither clock jump.
"""

from dataclasses import dataclass

from kvgossip.node.interface.effects import Now
from kvgossip.sim.world.scheduler import MS

EPOCH_MS = 1_700_000_000_000
"""The true wall-clock time at the start of a simulation."""
_MILLION = 1_000_000


@dataclass(slots=True)
class SimClock:
    """A node's clocks, which gain ``skew_ppm`` microseconds per simulated second."""

    skew_ppm: int = 0
    wall_offset_ms: int = 0
    wall_tick_ms: int = 1
    _since_us: int = 0
    """The simulated time of the last rate change or restart."""
    _base_us: int = 0
    """The monotonic clock's reading at ``_since_us``."""
    _wall_us: int = 0
    """Wall-clock time from the start of the simulation to ``_since_us``, excluding the offset."""

    def restart(self, now_us: int, base_ms: int) -> None:
        """Reset the monotonic clock to ``base_ms``, as after a reboot. The wall clock is unchanged."""
        self._rebase(now_us)
        self._base_us = base_ms * MS

    def set_rate(self, now_us: int, skew_ppm: int) -> None:
        """Run faster or slower from now on."""
        self._rebase(now_us)
        self.skew_ppm = skew_ppm

    def read(self, now_us: int) -> Now:
        elapsed_us = self._elapsed_us(now_us)
        wall_ms = EPOCH_MS + self.wall_offset_ms + (self._wall_us + elapsed_us) // MS
        return Now((self._base_us + elapsed_us) // MS, wall_ms - wall_ms % self.wall_tick_ms)

    def offset_ms(self, now_us: int) -> int:
        """How far the wall clock is ahead of simulated time."""
        return self.wall_offset_ms + (self._wall_us + self._elapsed_us(now_us) - now_us) // MS

    def simulated_time_us(self, monotonic_ms: int) -> int:
        """The first simulated moment at which the monotonic clock shows ``monotonic_ms``."""
        elapsed = (monotonic_ms * MS - self._base_us) * _MILLION
        # The double negation rounds the division up, so that a timer never fires early.
        return self._since_us - (-elapsed // (_MILLION + self.skew_ppm))

    def _elapsed_us(self, now_us: int) -> int:
        """Microseconds that this clock has counted since the last change of rate, or the start."""
        return (now_us - self._since_us) * (_MILLION + self.skew_ppm) // _MILLION

    def _rebase(self, now_us: int) -> None:
        elapsed_us = self._elapsed_us(now_us)
        self._base_us += elapsed_us
        self._wall_us += elapsed_us
        self._since_us = now_us
