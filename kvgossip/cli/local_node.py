"""The node of this machine, which a command means if nobody names another one.

It has the settings that ``kvgossip serve`` finds in the same environment and file. So commands in a container
reach their node without further settings, whatever its port and its certificate are.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from kvgossip.cli.flags.arguments import DEFAULT_URL

_EVERYWHERE = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "[::]": "[::1]"}


class ThisMachine(NamedTuple):
    url: str
    certificate: Path | None
    """The one that the node shows."""


def node_of(settings: Mapping[str, object], *, has_authority: bool) -> ThisMachine:
    """``settings``: those that are set. An address on which no node could listen is ignored.

    ``has_authority``: the user names one, and so expects that the node has a certificate.
    """
    certificate = settings.get("tls_cert")
    assert certificate is None or isinstance(certificate, Path)
    host, _, port = str(settings.get("listen", "")).strip().rpartition(":")
    address = DEFAULT_URL.removeprefix("http://")
    if port.isdigit() and int(port):
        address = f"{_EVERYWHERE.get(host) or _address_of(host)}:{port}"
    scheme = "https" if certificate or has_authority else "http"
    return ThisMachine(f"{scheme}://{address}", certificate)


def _address_of(host: str) -> str:
    """``host``, or the address that it stands for as the name of an interface, or as a subnet."""
    from kvgossip.runtime.addresses.interfaces import address_meant_by

    try:
        found = address_meant_by(host.strip("[]"))
    except (OSError, ValueError):
        return host
    if found is None:
        return host
    return f"[{found}]" if ":" in found else found
