"""Parses web origins (``scheme://host[:port]``) and ``Host`` headers (``host[:port]``).

Both are normalized as in browsers. Comparison ignores case, the scheme's default port, a trailing dot in a
name, and different spellings of the same IPv6 address.

Source: RFC 6454, sections 4 and 6 (the origin of a URL and its serialization).
"""

import re
from ipaddress import ip_address
from typing import NamedTuple

from kvgossip.address import format_host, hide_query
from kvgossip.errors import LocalError
from kvgossip.runtime.addresses.endpoint import PORT_MAX, Endpoint

_HOST = re.compile(
    r"(?:\[([0-9A-Fa-f:.]{2,45})(?:%[\w.-]{1,32})?\]|([0-9A-Za-z._-]{1,254}))(?::([0-9]{0,5}))?"
)
"""The groups are an IPv6 address without its zone, or else a name or IPv4 address, and then the port."""
_ORIGIN = re.compile(r"([A-Za-z][A-Za-z0-9+.-]{0,63})://([^/?#]*)(.*)", re.DOTALL)
"""The groups are the scheme, ``host[:port]``, and any path, query or fragment."""
_PRIVATE_DOMAINS = (".internal", ".svc", ".svc.cluster.local")
"""Nobody can register a name under these. Docker and Podman name the host there, and Kubernetes Services."""
_DEFAULT_PORTS = {"http": 80, "https": 443}


class OriginError(LocalError):
    """A string is not a valid, specific origin. State is unchanged."""


class Host(NamedTuple):
    """A host name or an IP address without brackets, and an optional port."""

    name: str
    port: int | None

    @staticmethod
    def parse(text: str) -> Host | None:
        """Parse ``host[:port]``. Return None if it is malformed."""
        match = _HOST.fullmatch(text)
        if match is None:
            return None
        address, name, digits = match.groups()
        port = int(digits) if digits else None
        if port is not None and port > PORT_MAX:
            return None
        if name is not None:
            name = name.lower().removesuffix(".")
            return Host(name, port) if name else None
        try:
            return Host(str(ip_address(address)), port)
        except ValueError:
            return None

    @property
    def is_rebinding_safe(self) -> bool:
        """True for an IP address, ``localhost`` or a private domain, which DNS rebinding cannot redirect."""
        name = self.name
        return name == "localhost" or name.endswith(_PRIVATE_DOMAINS) or Endpoint(name, 0).is_numeric


class WebOrigin(NamedTuple):
    """A web origin. ``port`` is None only if the scheme has no default, as for browser extensions."""

    scheme: str
    name: str
    port: int | None

    @staticmethod
    def parse(text: str) -> WebOrigin:
        """Parse an origin. Raises ``OriginError``, whose message says what to write instead."""
        if text == "*":
            raise OriginError(
                "'*' would let every web page write to this node: list each origin, such as"
                " https://app.example"
            )
        if text == "null":
            raise OriginError(
                "'null' matches every page without an origin: serve the page from a host, and allow that"
                " origin"
            )
        match = _ORIGIN.fullmatch(text)
        host = Host.parse(match[2]) if match else None
        if match is None or host is None:
            raise OriginError(
                f"{hide_query(text)!r} is not an origin: write scheme://host or scheme://host:port, such as"
                " https://app.example"
            )
        scheme = match[1].lower()
        origin = WebOrigin(scheme, host.name, _DEFAULT_PORTS.get(scheme) if host.port is None else host.port)
        if match[3]:
            raise OriginError(f"{hide_query(text)!r} contains more than an origin: write {origin}")
        return origin

    def matches_host(self, host: Host) -> bool:
        """True if the page comes from ``host``, by HTTP or (through a proxy) by HTTPS."""
        port = _DEFAULT_PORTS.get(self.scheme) if host.port is None else host.port
        return self.scheme in _DEFAULT_PORTS and (self.name, self.port) == (host.name, port)

    def __str__(self) -> str:
        name = format_host(self.name)
        is_default_port = self.port == _DEFAULT_PORTS.get(self.scheme)
        return f"{self.scheme}://{name}" if is_default_port else f"{self.scheme}://{name}:{self.port}"
