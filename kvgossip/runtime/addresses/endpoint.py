"""Parses and formats ``host:port`` addresses.

A host is a DNS name, an IPv4 address, or an IPv6 address in brackets: ``[::1]:7701``. An empty host,
``0.0.0.0`` and ``[::]`` are wildcards, which are valid only for listening. A local address may also be given
as a network interface or a subnet: ``eth0:7701``, ``10.0.0.0/8:7701``, ``[fd00::/8]:7701``.
"""

import re
from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from socket import NI_NUMERICHOST, NI_NUMERICSERV, getnameinfo, socket
from typing import NamedTuple

from kvgossip.address import format_address, hide_query, split_address
from kvgossip.errors import LocalError
from kvgossip.model.ids import Address
from kvgossip.model.member import ADDRESS_CHARS_MAX
from kvgossip.model.nat_name import NatName

PORT_MAX = 65_535
PEER_PORT = 7701


LOOPBACK_ONLY = f"127.0.0.1:{PEER_PORT}"
ALL_INTERFACES = f"[::]:{PEER_PORT}"
"""A dual-stack wildcard, which also accepts IPv4."""
_INVALID_HOST_CHARS = "[]/@?#;,| "
_WILDCARDS = frozenset(("", "0.0.0.0", "::"))
_LOOPBACK_NAMES = frozenset(("localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback"))


class EndpointError(LocalError):
    """A string is not a valid ``host:port`` address. State is unchanged."""


class Endpoint(NamedTuple):
    """A host and a port. ``host`` has no brackets. Port 0 means any free port, when listening."""

    host: str
    port: int

    @staticmethod
    def parse(text: str) -> Endpoint:
        """Parse ``host:port``. A NAT name yields its private address. Raises ``EndpointError``."""
        text = text.strip()
        if (name := NatName.parse(text)) is not None:
            text = format_address(str(name.ip), name.port)
        _check_single_address(text)
        parts = split_address(text)
        if parts is None:
            raise EndpointError(f"{text!r} is not an address: write host:port, such as 127.0.0.1:7701")
        host, port = parts
        if port > PORT_MAX:
            raise EndpointError(f"{text!r}: the port is above {PORT_MAX}")
        if ":" in host and not text.startswith(f"[{host}]"):
            if _is_ipv6(host) or _is_ipv6(text):
                raise EndpointError(f"{text!r}: write an IPv6 address in brackets, such as [::1]:7701")
            raise EndpointError(f"{text!r} has several colons: write host:port, such as 127.0.0.1:7701")
        if len(text) > ADDRESS_CHARS_MAX:
            raise EndpointError(
                f"the address has {len(text)} characters: at most {ADDRESS_CHARS_MAX} are allowed"
            )
        is_subnet = "/" in host and _is_subnet(host)
        invalid_char = next(
            (char for char in host if not char.isprintable() or char in _INVALID_HOST_CHARS), None
        )
        if invalid_char is not None and not is_subnet:
            raise EndpointError(f"{text!r}: a host name cannot contain the character {invalid_char!r}")
        return Endpoint(host, port)

    @staticmethod
    def parse_remote(text: str) -> Endpoint:
        """Parse an address to connect to. Raises ``EndpointError``, also for a listen-only address."""
        endpoint = Endpoint.parse(text)
        if endpoint.is_subnet:
            raise EndpointError(f"{text!r} is a subnet: list the nodes in it instead")
        if endpoint.is_wildcard or not endpoint.port:
            raise EndpointError(f"{text!r} is not a reachable address: give a host and a port")
        return endpoint

    @staticmethod
    def parse_seed(text: str) -> Endpoint:
        """Parse a seed address, whose port defaults to ``PEER_PORT``.

        An IPv6 address without a port needs no brackets. Raises ``EndpointError``.
        """
        text = text.strip()
        if ":" not in text and re.search(r"[\s;|]", text):
            raise EndpointError(f"{text!r} is more than one address: separate seeds by commas")
        host, colon, last = text.rpartition(":")
        if _is_ipv6(text):
            # For example, ``::1:7701`` is a valid address, but may also mean ``::1`` with a port.
            if _is_ipv6(host) and last.isdigit():
                raise EndpointError(f"{text!r} is ambiguous: write [{host}]:{last} or [{text}]")
            text = f"[{text}]:{PEER_PORT}"
        elif text and (not colon or text.endswith("]")):
            text = f"{text}:{PEER_PORT}"
        return Endpoint.parse_remote(text)

    @staticmethod
    def from_socket(sock: socket) -> Endpoint:
        sockaddr = sock.getsockname()
        has_zone = len(sockaddr) > 3 and sockaddr[3]
        host = getnameinfo(sockaddr, NI_NUMERICHOST | NI_NUMERICSERV)[0] if has_zone else sockaddr[0]
        return Endpoint(host, sockaddr[1])

    @property
    def is_wildcard(self) -> bool:
        return self.host in _WILDCARDS

    @property
    def is_numeric(self) -> bool:
        try:
            ip_address(self.host)
        except ValueError:
            return False
        return True

    @property
    def is_loopback(self) -> bool:
        """True if only this machine can connect to it."""
        if self.is_numeric:
            return ip_address(self.host).is_loopback
        name = self.host.rstrip(".").lower()
        return name in _LOOPBACK_NAMES or name.endswith(".localhost")

    @property
    def is_subnet(self) -> bool:
        return "/" in self.host

    @property
    def address(self) -> Address:
        return Address(str(self))

    def __str__(self) -> str:
        return format_address(self.host, self.port)


def is_loopback_address(address: str) -> bool:
    """Return True if ``address`` is a loopback ``host:port``. Malformed input returns False."""
    try:
        return Endpoint.parse(address).is_loopback
    except EndpointError:
        return False


def choose_peer_listen(seeds: Iterable[str], *, expects_peers: bool) -> str:
    """Return the default listen address for peer connections.

    That is loopback, unless the node has a remote seed, or ``expects_peers`` on other hosts for another
    reason. Seeds are not resolved here, so that startup does not depend on DNS.
    """
    has_remote_seed = any(not Endpoint.parse_seed(seed).is_loopback for seed in seeds)
    return ALL_INTERFACES if expects_peers or has_remote_seed else LOOPBACK_ONLY


def _is_subnet(host: str) -> bool:
    try:
        ip_network(host, strict=False)
    except ValueError:
        return False
    return True


def _check_single_address(text: str) -> None:
    """Raise ``EndpointError`` if ``text`` is a URL, or several addresses."""
    if "?" in text:
        raise EndpointError(f"{hide_query(text)!r} has a query: write only host:port, such as 127.0.0.1:7701")
    scheme, is_url, rest = text.partition("://")
    if is_url:
        authority = rest.partition("/")[0] or "127.0.0.1:7701"
        raise EndpointError(f"{text!r} is a URL: write it without {scheme}://, such as {authority}")
    first, *others = re.split(r"[\s;,|]+", text)
    if ":" in first and others:
        raise EndpointError(f"{text!r} is more than one address: name one, or separate seeds by commas")


def _is_ipv6(text: str) -> bool:
    try:
        return ip_address(text).version == 6
    except ValueError:
        return False
