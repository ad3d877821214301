"""Decides whether the connections that a node has accepted since its start may have come for the master.

A node does not remember that it was the master, nor who uses Sentinel. Normally its peers remind it
(``reminders``), which spares the clients of all other hosts. If they may be unable to, it treats all its
first connections as a Sentinel client's, and so closes them once.
"""

from collections.abc import Sequence

from kvgossip.config import REMINDERS_SINCE
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import Member
from kvgossip.model.redis_offer import RedisRole
from kvgossip.node.interface.status import MemberStatus

BACKLOG_S = 0.5
"""How long a node takes to accept the connections that have waited for its start, or through a pause."""
STARTUP_S = 30.0
"""A peer that could not reach this node has stopped naming it by then."""


class FirstClients:
    def __init__(self, now_s: float) -> None:
        self._started_s = now_s
        self._lacks_reminders = False
        self._unheard: set[ReplicaId] | None = None
        """The members that seemed live when this node first named a master, and are yet to be heard."""

    def take_doubt(self, named: Member | None, zone: Sequence[MemberStatus], now_s: float) -> bool:
        """Return True if all present connections should follow the master. ``zone`` has the other members."""
        unheard = {
            status.member.replica: status.state
            for status in zone
            if status.heard_ms_ago is None and status.state != "left"
        }
        if self._unheard is None:
            if named is None:
                return False
            self._unheard = {replica for replica, state in unheard.items() if state != "down"}
            # Without an established master, the peers may have restarted too.
            is_established = named.redis is not None and named.redis.role is RedisRole.MASTER
            can_remind = any(each.member.redis and each.member.features >= REMINDERS_SINCE for each in zone)
            self._lacks_reminders = not (is_established and can_remind)
        if now_s < self._started_s + BACKLOG_S:
            return False
        # A member that was cut off before it noticed the restart may have sent clients here.
        lost = {replica for replica in self._unheard if unheard.get(replica, "alive") != "alive"}
        self._unheard -= lost
        is_in_doubt = self._lacks_reminders or (bool(lost) and now_s < self._started_s + STARTUP_S)
        self._lacks_reminders = False
        return is_in_doubt
