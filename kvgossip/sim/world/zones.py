"""Zones: where the nodes of a run are, and what connects the zones.

A zone models a data center. About a third of the simulated runs have two or three zones. Every zone starts
with at least one node, and many have only one. A node that is added later goes to any of three zones, so it
may also be the first node of a new one. A node keeps its zone when it is restarted, wiped or restored.

About a tenth of the runs have a hub zone and two to six branch zones instead. For most of such a run, the
branches can reach the hub but not each other.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random

from kvgossip.model.ids import Address
from kvgossip.sim.world.network import Link, WanLink
from kvgossip.sim.world.scheduler import MS

ZONES = ("a", "b", "c")
ZONED_SHARE = 1 / 3
HUB = "hub"
BRANCHES = (*ZONES, "d", "e", "f")
HUB_SHARE = 0.1
DELAYS_US = (1 * MS, 20 * MS, 75 * MS)
"""The one-way delays between zones to draw from."""
BYTES_PER_S = (125_000, 1_250_000)
"""1 and 10 Mbit/s."""


@dataclass(frozen=True, slots=True)
class ZoneLayout:
    """The zone of each initial node, and the WAN link between any two zones."""

    zones: tuple[str, ...]
    wan_link: WanLink

    def zone_of(self, number: int, rng: Random) -> str:
        """The zone of the node with this number; it is drawn for a node that is added later."""
        return self.zones[number] if number < len(self.zones) else rng.choice(ZONES)


def draw_layout(rng: Random, node_count: int, zone_count: int | None = None) -> ZoneLayout | None:
    """Draw the zones of a run, or None for a run without. ``zone_count`` overrides the drawn number."""
    is_zoned, drawn_count = rng.random() < ZONED_SHARE, rng.choice((2, 2, 3))
    if zone_count is None:
        zone_count = drawn_count if is_zoned else 0
    if not zone_count:
        return None
    names = ZONES[: min(zone_count, node_count)]
    zones = [*names, *rng.choices(names, k=node_count - len(names))]
    rng.shuffle(zones)
    return ZoneLayout(tuple(zones), WanLink(rng.choice(DELAYS_US), rng.choice(BYTES_PER_S)))


def draw_hub_layout(rng: Random) -> ZoneLayout | None:
    """Draw a hub and its branches, or None. The hub has the first node, which is a seed of all others."""
    if rng.random() >= HUB_SHARE:
        return None
    names = (HUB, *BRANCHES[: rng.choice((2, 2, 3, 3, len(BRANCHES)))])
    zones = (*names, *rng.choices(names, k=rng.randrange(4)))
    return ZoneLayout(zones, WanLink(rng.choice(DELAYS_US), rng.choice(BYTES_PER_S)))


def links_between_branches(zones: Mapping[Address, str]) -> list[Link]:
    """The links that a hub-and-spoke network lacks, given the zone of each node."""
    nodes = [address for address, zone in zones.items() if zone != HUB]
    return [(source, target) for source in nodes for target in nodes if zones[source] != zones[target]]
