"""Chooses the next hop of a frame for a member of another zone.

A frame between members that do not watch each other passes through the borders of their zones. A frame for a
watched member goes directly, unless there is a *detour*: a node through which that member has answered a
probe or sent a frame. Each node on the way applies the same rules, so a frame from an inner node of one
branch may travel like this::

    a7 -> a1 -> h1 -> b2 -> b9        a1's detour to the border of zone B is h1

Pings to a member with a detour go both ways, and any direct frame ends the detour. A member that has not been
heard directly gets the latest detour of another one, so a branch need not probe all other branches first.

Nothing is queued or acknowledged on the way. To its origin, a frame without a route is a lost frame.
"""

from collections.abc import Container, Sequence
from dataclasses import dataclass

from xxhash import xxh3_64_intdigest

from kvgossip.model.ids import Address
from kvgossip.replica.membership.swim.member_rows import FORWARDING_FEATURES, TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable

DIRECT_MS = 3_000
"""For this long after a direct frame, its link is known to work."""
REHASH_MS = 10_000
"""Two members change their border nodes this often, so that a broken path does not stay theirs."""


@dataclass(slots=True)
class _FarRoute:
    direct_ms: int | None = None
    """When the last direct frame arrived, unless a send has failed since."""
    tried_ms: int | None = None
    """When this node last decided to look for a direct link."""
    detour: Address | None = None
    is_transit: bool = False
    """True if the member's latest frame has passed through a third zone."""


class Routes:
    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._routes: dict[Address, _FarRoute] = {}
        self._latest: _FarRoute | None = None
        """The route that has last been given a detour."""

    # -- queries

    def next_hop(
        self, to: Address, now_ms: int, *, may_transit: bool = True, path: Sequence[Address] = ()
    ) -> Address | None:
        """Return the node to send to, which is ``to`` on a direct link, or None if there is no route.

        ``path`` has the nodes that a forwarded frame has passed, beginning with its origin.
        """
        table = self._table
        peer, local = table.layout.far.get(to), table.local_member
        if peer is None or peer.member.features < FORWARDING_FEATURES:
            return to
        if not table.watches(peer):
            if not (far_border := table.layout.borders.get(peer.member.zone)):
                return None
            border = table.layout.borders.get(local.zone, ()) if local.is_inner else far_border
            chosen = self._choose(
                border, f"{path[0] if path else local.peer} {to} {now_ms // REHASH_MS}", path
            )
            if chosen is None or local.is_inner:
                return None if chosen is None else chosen.address
            peer = chosen
        return self._detour_to(peer, path, may_transit=may_transit) or peer.address

    def is_forwarded(self, to: Address) -> bool:
        """Return True if this node's requests to ``to`` take another way than a direct link."""
        return self.next_hop(to, now_ms=0) != to

    def is_direct(self, address: Address, now_ms: int) -> bool:
        """Return True if a frame has just arrived directly from this member of another zone."""
        route = self._routes.get(address)
        return route is not None and route.direct_ms is not None and now_ms < route.direct_ms + DIRECT_MS

    def is_testing_link(self, address: Address, now_ms: int) -> bool:
        """Return True if probes and handshakes should go directly, whatever the route."""
        route = self._routes.get(address)
        is_tried = route is not None and route.tried_ms is not None and now_ms < route.tried_ms + DIRECT_MS
        return is_tried or self.is_direct(address, now_ms)

    def is_transit(self, address: Address) -> bool:
        """Return True if the member's latest frame came through a third zone."""
        route = self._routes.get(address)
        return route is not None and route.is_transit

    # -- inputs

    def test_link(self, to: Address, now_ms: int) -> None:
        if (route := self._route_of(to)) is not None:
            route.tried_ms = now_ms

    def record_direct(self, sender: Address, now_ms: int) -> None:
        if (route := self._route_of(sender)) is not None:
            route.direct_ms, route.detour, route.is_transit = now_ms, None, False

    def record_forwarded(self, path: Sequence[Address], now_ms: int) -> None:
        """Record that a frame has come along ``path``, so that the response can go back the same way."""
        origin, far = path[0], self._table.layout.far
        if (route := self._route_of(origin)) is None:
            return
        route.is_transit = any(hop in far and far[hop].member.zone != far[origin].member.zone for hop in path)
        if not self.is_direct(origin, now_ms):  # a ping arrives both ways
            self.record_detour(origin, path[-1])

    def record_detour(self, to: Address, hop: Address) -> None:
        if (route := self._route_of(to)) is not None and self._table.watches(self._table.layout.far[to]):
            route.detour, self._latest = hop, route

    def record_send_failed(self, to: Address) -> None:
        if (route := self._routes.get(to)) is not None:
            route.direct_ms = None

    def discard_unknown(self) -> None:
        far = self._table.layout.far
        self._routes = {address: route for address, route in self._routes.items() if address in far}

    # -- details

    def _route_of(self, address: Address) -> _FarRoute | None:
        route = self._routes.get(address)
        if address not in self._table.layout.far:
            return None
        return route or self._routes.setdefault(address, _FarRoute())

    def _detour_to(
        self, peer: TrackedMember, path: Container[Address], *, may_transit: bool
    ) -> Address | None:
        layout, route = self._table.layout, self._routes.get(peer.address)
        if route is None or (route.detour is None and route.direct_ms is None):
            route = self._latest
        if route is None or route.detour is None or not layout.can_forward:
            return None
        if route.detour in path:  # two nodes have each other as their detours
            route.detour = None
            return None
        hop = layout.near.get(route.detour) or layout.far.get(route.detour)
        if hop is None or not hop.is_live or not self._table.watches(hop):
            return None
        is_transit = hop.member.zone not in (self._table.local_member.zone, peer.member.zone)
        return None if is_transit and not may_transit else route.detour

    def _choose(
        self, border: Sequence[TrackedMember], flow: str, path: Container[Address]
    ) -> TrackedMember | None:
        """Pick a border node by rendezvous hashing, preferring the unsuspected ones with a direct link."""

        def rank(peer: TrackedMember) -> tuple[bool, bool, int]:
            route = self._routes.get(peer.address)
            has_detour = route is not None and route.detour is not None
            return (
                peer.suspicion is not None,
                has_detour,
                xxh3_64_intdigest(f"{flow} {peer.address}".encode()),
            )

        return min((peer for peer in border if peer.address not in path), key=rank, default=None)
