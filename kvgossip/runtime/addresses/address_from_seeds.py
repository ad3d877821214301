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

from kvgossip.runtime.addresses.address_discovery import address_towards
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import IpAddress, own_addresses
from kvgossip.runtime.addresses.resolver import LookupFailedError, Names

LOOKUP_TIMEOUT_S = 1.0
"""For all seeds together: a start does not wait longer for a name server."""


class OwnAddress(NamedTuple):
    """A host to advertise, and why, as the end of a sentence."""

    host: str
    because: str


class _Seed(NamedTuple):
    endpoint: Endpoint
    here: list[IpAddress]
    """Those of its addresses that are this machine's."""
    elsewhere: list[IpAddress]


async def place_by_seeds(
    seeds: Sequence[str], port: int, names: Names, *, knows_host_name: bool
) -> OwnAddress | None:
    """``port``: where this node listens for others. None if the seeds tell nothing.

    ``knows_host_name``: the other nodes are expected to know the name of this host, which then says more than
    an address on the way to them.
    """
    typed = [endpoint for endpoint in map(Endpoint.parse, seeds) if not endpoint.is_loopback]
    own = {address for _, address in own_addresses() if not address.is_link_local}
    found = await asyncio.gather(*(_look_up(endpoint, own, names) for endpoint in typed))
    return next(_places(found, port, knows_host_name=knows_host_name), None)


async def _look_up(endpoint: Endpoint, own: set[IpAddress], names: Names) -> _Seed:
    hosts: Sequence[str] = (endpoint.host,)
    if not endpoint.is_numeric:
        try:
            hosts = await names.look_up(endpoint.host, LOOKUP_TIMEOUT_S)
        except LookupFailedError:
            hosts = ()
    addresses = [ip_address(host) for host in hosts]
    here = [address for address in addresses if address in own or address.is_loopback]
    return _Seed(endpoint, here, [address for address in addresses if address not in here])


def _places(seeds: Sequence[_Seed], port: int, *, knows_host_name: bool) -> Iterator[OwnAddress]:
    """The best one first."""
    mine = [seed for seed in seeds if seed.here and seed.endpoint.port == port]
    for endpoint, _, elsewhere in mine:
        if not elsewhere:
            yield OwnAddress(endpoint.host, f"the seed {endpoint} is this node")
    for endpoint, here, _ in mine:  # one name for several machines
        for address in sorted(here, key=lambda address: address.version):
            if not address.is_loopback:
                yield OwnAddress(str(address), f"the seed {endpoint} resolves to this address, among others")
    for endpoint, _, elsewhere in () if knows_host_name else seeds:
        for address in elsewhere:
            try:
                towards = address_towards(str(address), endpoint.port)
            except OSError:
                continue  # there is no way to that network
            if not ip_address(towards).is_link_local:
                yield OwnAddress(towards, f"this is its address on the route to the seed {endpoint}")
