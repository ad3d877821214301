"""Determines the bandwidth limit for repair traffic between this node and each peer.

Repair traffic is the data that a node needs to catch up, as in anti-entropy, rather than the gossip of new
writes. A node announces its ``repair_bytes_per_s`` in its Hello. The limit then binds both ends, and is
enforced by whichever node initiates an exchange or fetches a large entry. It applies to every peer outside
the node's zone, or to all peers if the node has no zone. A node's own limit is one budget shared by all its
peers. If both nodes have a limit, the lower one applies.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from kvgossip.config import MEMBERS_MAX, REPAIR_BYTES_PER_S_MIN
from kvgossip.model.ids import Address
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.wire.messages import Hello


@dataclass(frozen=True, slots=True)
class PeerLink:
    """The bandwidth limit that applies to a peer, and how to compare ranges with it."""

    bandwidth: BandwidthLimit | None = None
    uses_leaf_ranges: bool = True
    """True if ranges may be compared at any level (``hash_ranges.py``).

    That can take more bytes, so this is False between zones and under a bandwidth limit.
    """


UNKNOWN_LINK = PeerLink(uses_leaf_ranges=False)
"""What is assumed until the peer's bandwidth limit is known."""


class RepairLimits:
    def __init__(
        self,
        bytes_per_s: int,
        shares_zone: Callable[[Address], bool],
        is_cross_zone: Callable[[Address], bool],
    ) -> None:
        """``bytes_per_s`` is 0 for no limit."""
        self._own = BandwidthLimit(bytes_per_s) if bytes_per_s else None
        self._shares_zone = shares_zone
        self._is_cross_zone = is_cross_zone
        self._announced: dict[Address, PeerLink] = {}
        """What each peer announced, oldest Hello first, so that a full table evicts the oldest."""

    def handle_hello(self, sender: Address, hello: Hello) -> None:
        """Record the limit that ``sender`` announces. An unchanged limit keeps its token bucket."""
        bandwidth = self._announced.pop(sender, UNKNOWN_LINK).bandwidth
        bytes_per_s = max(hello.repair_bytes_per_s, REPAIR_BYTES_PER_S_MIN)
        if not hello.repair_bytes_per_s:
            bandwidth = None
        elif bandwidth is None or bandwidth.bytes_per_s != bytes_per_s:
            bandwidth = BandwidthLimit(bytes_per_s)
        self._announced[sender] = PeerLink(bandwidth)
        if len(self._announced) > MEMBERS_MAX:
            del self._announced[next(iter(self._announced))]

    def link_to(self, peer: Address) -> PeerLink:
        """Return the limit for ``peer``, and what an exchange with it may use."""
        announced, bandwidth = self._announced.get(peer, UNKNOWN_LINK), self.bandwidth_to(peer)
        is_cheap = bandwidth is None and not self._is_cross_zone(peer)
        uses_leaf_ranges = announced.uses_leaf_ranges and is_cheap
        return replace(announced, bandwidth=bandwidth, uses_leaf_ranges=uses_leaf_ranges)

    def bandwidth_to(self, peer: Address) -> BandwidthLimit | None:
        """The limit that applies to repair with ``peer``, if any."""
        limits = [limit for limit in (self._own, self._announced.get(peer, UNKNOWN_LINK).bandwidth) if limit]
        if not limits or self._shares_zone(peer):
            return None
        return min(limits, key=lambda limit: limit.bytes_per_s)

    def is_limited(self, peer: Address) -> bool:
        return self.bandwidth_to(peer) is not None

    def uses_own_limit(self, peer: Address) -> bool:
        """True if this node has a limit that covers ``peer``, even if the peer's limit is the lower one."""
        return self._own is not None and not self._shares_zone(peer)
