"""Notices that a cluster spans several sites although its nodes have no zones.

A node never guesses its zone, so this only warns. The sign is a node without a zone that has both a *nearby*
and a *distant* peer without one. If all peers are nearby, there is one site. If none is, the node is alone
at its site, and a zone would not save it a copy. Round trips between the two limits count as neither, so
that single nodes in neighboring cities do not look like a site.

The measure is the shortest round trip that the kernel has ever seen to a peer. The kernel acknowledges
packets however busy the peer's process is, and one packet that meets no queue settles it for good.
"""

from collections.abc import Callable, Iterable, Mapping
from math import inf

from kvgossip.model.health import DESCRIPTIONS, HealthProblem
from kvgossip.model.ids import Address
from kvgossip.model.member import Member
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.runtime.transport.peer_state import LinkState
from kvgossip.runtime.transport.wan.tuning import LONG_ROUND_TRIP_S

NEARBY_ROUND_TRIP_S = 0.002
"""The longest round trip within a site."""


class MissingZones:
    def __init__(self, log: Callable[[Event], None]) -> None:
        self.is_detected = False
        self._log = log
        self._is_logged = False
        self._shortest_s: dict[tuple[Address, int], float] = {}
        """By address and generation, because a peer that has restarted may be somewhere else."""

    def observe(self, members: Iterable[MemberStatus], links: Mapping[Address, LinkState]) -> None:
        """Update ``is_detected``, and log the first detection. Call it periodically if the node has no zone.

        A peer counts as distant from its second observation, because a new link has had few round trips.
        """
        earlier, self._shortest_s = self._shortest_s, {}
        distant: tuple[Member, float] | None = None
        for status in members:
            member = status.member
            if status.is_self or member.zone or status.state not in ("alive", "suspect"):
                continue
            key, link = (member.peer, member.generation), links.get(member.peer, LinkState())
            shortest_s = min(earlier.get(key, inf), link.min_round_trip_s or inf)
            if shortest_s < inf:
                self._shortest_s[key] = shortest_s
            if key in earlier and shortest_s >= LONG_ROUND_TRIP_S:
                distant = member, shortest_s
        has_nearby_peer = min(self._shortest_s.values(), default=inf) <= NEARBY_ROUND_TRIP_S
        self.is_detected = has_nearby_peer and distant is not None
        if has_nearby_peer and distant is not None and not self._is_logged:
            self._is_logged = True
            self._log_detection(*distant)

    def _log_detection(self, distant: Member, round_trip_s: float) -> None:
        fields: dict[str, str | int] = {
            "peer": distant.peer,
            "member": distant.name,
            "round_trip_ms": round(1_000 * round_trip_s),
            "reason": f"this node {DESCRIPTIONS[HealthProblem.ZONES_MISSING]}",
        }
        self._log(Event("zones-missing", fields))
