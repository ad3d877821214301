"""The node of this machine, which a command means if nobody names another one.

It has the settings that ``kvgossip serve`` finds in the same environment and file. So commands in a container
reach their node without further settings, whatever its port and its certificate are.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from kvgossip.cli.flags.arguments import DEFAULT_URL

_LOOPBACK_FOR_WILDCARD = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "[::]": "[::1]"}


class LocalNode(NamedTuple):
    url: str
    certificate: Path | None
    """The one that the node shows."""


def find_local_node(settings: Mapping[str, object], *, has_ca_file: bool) -> LocalNode:
    """``settings``: those that are set. An address on which no node could listen is ignored.

    ``has_authority``: the user names one, and so expects that the node has a certificate.
    """
    certificate = settings.get("tls_cert")
    assert certificate is None or isinstance(certificate, Path)
    host, _, port = str(settings.get("listen", "")).strip().rpartition(":")
    address = DEFAULT_URL.removeprefix("http://")
    if port.isdigit() and int(port):
        address = f"{_LOOPBACK_FOR_WILDCARD.get(host) or _address_of(host)}:{port}"
    scheme = "https" if certificate or has_ca_file else "http"
    return LocalNode(f"{scheme}://{address}", certificate)


def _address_of(host: str) -> str:
    """``host``, or the address that it stands for as the name of an interface, or as a subnet."""
    from kvgossip.runtime.addresses.interfaces import resolve_interface_or_subnet

    try:
        address = resolve_interface_or_subnet(host.strip("[]"))
    except (OSError, ValueError):
        return host
    if address is None:
        return host
    return f"[{address}]" if ":" in address else address
