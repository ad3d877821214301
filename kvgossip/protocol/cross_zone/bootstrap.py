"""Where a node that is bootstrapping in a cluster with zones gets its copy of the data.

It prefers a complete copy in its own zone. Without one, all new nodes try the gateways of the other zones in
the same order. They therefore meet at one gateway, which serves them one at a time (``reservations.py``), and
those that waited find a complete copy in their own zone.
"""

from collections.abc import Callable

from kvgossip.model.ids import Address
from kvgossip.protocol.cross_zone.zone_map import ZoneMap


def choose_source(zone_map: ZoneMap, is_untried: Callable[[Address], bool]) -> Address | None:
    """The best source that has not been tried yet; None if any peer is as good as another."""
    gateways = [members[0] for members in zone_map.far.values()]
    sources = (peer.address for peer in (*zone_map.near, *gateways) if peer.is_bootstrapped)
    return next(filter(is_untried, sources), None)
