"""Bursts: the short periods of a run in which most writes happen and faults begin.

If writes and faults were spread evenly over five simulated minutes, faults would rarely coincide, and each
write would reach every node before the next. A run therefore has a few bursts of several seconds, with time
to recover between them. Some faults last much longer than their burst.
"""

from dataclasses import dataclass
from random import Random

from kvgossip.lab.sim.scheduler import MS, SECOND

WORKLOAD_US = 220 * SECOND
"""The length of the workload phase. All faults are healed at its end."""
RUN_US_MIN = 300 * SECOND
"""The minimum length of a run."""


@dataclass(frozen=True, slots=True)
class Burst:
    start_us: int
    end_us: int


def draw_bursts(rng: Random) -> tuple[Burst, ...]:
    """Draw two to four bursts in order. The first begins early, and the last ends at ``WORKLOAD_US``."""
    count = rng.randrange(2, 5)
    spacing_us = WORKLOAD_US // count
    bursts = []
    for i in range(count):
        length_us = rng.randrange(6 * SECOND, 14 * SECOND)
        # Each burst lies at a random offset within its own slice of the workload phase.
        offset_us_max = 10 * SECOND if i == 0 else spacing_us - length_us
        start_us = i * spacing_us + rng.randrange(600 * MS, offset_us_max)
        if i == count - 1:
            start_us = WORKLOAD_US - length_us
        bursts.append(Burst(start_us, start_us + length_us))
    return tuple(bursts)
