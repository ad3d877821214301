"""``kvgossip account … --save-credentials``: saves a new token with the nodes' URLs and their CA."""

import os
import socket
import ssl
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.remote.client import Client
from kvgossip.cli.terminal.exit_code import CommandError, usage_error
from kvgossip.cli.terminal.output import escape
from kvgossip.cli.terminal.secret_output import print_secret
from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.runtime.addresses.address_discovery import routable_addresses
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.security.files import write_atomically
from kvgossip.security.tls.certificate_authority import der_certificates

NODES_MAX = 8


def prepare_credentials(path: Path, account: str, nodes: Nodes) -> CredentialsFile:
    """Return the file without its token. Raises ``CommandError``, so call it before the token is created."""
    _check_writable(path, account)
    client = Client(nodes)
    members = client.request_json("GET", "/v1/cluster/members")["members"]
    if not client.pool.node_order.first.is_encrypted:
        raise usage_error("a credentials file needs nodes with TLS: use an https:// URL, or --token instead")
    members.sort(key=lambda member: (not member["is_self"], member["state"] != "alive"))
    endpoints = [
        Endpoint.parse(member["api"])
        for member in members
        if member["api"] and member["state"] != "left" and not member["api"].endswith(":0")
    ]
    # A loopback address leads a client on another host to the wrong node, or to none.
    endpoints = ([endpoint for endpoint in endpoints if not endpoint.is_loopback] or endpoints)[:NODES_MAX]
    endpoints += [fallback for endpoint in endpoints for fallback in _by_address(endpoint)]
    urls = ",".join(dict.fromkeys(f"https://{endpoint.address}" for endpoint in endpoints))
    return CredentialsFile(path, account, urls, token="", ca=_trusted_certificates(nodes))


def save_credentials(file: CredentialsFile, summary: str) -> None:
    """Write the file and print ``summary``. If that fails, print the content, and raise ``CommandError``."""
    try:
        write_atomically(file.path, file.encode())
    except OSError as error:
        print_secret(file.encode().decode(), noun="token", introduction=f"{summary}; save this by hand:")
        raise CommandError(f"{file.path} cannot be written: {error.strerror}") from None
    print(escape(f"{summary}; its credentials are in {file.path}"), flush=True)


def _check_writable(path: Path, account: str) -> None:
    """Refuse to replace anything but the same account's file, whose token may be the only copy."""
    if os.path.lexists(path):
        owner = None
        with suppress(SettingError):
            owner = CredentialsFile.read(path).account if path.is_file() else None
        if owner != account:
            raise usage_error(f"{path} is not a readable credentials file of {account}: name a new file")
    try:
        TemporaryFile(dir=path.parent).close()
    except OSError as error:
        raise usage_error(f"{path} cannot be written: {error.strerror}") from None


def _by_address(endpoint: Endpoint) -> list[Endpoint]:
    """Return the node's IP address, for clients that cannot resolve its name."""
    if endpoint.is_numeric or endpoint.is_loopback:
        return []
    try:
        found = socket.getaddrinfo(endpoint.host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        found = []
    hosts = [str(address[0]) for *_, address in found if not Endpoint(str(address[0]), 0).is_loopback]
    if endpoint.host == socket.gethostname():  # a host's own name often leads to loopback
        hosts += routable_addresses()
    return [endpoint._replace(host=host) for host in hosts[:1]]


def _trusted_certificates(nodes: Nodes) -> str:
    """Return the CAs that this command trusts, without anything else that their file holds."""
    content = nodes.credentials.read_ca()
    if content is None and not nodes.credentials.is_pinned:
        return ""
    certificates = der_certificates(content or b"")
    if not certificates:
        raise usage_error("a credentials file needs the nodes' CA: name a PEM file with --ca-file and --url")
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates))
