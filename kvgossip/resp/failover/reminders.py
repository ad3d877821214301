"""Wins back the clients that were sent to a former master while it could not be told.

Peers name a master until they notice that it has failed. If it restarts or thaws meanwhile, it accepts those
clients as a standby, and their referrals are lost. So each node that has stopped naming a member sends it a
*reminder* of the zone's Sentinel hosts, as soon as that member is live.

A reminder is a referral for ``REMINDER_SERVICE``. ``FirstClients`` covers a master that nobody can remind.
"""

from collections.abc import Container, Iterator, Mapping, Reversible, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice
from math import inf

from kvgossip.model.ids import Generation, ReplicaId
from kvgossip.model.member import Member
from kvgossip.model.redis_offer import RedisRole
from kvgossip.replica.interface.status import MemberStatus

REMINDER_SERVICE = b"former master"
"""No other referral has it, because a name with a space is not announceable."""
DELAYS_S = (0.0, 3.0)
"""The second reminder covers clients that were still connecting, and a first one that was lost."""
KEEP_S = 15.0
"""A member that goes down within this time may have been unreachable all along, and is reminded again."""
REMINDED_HOSTS_MAX = 1_000

BACKLOG_S = 0.5
"""How long a node takes to accept the connections that have waited for its start, or through a pause."""
STARTUP_S = 30.0
"""A peer that could not reach this node has stopped naming it by then."""


@dataclass(slots=True)
class _FormerMaster:
    live_since_s: float | None = None
    sent_count: int = 0


class Reminders:
    def __init__(self) -> None:
        self._named: Member | None = None
        self._former: dict[ReplicaId, _FormerMaster] = {}

    def note_named(self, named: Member | None, zone: Container[ReplicaId]) -> None:
        """Record whom this node names. ``zone`` has the other members, including the absent ones."""
        old, self._named = self._named, named
        if old and (named is None or named.replica != old.replica or named.is_restart_of(old)):
            self._former[old.replica] = _FormerMaster()
        self._former = {replica: former for replica, former in self._former.items() if replica in zone}

    def take_due(
        self, peers: Mapping[ReplicaId, Member], hosts: Reversible[str], now_s: float
    ) -> Iterator[tuple[Member, str]]:
        """Yield each peer to remind, with a host. ``hosts`` ends with the one that asked last."""
        for replica, former in list(self._former.items()):
            if replica not in peers:
                former.live_since_s, former.sent_count = None, 0
                continue
            if former.live_since_s is None:
                former.live_since_s = now_s
            live_s = now_s - former.live_since_s
            due_count = sum(delay_s <= live_s for delay_s in DELAYS_S)
            if due_count > former.sent_count:
                former.sent_count = due_count
                for host in islice(reversed(hosts), REMINDED_HOSTS_MAX):
                    yield peers[replica], host
            if live_s >= KEEP_S:
                del self._former[replica]


class _Doubt(Enum):
    """Which connections may have come for the master."""

    ALL = auto()
    UNTIL_PEERS_WERE_HEARD = auto()


class FirstClients:
    """Decides whether the connections that a node has accepted since its start may have come for the master.

    A node does not remember that it was the master, nor who uses Sentinel. Normally its peers remind it
    (``Reminders``), which spares the clients of all other hosts. If they may be unable to, it treats all its
    first connections as a Sentinel client's, and so closes them once. If they are unable only because they
    have all restarted too, that applies to the connections from before it heard from them.
    """

    def __init__(self, now_s: float) -> None:
        self._started_s = now_s
        self._doubt: _Doubt | None = None
        self._generations: dict[ReplicaId, Generation] | None = None
        """Those that the members had when this node started."""
        self._heard_all_s = inf
        self._unheard: set[ReplicaId] | None = None
        """The members that seemed live when this node first named a master, and are yet to be heard."""

    def take_doubt(self, named: Member | None, zone: Sequence[MemberStatus], now_s: float) -> float | None:
        """Return the time before which all connections should follow the master, if there is one.

        ``zone`` has the other members.
        """
        unheard = {
            status.member.replica: status.state
            for status in zone
            if status.heard_ms_ago is None and status.state != "left"
        }
        if self._generations is None:
            self._generations = {status.member.replica: status.member.generation for status in zone}
        if not unheard and self._heard_all_s == inf:
            self._heard_all_s = now_s - min((status.heard_ms_ago or 0 for status in zone), default=0) / 1_000
        if self._unheard is None:
            if named is None:
                return None
            self._unheard = {replica for replica, state in unheard.items() if state != "down"}
            self._doubt = self._find_doubt(named, [status.member for status in zone])
        if now_s < self._started_s + BACKLOG_S:
            return None
        # A member that was cut off before it noticed the restart may have sent clients here.
        lost = {replica for replica in self._unheard if unheard.get(replica, "alive") != "alive"}
        self._unheard -= lost
        doubt, self._doubt = self._doubt, None
        if doubt is _Doubt.ALL or (lost and now_s < self._started_s + STARTUP_S):
            return inf
        return None if doubt is None else self._heard_all_s

    def _find_doubt(self, named: Member, zone: Sequence[Member]) -> _Doubt | None:
        assert self._generations is not None
        reminders = [member for member in zone if member.redis]
        if not reminders:
            return _Doubt.ALL
        is_established = named.redis is not None and named.redis.role is RedisRole.MASTER
        has_survivor = any(self._generations.get(member.replica) == member.generation for member in reminders)
        return None if is_established or has_survivor else _Doubt.UNTIL_PEERS_WERE_HEARD
