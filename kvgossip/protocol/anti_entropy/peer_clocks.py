"""What exchanges have shown of the clocks of peers: a lower bound of what each one has committed."""

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address

PEERS_MAX = 128
"""Peers whose clock is kept. The one noted longest ago is dropped first."""


class PeerClocks:
    """By address, for the start that answers there now."""

    def __init__(self) -> None:
        self._clocks: dict[Address, tuple[NodeClock, int]] = {}

    def get(self, peer: Address) -> NodeClock:
        """The writes that ``peer`` is known to hold."""
        known = self._clocks.get(peer)
        return NodeClock() if known is None else known[0]

    def get_if_updated_since(self, peer: Address, at_ms: int) -> NodeClock | None:
        """The same, or None unless an exchange has shown some of it at ``at_ms`` or later."""
        known = self._clocks.get(peer)
        return None if known is None or known[1] < at_ms else known[0]

    def record(self, peer: Address, clock: NodeClock, now_ms: int) -> None:
        joined = clock.join(self.get(peer))
        self.forget(peer)
        self._clocks[peer] = joined, now_ms
        if len(self._clocks) > PEERS_MAX:
            del self._clocks[next(iter(self._clocks))]

    def forget(self, peer: Address) -> None:
        self._clocks.pop(peer, None)
