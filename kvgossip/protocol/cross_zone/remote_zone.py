"""This node's state for sending writes to one other zone (see ``sender.py``).

A *zone* is a group of nodes, such as a data center. To save traffic between zones, a write is pushed to only
one node of each other zone, which spreads it there.
"""

from dataclasses import dataclass, field

from kvgossip.model.ids import Address
from kvgossip.protocol.cross_zone.receivers import ZoneReceivers
from kvgossip.protocol.cross_zone.route import ZoneRoute
from kvgossip.protocol.cross_zone.zone_queue import ZoneQueue


@dataclass(slots=True)
class RemoteZone:
    name: str
    queue: ZoneQueue
    """The writes that the zone has not acknowledged."""
    receivers: ZoneReceivers
    """Chooses the node of the zone to which writes are pushed."""
    route: ZoneRoute
    """Says whether writes go directly or through a *relay*, a third zone."""
    relay_seekers: list[Address] = field(default_factory=list)
    """The live peers that are looking for a relay, and wait to learn whether this node reaches the zone."""
    anti_entropy_due_ms: int | None = None
    """When to ask anti-entropy to deliver the writes that were made while the zone was unreachable."""

    @property
    def gateway(self) -> Address:
        """The zone's default receiver: its first live member, in an order that all nodes share."""
        return self.receivers.members[0]

    @property
    def accepts_pushes(self) -> bool:
        """True unless the zone is served through a relay, or none of its nodes responds."""
        return self.route.relay is None and not self.receivers.is_unreachable

    @property
    def is_response_awaited(self) -> bool:
        """True if this node is waiting for an acknowledgment, or for the zone to come back."""
        return bool(self.queue.unacked) or self.receivers.is_unreachable
