"""Tracks which peers this node has recently reached or failed to reach.

Membership cannot provide this: in a partial partition, indirect probes keep a member alive although this node
cannot reach it. ``router.py`` uses these observations to pick another peer when an anti-entropy exchange
fails. For each live peer, only the times of the last failure and the last frame are kept.
"""

from collections.abc import Sequence
from random import Random

from kvgossip.model.ids import Address
from kvgossip.protocol.cross_zone.zone_map import ZoneMap, ZoneMember


class Reachability:
    """Observations from exchanges and received frames, each valid for ``retention_ms``."""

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
