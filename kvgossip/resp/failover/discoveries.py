"""Remembers which hosts use Sentinel and which services they ask for, at this node or another of its zone."""

from collections.abc import Hashable
from math import inf
from time import monotonic
from typing import Generic, TypeVar

from kvgossip.model.redis_offer import SERVICE_BYTES_MAX

DISCOVERY_WINDOW_S = 2.0
"""A connection counts as a Sentinel client's if its host was given this node's address this recently.

Nothing else tells such a connection from an ordinary one, because discovery uses a separate connection.
"""
ROLE_WINDOW_S = 60.0
"""A connection is told that a standby is a replica if its host has asked for the master this recently."""
HOSTS_MAX = 10_000
SERVICES_MAX = 64

K = TypeVar("K", bound=Hashable)


class LastSeen(Generic[K]):
    """When each key was last recorded. The oldest keys are dropped."""

    def __init__(self, count_max: int) -> None:
        self.times_s: dict[K, float] = {}
        self._count_max = count_max

    def record(self, key: K) -> None:
        self.times_s.pop(key, None)  # keeps the oldest entry first
        self.times_s[key] = monotonic()
        if len(self.times_s) > self._count_max:
            del self.times_s[next(iter(self.times_s))]

    def age_s(self, key: K) -> float:
        return monotonic() - self.times_s.get(key, -inf)


class Discoveries:
    def __init__(self) -> None:
        self.hosts = LastSeen[str](HOSTS_MAX)
        self.hosts_sent_here = LastSeen[str](HOSTS_MAX)
        self.services = LastSeen[bytes](SERVICES_MAX)

    @property
    def window_s(self) -> float:
        return DISCOVERY_WINDOW_S

    def record(self, host: str, service: bytes, *, is_sent_here: bool) -> None:
        self.hosts.record(host)
        if is_sent_here:
            self.hosts_sent_here.record(host)
        if is_announceable(service):
            self.services.record(service)

    def has_asked_recently(self, host: str) -> bool:
        return self.hosts.age_s(host) <= ROLE_WINDOW_S

    def follows_discovery(self, host: str) -> bool:
        """Return True if a new connection probably results from the host's latest discovery."""
        return self.hosts_sent_here.age_s(host) <= self.window_s


def is_announceable(service: bytes) -> bool:
    """Clients split an announcement at spaces, so a name with spaces could give them any address."""
    return len(service) <= SERVICE_BYTES_MAX and service.split() == [service]
