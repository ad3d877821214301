"""A common interface to aiohttp's client and server WebSockets, with an immediate ``abort``.

Frame sizes are bounded, and the link handles pings itself. WebSocket compression is off, because links
compress their own frames (``compression.py``). Each side states its compression mode in an upgrade header,
which older releases ignore.

The upgrade request also carries HELLO, the first frame of the peer handshake (``handshake.py``), in a header,
which saves a round trip. The response confirms its receipt. An older release does not confirm it, and then
gets a new HELLO as an ordinary frame.

A node with a secret or a certificate uses TLS (``security/tls/contexts.py``). ``websocket_client.py`` opens
connections, and ``websocket_server.py`` accepts them.
"""

import asyncio
import errno
import socket
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Protocol

from aiohttp import (
    ClientResponse,
    ClientWebSocketResponse,
    WSMessage,
    web,
)

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import resolve_interface_or_subnet
from kvgossip.security.tls.certificate import accepted_certificate_hash, dialed_certificate_hash

OPENING_TIMEOUT_S = 10.0
"""The time allowed from a connection's first byte to an open link, on either side.

Opening a link takes six steps. Each can take half a second on an overloaded host, and a timeout discards all
progress.
"""
CLOSE_TIMEOUT_S = 1.0
PEER_PATH = "/v1/peer"
COMPRESSION_HEADER = "Kvgossip-Compression"
HELLO_HEADER = "Kvgossip-Hello"
_HELLO_ACCEPTED = "accepted"
BACKLOG = 1_024
MESSAGE_BYTES_MAX = FRAME_BYTES_MAX + 1  # aiohttp's limit is exclusive


def bind(endpoint: Endpoint) -> socket.socket:
    """Return a listening socket. Raises ``OSError`` if the address is in use or is not local.

    An empty host or ``::`` binds all IPv4 and IPv6 addresses. If a name resolves to several hosts, as a
    service name does, its first local address is bound.
    """
    host = resolve_interface_or_subnet(endpoint.host) or endpoint.host
    if host in ("", "::"):
        if socket.has_dualstack_ipv6():
            return socket.create_server(
                ("", endpoint.port), family=socket.AF_INET6, dualstack_ipv6=True, backlog=BACKLOG
            )
        host = "0.0.0.0"
    infos = socket.getaddrinfo(host, endpoint.port, type=socket.SOCK_STREAM)
    for family, *_, sockaddr in infos:
        try:
            return socket.create_server((str(sockaddr[0]), endpoint.port), family=family, backlog=BACKLOG)
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise
    raise OSError(errno.EADDRNOTAVAIL, f"{endpoint.host} does not resolve to an address of this host")


class PeerSocket(Protocol):
    """An inbound or outbound WebSocket, for use by one reader task and one writer task."""

    offered_compression: str
    """The compression mode that the peer offered, or empty if it offered none."""
    early_hello: bytes
    """The dialer's HELLO frame if it was accepted from the upgrade request, or else empty."""

    async def receive(self) -> WSMessage: ...

    async def send_bytes(self, data: bytes) -> None:
        """Send a binary frame, waiting if the transport applies backpressure."""
        ...

    async def ping(self, message: bytes = b"") -> None: ...

    async def pong(self, message: bytes = b"") -> None: ...

    async def close(self) -> bool: ...

    def abort(self) -> None:
        """Drop the connection at once, with everything that is not sent yet."""
        ...

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return transport information such as ``socket``, or ``default`` once it is closed."""
        ...

    @property
    def certificate_hash(self) -> bytes:
        """The SHA-256 of the acceptor's certificate as this side sees it, or empty without TLS."""
        ...


class DialedSocket(ClientWebSocketResponse):
    """The ``PeerSocket`` of an outbound connection."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Called by aiohttp, which passes the upgrade response among ``args``."""
        super().__init__(*args, **kwargs)
        self._upgrade_response = next(arg for arg in args if isinstance(arg, ClientResponse))
        self.offered_compression = self._upgrade_response.headers.get(COMPRESSION_HEADER, "")
        is_accepted = self._upgrade_response.headers.get(HELLO_HEADER) == _HELLO_ACCEPTED
        self.early_hello = _read_hello(self._upgrade_response.request_info.headers) if is_accepted else b""
        connection = self._upgrade_response.connection
        self.transport = None if connection is None else connection.transport
        """None if the connection was lost at once."""

    def abort(self) -> None:
        abort_transport(self.transport)
        self._upgrade_response.close()  # otherwise aiohttp keeps the connection and warns later

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        with _ignore_closed_transport():
            return super().get_extra_info(name, default)
        return default

    @property
    def certificate_hash(self) -> bytes:
        return dialed_certificate_hash(self.get_extra_info)


class AcceptedSocket(web.WebSocketResponse):
    """The ``PeerSocket`` of an inbound connection."""

    def __init__(self, request: web.BaseRequest) -> None:
        """``request`` is the HTTP upgrade request."""
        super().__init__(
            timeout=CLOSE_TIMEOUT_S, autoping=False, compress=False, max_msg_size=MESSAGE_BYTES_MAX
        )
        self.request = request
        self.offered_compression = request.headers.get(COMPRESSION_HEADER, "")
        self.early_hello = _read_hello(request.headers)
        if self.early_hello:
            self.headers[HELLO_HEADER] = _HELLO_ACCEPTED

    def abort(self) -> None:
        abort_transport(self.request.transport)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        with _ignore_closed_transport():
            return super().get_extra_info(name, default)
        return default

    @property
    def certificate_hash(self) -> bytes:
        return accepted_certificate_hash(self.get_extra_info)

    @property
    def dialed_address(self) -> str:
        """The address that the peer reports having dialed, which may belong to a NAT router."""
        return self.request.headers.get("Host", "")


def _read_hello(headers: Mapping[str, str]) -> bytes:
    """The frame in the headers of an upgrade request. Empty if there is none, or if it is not Base64."""
    try:
        return b64decode(headers.get(HELLO_HEADER, ""), validate=True)
    except ValueError:
        return b""


def abort_transport(transport: asyncio.Transport | None) -> None:
    if transport is not None:
        with _ignore_closed_transport():
            transport.abort()


def _ignore_closed_transport() -> suppress:
    """Ignore the error of a TLS transport that was closed by both sides.

    asyncio detaches such a transport from its connection, after which its methods raise ``AttributeError``.
    """
    return suppress(AttributeError)
