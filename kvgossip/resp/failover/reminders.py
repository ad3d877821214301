"""Tells a former master which hosts may have been sent to it while it could not be told.

Peers name a master until they notice that it has failed. If it restarts or thaws meanwhile, it accepts those
clients as a standby, and their referrals are lost. So each node that has stopped naming a member sends it a
*reminder* of the zone's Sentinel hosts, as soon as that member is live.

A reminder is a referral for ``REMINDER_SERVICE``.
"""

from collections.abc import Container, Iterator, Mapping, Reversible
from dataclasses import dataclass
from itertools import islice

from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import Member

REMINDER_SERVICE = b"former master"
"""No other referral has it, because a name with a space is not announceable."""
DELAYS_S = (0.0, 3.0)
"""The second reminder covers clients that were still connecting, and a first one that was lost."""
KEEP_S = 15.0
"""A member that goes down within this time may have been unreachable all along, and is reminded again."""
REMINDED_HOSTS_MAX = 1_000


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
