"""Remembers the discoveries at this node or another of its zone, and finds the address to answer with."""

from collections.abc import Container, Hashable
from math import inf
from time import monotonic

from kvgossip.model.member import Member
from kvgossip.model.redis_offer import SERVICE_BYTES_MAX
from kvgossip.runtime.addresses.address_discovery import is_local_address
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError

DISCOVERY_WINDOW_S = 2.0
"""A connection counts as a Sentinel client's if its host was given this node's address this recently.

Nothing else tells such a connection from an ordinary one, because discovery uses a separate connection.
"""
ROLE_WINDOW_S = 60.0
"""A connection is told that a standby is a replica if its host has asked for the master this recently."""
HOSTS_MAX = 10_000
SERVICES_MAX = 64


class LastSeen[K: Hashable]:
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


def find_address(
    member: Member, service: bytes, *, local: Member, client_host: str, local_services: Container[bytes]
) -> Endpoint | None:
    """Return the advertised address, or else that of the listener. None if the client could not use it.

    ``local_services`` have an address of their own on this node, and so probably on ``member``.
    """
    offer = member.redis
    if offer is None:
        return None
    advertised = dict(offer.advertised)
    if service in advertised:
        return _parse(advertised[service])
    if offer.is_truncated and (
        service in local_services or (b"" not in advertised and b"" in local_services)
    ):
        return None
    if b"" in advertised:
        return _parse(advertised[b""])
    endpoint = _listener_address(member)
    if endpoint is None or not endpoint.is_loopback:
        return endpoint
    return endpoint if Endpoint(client_host, 0).is_loopback and _shares_host(member, local) else None


def serves_other_hosts(member: Member) -> bool:
    if member.redis is not None and member.redis.advertised:
        return True
    endpoint = _listener_address(member)
    return endpoint is not None and not endpoint.is_loopback


def _listener_address(member: Member) -> Endpoint | None:
    """Replace a wildcard by the host of the member's API, or of its peer port if the API is local."""
    listener = None if member.redis is None else _parse(member.redis.listener)
    if listener is None or not listener.is_wildcard:
        return listener
    api = _parse(member.api)
    known = _parse(member.peer) if api is None or api.is_loopback else api
    return None if known is None else listener._replace(host=known.host)


def _shares_host(member: Member, local: Member) -> bool:
    peer, local_peer = _parse(member.peer), _parse(local.peer)
    if peer is None or local_peer is None:
        return False
    return (
        peer.is_loopback or peer.host == local_peer.host or (peer.is_numeric and is_local_address(peer.host))
    )


def _parse(address: str) -> Endpoint | None:
    try:
        return Endpoint.parse(address)
    except EndpointError:  # it comes from a peer
        return None
