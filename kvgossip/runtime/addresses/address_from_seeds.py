"""Infers the address to advertise from the seed list at startup.

Nodes often share one seed list. If a seed is this node, its peers already know it by that name. Otherwise the
node uses its source address on the route to a seed, which is the address that the seed sees.

A name that resolves to a loopback address counts as local, because Debian maps a host's own name to
``127.0.1.1``. Seeds that are written as loopback are ignored, because they match every host.
"""

import asyncio
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import NamedTuple

from kvgossip.runtime.addresses.address_discovery import (
    IpAddress,
    interface_addresses,
    prefer_stable,
    sort_by_preference,
    source_address_for,
)
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError

LOOKUP_TIMEOUT_S = 1.0
"""The longest that startup waits for DNS. All seeds are resolved concurrently."""


class HostCandidate(NamedTuple):
    """A host to advertise. ``reason`` is a clause that follows "because" in the log message."""

    host: str
    reason: str


class _ResolvedSeed(NamedTuple):
    endpoint: Endpoint
    local_ips: list[IpAddress]
    """The seed's addresses that belong to this host."""
    remote_ips: list[IpAddress]


async def infer_host_from_seeds(
    seeds: Sequence[str], port: int, resolver: DnsResolver, *, peers_know_host_name: bool
) -> HostCandidate | None:
    """Return the best host to advertise, or None if the seeds give no hint.

    ``port`` is this node's peer port. ``peers_know_host_name`` says that peers are expected to resolve this
    host's name. Only seeds that are this node are then considered, because the host name is a better fallback
    than a source address.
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
    """Yield the candidates in order of preference.

    First comes a seed that resolves only to this node, then this node's address among those of a seed that
    resolves to several hosts, and last the source address on the route to a remote seed.
    """
    local_seeds = [seed for seed in seeds if seed.local_ips and seed.endpoint.port == port]
    for endpoint, _, remote_ips in local_seeds:
        if not remote_ips:
            yield HostCandidate(endpoint.host, f"the seed {endpoint} is this node")
    for endpoint, local_ips, _ in local_seeds:  # names that resolve to several hosts
        for address in sort_by_preference(local_ips):
            if not address.is_loopback:
                yield HostCandidate(
                    str(address), f"the seed {endpoint} resolves to this address, among others"
                )
    if peers_know_host_name:
        return
    for endpoint, _, remote_ips in seeds:
        for address in remote_ips:
            try:
                source_ip = source_address_for(str(address), endpoint.port)
            except OSError:
                continue  # no route to that network
            if not ip_address(source_ip).is_link_local:
                yield HostCandidate(
                    prefer_stable(source_ip), f"this is its address on the route to the seed {endpoint}"
                )
