"""Storms: the short periods of a run in which clients write a lot and faults begin.

Spread evenly over five simulated minutes, faults would rarely coincide, and a write would have reached every
node before the next one. So a run has a few storms of some seconds. In the calm between them the cluster has
time to repair what a storm left behind. Some faults last much longer than their storm.
"""

from dataclasses import dataclass
from random import Random

from kvgossip.sim.world.scheduler import MS, SECOND

WORK_US = 220 * SECOND
"""Length of storms and calm together. Then everything is healed, also faults of the last storm."""
RUN_US = 300 * SECOND
"""The least length of a run."""


@dataclass(frozen=True, slots=True)
class Burst:
    start_us: int
    end_us: int


def draw_bursts(rng: Random) -> tuple[Burst, ...]:
    """Draw two to four storms, in order. The first one begins early, the last one lasts until the heal."""
    count = rng.randrange(2, 5)
    spacing_us = WORK_US // count
    bursts = []
    for i in range(count):
        length_us = rng.randrange(6 * SECOND, 14 * SECOND)
        last_us = spacing_us - length_us if i else 10 * SECOND
        start_us = i * spacing_us + rng.randrange(600 * MS, last_us)
        if i == count - 1:
            start_us = WORK_US - length_us
        bursts.append(Burst(start_us, start_us + length_us))
    return tuple(bursts)
