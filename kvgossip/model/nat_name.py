"""The unique peer address of a node behind NAT.

Peers know a node by the address that it advertises, but a private address is unique only behind one router.
A node behind NAT therefore advertises a *NAT name*::

    192-168-1-10.9f3a61c2.nat-4d2e1b.invalid:7701
    private IP   token    site

The random *token* makes the name unique. The *site* is a hash of the router's address when the name was made.
A peer dials the private address, which works within the site, and accepts only the owner of the name there.

Older releases take a NAT name for a host name that never resolves (RFC 6761), and wait to be dialed.
"""

import re
from hashlib import blake2b
from ipaddress import IPv4Address, IPv6Address, ip_address
from random import Random
from typing import NamedTuple

from kvgossip.model.ids import Address

_PATTERN = re.compile(r"([0-9a-f-]+)\.([0-9a-f]{8})\.nat-([0-9a-f]{6})\.invalid:([0-9]{1,5})")
_IPV4_DASHES = 3


class NatName(NamedTuple):
    ip: IPv4Address | IPv6Address
    token: str
    site: str
    port: int

    @staticmethod
    def create(ip: str, port: int, router: str | None, rng: Random) -> NatName:
        """Make a new name. Without the address of the ``router``, the node is alone at its site."""
        site = rng.randbytes(3) if router is None else blake2b(router.encode(), digest_size=3).digest()
        return NatName(ip_address(ip), rng.randbytes(4).hex(), site.hex(), port)

    @staticmethod
    def parse(address: str) -> NatName | None:
        """Return None for any other kind of address."""
        if (match := _PATTERN.fullmatch(address)) is None:
            return None
        ip, token, site, port = match.groups()
        try:
            parsed = ip_address(ip.replace("-", "." if ip.count("-") == _IPV4_DASHES else ":"))
        except ValueError:
            return None
        return NatName(parsed, token, site, int(port))

    @property
    def address(self) -> Address:
        ip = re.sub("[.:]", "-", self.ip.exploded)
        return Address(f"{ip}.{self.token}.nat-{self.site}.invalid:{self.port}")
