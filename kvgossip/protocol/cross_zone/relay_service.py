"""Forwards the writes of other nodes to a zone that they cannot reach themselves.

Suppose that the link between zones A and B is down, and that this node, in zone C, reaches both:

1. A node of A asks whether this node can be its relay to B, the *target* (``RouteAsk``).
2. This node sends B a probe. Once B acknowledges it, this node reports success (``RouteAnswer``).
3. The node of A now marks the writes that it sends here as meant for B too. This node commits them, and then
   queues them for B like writes of its own.

``relay_selector.py`` is the part that runs in zone A.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

from kvgossip.model.ids import Address, Key
from kvgossip.model.version_lineage import VersionLineage
from kvgossip.protocol.cross_zone.remote_zone import RemoteZone
from kvgossip.protocol.cross_zone.update import Update
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import RouteAnswer, RouteAsk


class RelayService:
    def __init__(self, outbox: Outbox, enqueue_by_route: Callable[[RemoteZone, Update, int], None]) -> None:
        """``enqueue_by_route(target, update, now_ms)`` queues a write for one zone."""
        self._outbox = outbox
        self._enqueue_by_route = enqueue_by_route
        self._other_zones: Mapping[str, RemoteZone] = {}
        self._live_peers: Collection[Address] = ()

    def set_zones(self, other_zones: Mapping[str, RemoteZone], live_peers: Collection[Address]) -> None:
        """Apply a membership change, and forget the requests of peers that are no longer live."""
        self._other_zones = other_zones
        self._live_peers = live_peers
        for target in other_zones.values():
            target.relay_seekers = [peer for peer in target.relay_seekers if peer in live_peers]

    def handle_route_request(self, sender: Address, request: RouteAsk, now_ms: int) -> None:
        """Probe a zone for a peer that seeks a relay. Only a successful probe is reported."""
        target = self._other_zones.get(request.zone)
        if target is not None and sender in self._live_peers:
            if sender not in target.relay_seekers:
                target.relay_seekers.append(sender)
            target.receivers.probe_link(now_ms)

    def handle_probe_ack(self, target: RemoteZone) -> None:
        """Tell the peers that have asked that this node reaches ``target``."""
        while target.relay_seekers:
            self._outbox.send(target.relay_seekers.pop(), RouteAnswer(target.name, is_reachable=True))

    def forward(
        self,
        sender: Address,
        target_names: Sequence[str],
        writes: Sequence[tuple[Key, VersionLineage]],
        now_ms: int,
    ) -> None:
        """Forward the writes of ``sender`` that this node has just committed.

        Each write is given by its key and the dots (IDs) of the writes that it overwrote.

        If this node cannot push to a target either, it tells ``sender`` to stop using it as the relay.
        Otherwise two zones could keep relaying through each other. ``sender`` has already handed these writes
        over, so they go through this node's own relay if it has one, and are otherwise left to anti-entropy.
        """
        for name in sorted(self._other_zones.keys() & target_names):
            target = self._other_zones[name]
            if not target.accepts_pushes:
                self._outbox.send(sender, RouteAnswer(name, is_reachable=False))
            for key, lineage in writes:
                self._enqueue_by_route(target, Update(key, lineage), now_ms)
