"""Where other nodes reach this one, as far as its seeds tell when it starts.

Every machine may be given the same seeds, so one of them is often this node, and then the others were told to
call it so. Otherwise its address on the way to a seed is the one at which that seed sees it.

A name may lead to this machine by ``127.0.1.1``, where Debian puts a machine's own name. What was typed as
loopback says nothing: it is the same on every machine.
"""

import asyncio
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import NamedTuple

from kvgossip.runtime.addresses.address_discovery import source_address_for
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import IpAddress, interface_addresses
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError

LOOKUP_TIMEOUT_S = 1.0
"""For all seeds together: a start does not wait longer for a name server."""


class HostCandidate(NamedTuple):
    """A host to advertise, and why, as the end of a sentence."""

    host: str
    reason: str


class _ResolvedSeed(NamedTuple):
    endpoint: Endpoint
    local_ips: list[IpAddress]
    """Those of its addresses that are this machine's."""
    remote_ips: list[IpAddress]


async def infer_host_from_seeds(
    seeds: Sequence[str], port: int, resolver: DnsResolver, *, peers_know_host_name: bool
) -> HostCandidate | None:
    """``port``: where this node listens for others. None if the seeds tell nothing.

    ``knows_host_name``: the other nodes are expected to know the name of this host, which then says more than
    an address on the way to them.
    """
    endpoints = [endpoint for endpoint in map(Endpoint.parse, seeds) if not endpoint.is_loopback]
    interface_ips = {address for _, address in interface_addresses() if not address.is_link_local}
    resolved = await asyncio.gather(
        *(_resolve_seed(endpoint, interface_ips, resolver) for endpoint in endpoints)
    )
    return next(_candidates(resolved, port, peers_know_host_name=peers_know_host_name), None)


async def _resolve_seed(
    endpoint: Endpoint, interface_ips: set[IpAddress], resolver: DnsResolver
) -> _ResolvedSeed:
    hosts: Sequence[str] = (endpoint.host,)
    if not endpoint.is_numeric:
        try:
            hosts = await resolver.resolve(endpoint.host, LOOKUP_TIMEOUT_S)
        except LookupFailedError:
            hosts = ()
    addresses = [ip_address(host) for host in hosts]
    local_ips = [address for address in addresses if address in interface_ips or address.is_loopback]
    return _ResolvedSeed(endpoint, local_ips, [address for address in addresses if address not in local_ips])


def _candidates(
    seeds: Sequence[_ResolvedSeed], port: int, *, peers_know_host_name: bool
) -> Iterator[HostCandidate]:
    """The best one first."""
    local_seeds = [seed for seed in seeds if seed.local_ips and seed.endpoint.port == port]
    for endpoint, _, remote_ips in local_seeds:
        if not remote_ips:
            yield HostCandidate(endpoint.host, f"the seed {endpoint} is this node")
    for endpoint, local_ips, _ in local_seeds:  # one name for several machines
        for address in sorted(local_ips, key=lambda address: address.version):
            if not address.is_loopback:
                yield HostCandidate(
                    str(address), f"the seed {endpoint} resolves to this address, among others"
                )
    for endpoint, _, remote_ips in () if peers_know_host_name else seeds:
        for address in remote_ips:
            try:
                source_ip = source_address_for(str(address), endpoint.port)
            except OSError:
                continue  # there is no way to that network
            if not ip_address(source_ip).is_link_local:
                yield HostCandidate(source_ip, f"this is its address on the route to the seed {endpoint}")
