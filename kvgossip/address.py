"""The syntax of ``host:port``, which nodes, clients and commands share.

An IPv6 address is written in brackets. A link-local one ends with its *zone*, the interface through which it
is reached: ``[fe80::1%eth0]:7700``. A URL may have ``%25`` in place of that ``%`` (RFC 6874). The zone means
something only on the local host, so it is no part of a ``Host`` header or of a name in a certificate.
"""

import re
import socket

HOST_PATTERN = r"(?:[\w.-]+|\[[0-9A-Fa-f.]*:[0-9A-Fa-f:.]+(?:%[^\s\[\]/%]+)?\])"
HOST_AND_PORT = rf"{HOST_PATTERN}:\d+"
"""A regular expression, without groups, for an address as ``kvgossip members`` prints it."""


def is_host_and_port(text: str) -> bool:
    return re.fullmatch(HOST_AND_PORT, text) is not None


def split_address(text: str) -> tuple[str, int] | None:
    """Return the host, without brackets and unvalidated, and the port. Return None if there is no port."""
    host, colon, digits = text.rpartition(":")
    if not colon or not digits.isascii() or not digits.isdigit():
        return None
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    return host, int(digits)


def format_host(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def format_address(host: str, port: int) -> str:
    return f"{format_host(host)}:{port}"


def hide_query(url: str) -> str:
    """Replace the query, which may hold a token, by ``***`` for a message."""
    start, _, query = url.partition("?")
    if "@" in query:  # the ? may be in a password, or the @ in a query, so both sides are hidden
        return f"{''.join(start.rpartition('://')[:2])}***@***"
    return f"{start}?***" if query else url


def without_zone(host: str) -> str:
    return host.partition("%")[0] if ":" in host else host


def decode_zone(host: str) -> str:
    """Turn the ``%25eth0`` of a URL into ``%eth0``, unless an interface is called ``25eth0``."""
    address, _, zone = host.partition("%25")
    return f"{address}%{zone}" if ":" in address and zone and not _is_interface(f"25{zone}") else host


def _is_interface(zone: str) -> bool:
    try:
        return bool(socket.if_indextoname(int(zone)) if zone.isdecimal() else socket.if_nametoindex(zone))
    except OSError, OverflowError, ValueError:
        return False
