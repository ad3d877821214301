"""What all simulated hosts have in common: addresses, the start of their clocks, and latencies."""

from random import Random

from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.ids import Address

EPOCH_MS = 1_700_000_000_000
"""The true wall-clock time at the start of a simulation."""
LAN_DELAY_US = (100, 2 * MS)
"""The range of one-way delays within a zone."""
SYNC_US = (100, 3 * MS)
"""The range of sync latencies on a healthy disk."""


def address_of(number: int) -> Address:
    return Address(f"node{number}:7701")


def draw_commit_delays_us(rng: Random, sync_us: tuple[int, int] = SYNC_US) -> tuple[int, int, int]:
    """Return how long it takes until a commit is cached, is durable, and is reported to the replica."""
    cached_us = rng.randrange(20, 200)
    durable_us = cached_us + rng.randrange(*sync_us)
    return cached_us, durable_us, durable_us + rng.randrange(20, 500)
