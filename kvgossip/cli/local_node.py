"""Locates the node on this host, which commands connect to if no URL is configured.

The address comes from the settings that ``kvgossip serve`` would read from the same environment and file.
Commands in a container therefore reach their node without configuration, whatever its port and certificate.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from kvgossip.address import format_address, split_address
from kvgossip.cli.flags.arguments import DEFAULT_URL
lazy from kvgossip.runtime.addresses.address_discovery import resolve_interface_or_subnet

_LOOPBACK_FOR_WILDCARD = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


class LocalNode(NamedTuple):
    url: str
    certificate: Path | None


def find_local_node(settings: Mapping[str, object], *, has_ca_file: bool) -> LocalNode:
    """Derive the node's URL from its non-default ``settings``, ignoring an invalid listen address.

    ``has_ca_file`` means that the user configured a CA, and therefore expects HTTPS.
    """
    certificate = settings.get("tls_cert")
    assert certificate is None or isinstance(certificate, Path)
    host, port = split_address(str(settings.get("listen", "")).strip()) or ("", 0)
    address = DEFAULT_URL.removeprefix("http://")
    if port:
        address = format_address(_LOOPBACK_FOR_WILDCARD.get(host) or _address_of(host), port)
    scheme = "https" if certificate or has_ca_file else "http"
    return LocalNode(f"{scheme}://{address}", certificate)


def _address_of(host: str) -> str:
    """Resolve an interface name or subnet to a local address. Return any other host unchanged."""
    try:
        return resolve_interface_or_subnet(host) or host
    except OSError, ValueError:
        return host
