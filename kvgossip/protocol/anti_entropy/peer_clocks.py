"""What exchanges have shown of the clocks of peers: a lower bound of what each one has committed."""

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address

PEERS_MAX = 128
"""Peers whose clock is kept. The one noted longest ago is dropped first."""


class PeerClocks:
    """By address, for the start that answers there now."""

    def __init__(self) -> None:
        self._known: dict[Address, tuple[NodeClock, int]] = {}

    def of(self, peer: Address) -> NodeClock:
        """The writes that ``peer`` is known to hold."""
        known = self._known.get(peer)
        return NodeClock() if known is None else known[0]

    def since(self, peer: Address, at_ms: int) -> NodeClock | None:
        """The same, or None unless an exchange has shown some of it at ``at_ms`` or later."""
        known = self._known.get(peer)
        return None if known is None or known[1] < at_ms else known[0]

    def note(self, peer: Address, clock: NodeClock, now_ms: int) -> None:
        joined = clock.join(self.of(peer))
        self.forget(peer)
        self._known[peer] = joined, now_ms
        if len(self._known) > PEERS_MAX:
            del self._known[next(iter(self._known))]

    def forget(self, peer: Address) -> None:
        self._known.pop(peer, None)
