"""Decides when a node repeats ``+switch-master`` for a master that has not changed.

Jedis obeys the last message of any sentinel, and never asks again. A node that is cut off announces its own
master, because it cannot tell a partition from the crash of all others. The majority cannot hear that
announcement, so it repeats its own for as long as a member is absent, and for a while after one has returned.

* Only one side of a partition repeats, or clients would alternate between two masters. That is the majority
  of the zone or, in a tie such as that of two nodes, the half that has kept the master. A stopped member
  counts as absent, because it may have started again on the other side.
* A minority repeats once when it finds that all absent members refuse connections. They have probably
  stopped, and may have left clients behind. It does not go on, because a firewall can look the same.
"""

from collections.abc import Callable, Mapping, Sequence
from math import inf

from kvgossip.model.ids import Address
from kvgossip.model.member import Member
from kvgossip.model.redis_offer import RedisRole
from kvgossip.node.interface.status import MemberStatus
from kvgossip.runtime.transport.peer_state import LinkState

REPEAT_INTERVAL_S = 0.9
"""Just below the interval of the coordinator's polls."""
AFTERMATH_S = 10.0
"""How long the repeats go on after the last change. A peer's late announcement can still follow it."""
REFUSED = "connection refused"
REFUSAL_GAP_S = 3.0
"""A shorter gap in the refusals is only another attempt to connect."""


class RepeatSchedule:
    def __init__(self, links: Callable[[], Mapping[Address, LinkState]]) -> None:
        self.lost_member_s = -inf
        """When a member last became absent without having stopped."""
        self._links = links
        self._absent: set[int] = set()
        self._states: set[tuple[int, ...]] = set()
        self._until_s = self._repeated_s = self._refused_s = -inf

    def take_due(
        self,
        live: Sequence[MemberStatus],
        absent: Sequence[MemberStatus],
        master: Member | None,
        now_s: float,
    ) -> bool:
        """Return True if ``master`` should be announced now. The lists have the zone's other members."""
        self._note_changes([status.member for status in live], absent, master, now_s)
        if master is None or now_s >= self._until_s or now_s < self._repeated_s + REPEAT_INTERVAL_S:
            return False
        if any(status.member.replica == master.replica and status.state != "alive" for status in live):
            return False  # other nodes may already announce its successor
        is_due = _has_mandate(live, absent, master)
        if absent and self._all_refuse(absent):
            is_due = is_due or now_s >= self._refused_s + REFUSAL_GAP_S
            self._refused_s = now_s
        if is_due:
            self._repeated_s = now_s
        return is_due

    def _all_refuse(self, absent: Sequence[MemberStatus]) -> bool:
        """Other errors, such as a missing route, come and go during a partition."""
        links = self._links()
        errors = (
            links.get(each.member.peer, LinkState()).last_error for each in absent if not each.is_stopped
        )
        return all(REFUSED in error.lower() for error in errors)

    def _note_changes(
        self, live: Sequence[Member], absent: Sequence[MemberStatus], master: Member | None, now_s: float
    ) -> None:
        """Look for signs that a peer may have named another master: a restart, a stop, or a new term."""
        states: set[tuple[int, ...]] = set()
        for member in live:
            if member.redis is not None:
                states.add((member.replica, member.generation))
                if member.redis.term and (master is None or member.replica != master.replica):
                    states.add((member.replica, member.generation, member.redis.term))
        if absent or not self._states <= states:
            self._until_s = now_s + AFTERMATH_S
        absent_replicas: set[int] = {status.member.replica for status in absent if not status.is_stopped}
        if not absent_replicas <= self._absent:
            self.lost_member_s = now_s
        self._states, self._absent = states, absent_replicas


def _has_mandate(live: Sequence[MemberStatus], absent: Sequence[MemberStatus], master: Member) -> bool:
    # After a restart, members count as alive before they have been heard.
    count = 1 + sum(status.state == "alive" and status.heard_ms_ago is not None for status in live)
    size = 1 + len(live) + len(absent)
    if 2 * count != size:
        return 2 * count > size
    offers = [status.member.redis for status in absent]
    if master.redis is not None and master.redis.role is RedisRole.MASTER:
        term = master.redis.term
        return not any(offer and offer.role is RedisRole.MASTER and offer.term > term for offer in offers)
    return all(offer is not None and not offer.role.is_master for offer in offers)
