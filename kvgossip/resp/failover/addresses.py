"""Finds the Redis address of a member that a particular client can reach."""

from collections.abc import Container

from kvgossip.model.member import Member
from kvgossip.runtime.addresses.address_discovery import is_local_address
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError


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
