"""What a node knows of its peers: their zones, each zone's gateway, and which of them it can reach.

There is no election. While two nodes have different member tables they may disagree about a gateway, which
can cost a second copy of some data but never loses any. The nodes without a zone form one zone, whose name is
empty.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from random import Random

from kvgossip.model.ids import Address


@dataclass(frozen=True, slots=True)
class ZoneMember:
    address: Address
    zone: str
    is_live: bool = True
    is_bootstrapped: bool = True
    is_healthy: bool = True
    """It announces no health problem, such as a full disk or a shutdown."""
    is_inner: bool = False

    @property
    def rank(self) -> tuple[bool, bool, Address]:
        """The live member with the lowest rank in a zone is its gateway. A complete copy counts most."""
        return not self.is_bootstrapped, not self.is_healthy, self.address


class ZoneMap:
    """The peers of one node at one moment, grouped by zone."""

    def __init__(self, zone: str = "", peers: Iterable[ZoneMember] = (), *, is_inner: bool = False) -> None:
        self.zone = zone
        self.is_inner = is_inner
        """The zone and the role of this node."""
        # If two members share an address, the live one has replaced the other.
        self._by_address = {peer.address: peer for peer in sorted(peers, key=lambda peer: peer.is_live)}
        live: dict[str, list[ZoneMember]] = {}
        for peer in sorted(self._by_address.values(), key=lambda peer: peer.rank):
            if peer.is_live and (peer.zone == zone or not peer.is_inner):
                live.setdefault(peer.zone, []).append(peer)
        self.same_zone = live.pop(zone, [])
        """The live peers in this node's zone, by rank."""
        self.other_zones = dict(sorted(live.items()))
        """The live border of each other zone that has one, by rank."""
        self.large_zones = {peer.zone for peer in self._by_address.values() if peer.is_inner}
        self.has_other_zones = any(peer.zone != zone for peer in self._by_address.values())
        """True if another zone has members. Unlike in ``other_zones``, they need not be live."""
        self.has_neighbors = any(peer.zone == zone for peer in self._by_address.values())
        """True if this node's zone has other members, live or not."""

    def find(self, address: Address) -> ZoneMember | None:
        return self._by_address.get(address)

    def find_in_other_zone(self, address: Address) -> ZoneMember | None:
        peer = self._by_address.get(address)
        return peer if peer is not None and peer.zone != self.zone else None

    def remote_addresses(self) -> set[Address]:
        return {peer.address for peers in self.other_zones.values() for peer in peers}

    def gateway_of(self, zone: str) -> ZoneMember | None:
        """The gateway of another zone, or None if no member of that zone is live."""
        members = self.other_zones.get(zone)
        return members[0] if members else None

    def own_gateway(self, local_member: ZoneMember) -> ZoneMember | None:
        """The gateway of this node's zone, or None if this node is the gateway."""
        return self.same_zone[0] if self.same_zone and self.same_zone[0].rank < local_member.rank else None


class Reachability:
    """Tracks which live peers this node has recently heard from, or failed to reach in an exchange.

    Membership cannot provide this: in a partial partition, indirect probes keep a member alive although this
    node cannot reach it. Each observation is valid for ``retention_ms``.
    """

    def __init__(self, retention_ms: int, rng: Random) -> None:
        self._retention_ms = retention_ms
        self._rng = rng
        self._live: frozenset[Address] = frozenset()
        self._failed_ms: dict[Address, int] = {}
        self._heard_ms: dict[Address, int] = {}

    def set_map(self, zone_map: ZoneMap) -> None:
        zones = (zone_map.same_zone, *zone_map.other_zones.values())
        self._live = live = frozenset(peer.address for members in zones for peer in members)
        self._failed_ms = {address: at_ms for address, at_ms in self._failed_ms.items() if address in live}
        self._heard_ms = {address: at_ms for address, at_ms in self._heard_ms.items() if address in live}

    def record_heard(self, peer: Address, now_ms: int) -> None:
        """Record a frame from ``peer``. This clears no failure, because the link may work one way only."""
        if peer in self._live:
            self._heard_ms[peer] = now_ms

    def record_failed(self, peer: Address, now_ms: int) -> None:
        if peer in self._live:
            self._failed_ms[peer] = now_ms

    def record_reached(self, peer: Address) -> None:
        """Clear the failure of ``peer``, because it has completed an exchange or responded "busy"."""
        self._failed_ms.pop(peer, None)

    def has_failed(self, peer: Address, now_ms: int) -> bool:
        return self._is_recent(self._failed_ms.get(peer), now_ms)

    def choose(self, members: Sequence[ZoneMember], now_ms: int) -> Address | None:
        """Pick a random bootstrapped member that has not failed, preferring those heard from recently."""
        candidates = [
            m.address for m in members if m.is_bootstrapped and not self.has_failed(m.address, now_ms)
        ]
        heard = [address for address in candidates if self._is_recent(self._heard_ms.get(address), now_ms)]
        return self._rng.choice(heard or candidates) if candidates else None

    def _is_recent(self, at_ms: int | None, now_ms: int) -> bool:
        return at_ms is not None and now_ms < at_ms + self._retention_ms
