"""aiohttp's WebSockets as the links use them: one shape for both sides, and an ``abort`` that does not wait.

Frames are bounded, and pings are left to the link. The listener has no other purpose than peers: a connection
that has not become a link in ``OPENING_TIMEOUT_S`` is aborted, whatever it did or did not send, and of
connections that are still opening only the newest ``OPENINGS_MAX`` are kept.

WebSocket compression is off, because links compress for themselves (``compression.py``). Each side states its
mode in a header of the upgrade, which older releases ignore.

The upgrade request also carries the first frame of the handshake in a header, which saves a round trip. The
response confirms that. An older release does not, and then gets a new HELLO as an ordinary frame.

With a secret or a certificate all of this goes through TLS (``security/tls/contexts.py``). As long as there may
be nodes without it, a node dials with TLS first, and then without, and it accepts both.
"""

import asyncio
import errno
import logging
import socket
import ssl
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Protocol

from aiohttp import (
    ClientConnectorCertificateError,
    ClientConnectorDNSError,
    ClientConnectorError,
    ClientError,
    ClientResponse,
    ClientSession,
    ClientSSLError,
    ClientTimeout,
    ClientWebSocketResponse,
    ClientWSTimeout,
    ServerDisconnectedError,
    TCPConnector,
    TraceConfig,
    TraceRequestRedirectParams,
    WSMessage,
    WSServerHandshakeError,
    web,
)
from aiohttp.abc import AbstractResolver, ResolveResult

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.errors import PEER_PORT_BANNER
from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import is_public_address, resolve_interface_or_subnet
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.invitations.server import INVITATIONS_PATH, InvitationServer
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.remote_lookup import NAMES_PATH, RemoteNameLookup
from kvgossip.security.tls.acceptor import TlsAcceptor, limit_write_buffer
from kvgossip.security.tls.certificate import accepted_certificate_hash, dialed_certificate_hash
from kvgossip.security.tls.contexts import PortTls

CONNECT_TIMEOUT_S = 3.0
"""Linux repeats a request to connect every second; before version 6.5, after one and three seconds. A node
that is itself a second late must not take that for silence."""
OPENING_TIMEOUT_S = 10.0
"""From the first byte of a connection to its link, on either side. On a starved machine each of the six steps
takes half a second, and a try that is given up before its end must begin again."""
CLOSE_TIMEOUT_S = 1.0
PENDING_CONNECTIONS_MAX = 128
"""Connections of strangers that are held at a time. Each may make us hold one frame."""
PEER_PATH = "/v1/peer"
COMPRESSION_HEADER = "Kvgossip-Compression"
HELLO_HEADER = "Kvgossip-Hello"
_HELLO_ACCEPTED = "accepted"
_TLS_CLOSED_MESSAGE = (
    "the TLS connection was closed; check that this node's certificate is valid and signed by the peer's"
    " --tls-ca, and that nothing between the nodes breaks TLS"
)
_REMEDIES = {
    9: "correct whichever clock is wrong",
    10: "renew it there, or correct the clock of this node",
    18: "give it one that this node's --tls-ca has signed",
}
"""By the reason for which OpenSSL refuses a certificate: it is not valid yet, or no longer, or signed by
itself."""
_NOT_FOUND_BODY = f"{PEER_PORT_BANNER} Clients use the address of --listen, by default port 7700.\n"
BACKLOG = 1_024
_MESSAGE_BYTES_MAX = FRAME_BYTES_MAX + 1  # aiohttp refuses what is not below its limit

_disabled_logger = logging.getLogger("kvgossip.peer_listener")
_disabled_logger.disabled = True  # strangers' malformed requests are counted, not written to the log


def bind(endpoint: Endpoint) -> socket.socket:
    """A listening socket. Raises ``OSError``: the address is in use, or not of this machine.

    An empty host and ``::`` stand for all addresses of both families. A name may stand for several machines,
    as the name of a service does. Then the first of its addresses that belongs to this machine is bound.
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
    """A WebSocket of either side. ``receive`` is for one task at a time, and sending for one other."""

    offered_compression: str
    """The peer's compression mode, as it has stated it; empty if it has stated none."""
    early_hello: bytes
    """The dialler's HELLO frame if the acceptor has taken it from the upgrade request; otherwise empty."""

    async def receive(self) -> WSMessage: ...

    async def send_bytes(self, data: bytes) -> None:
        """Returns once the transport takes more."""
        ...

    async def ping(self, message: bytes = b"") -> None: ...

    async def pong(self, message: bytes = b"") -> None: ...

    async def close(self) -> bool: ...

    def abort(self) -> None:
        """Drop the connection at once, with everything that is not sent yet."""
        ...

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """What asyncio knows of the transport, such as ``socket``; ``default`` once it is gone."""
        ...

    @property
    def certificate_hash(self) -> bytes:
        """SHA-256 of the accepting side's certificate, as this side sees it; nothing without TLS."""
        ...


class DialedSocket(ClientWebSocketResponse):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """``given`` by aiohttp: among others, the answer that opened the WebSocket."""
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
        self._upgrade_response.close()  # else aiohttp keeps the connection, and complains when it finds that out

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        with _ignore_closed_transport():
            return super().get_extra_info(name, default)
        return default

    @property
    def certificate_hash(self) -> bytes:
        return dialed_certificate_hash(self.get_extra_info)


class AcceptedSocket(web.WebSocketResponse):
    def __init__(self, request: web.BaseRequest) -> None:
        """``request``: the one that opens it."""
        super().__init__(
            timeout=CLOSE_TIMEOUT_S, autoping=False, compress=False, max_msg_size=_MESSAGE_BYTES_MAX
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
        """The address that the peer says it has dialled, which may be that of a router in between."""
        return self.request.headers.get("Host", "")


class _ResolverAdapter(AbstractResolver):
    """Gives aiohttp the addresses that ``Names`` finds.

    One that ``shuns_internet`` leaves out those on the internet, if there are others.
    """

    def __init__(self, resolver: DnsResolver, *, rejects_public_peers: bool) -> None:
        self._resolver = resolver
        self._rejects_public_peers = rejects_public_peers

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        addresses = await self._resolver.resolve_or_cached(host)
        private = [address for address in addresses if not is_public_address(address)]
        return [
            ResolveResult(
                hostname=host,
                host=ip,
                port=port,
                family=socket.AF_INET6 if ":" in ip else socket.AF_INET,
                proto=socket.IPPROTO_TCP,
                flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            )
            for ip in (private if private and self._rejects_public_peers else addresses)
        ]

    async def close(self) -> None:
        """Nothing is held."""


async def _reject_redirect(
    session: ClientSession, context: object, redirect: TraceRequestRedirectParams
) -> None:
    """A peer is where its address says. What is no peer must not choose where this node sends requests."""
    response = redirect.response
    response.close()
    raise WSServerHandshakeError(
        response.request_info,
        response.history,
        message="Invalid response status",
        status=response.status,
        headers=response.headers,
    )


class WrongPortError(ClientError):
    """Something answers at the address, and it is not the port of a node for other nodes."""


class TlsConnectError(ClientError):
    """A connection with TLS did not open. The message says what to look at."""


class TlsClosedError(TlsConnectError):
    """A connection with TLS was closed before it was open. That node may just be stopping."""


class PeerDialer:
    """Opens WebSockets to peer listeners, with ``tls`` if there is any. Names are resolved anew each time."""

    def __init__(
        self,
        resolver: DnsResolver,
        tls: PortTls | None = None,
        *,
        rejects_public_peers: bool = False,
        compression: Compression = Compression.NEVER,
        make_hello: Callable[[bool], bytes] | None = None,
    ) -> None:
        """``make_hello`` returns a HELLO frame with a new nonce. It is told whether TLS will be used."""
        self._make_hello = make_hello
        self._tls = tls
        self._compression = compression
        redirects = TraceConfig()
        redirects.on_request_redirect.append(_reject_redirect)
        self._session = ClientSession(
            connector=TCPConnector(
                limit=0,
                use_dns_cache=False,
                resolver=_ResolverAdapter(resolver, rejects_public_peers=rejects_public_peers),
            ),
            timeout=ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S),
            ws_response_class=DialedSocket,
            trace_configs=[redirects],
        )

    async def connect(self, address: Address) -> PeerSocket:
        """Raises ``EndpointError``, ``aiohttp.ClientError``, ``OSError`` or ``TimeoutError``."""
        endpoint = Endpoint.parse_remote(address)  # a subnet in a URL would be another host, and a path
        if self._tls is None:
            return await self._connect(endpoint, None)
        try:
            try:
                return await self._connect(endpoint, self._tls.client_context)
            except TlsClosedError:
                return await self._connect(endpoint, self._tls.client_context)
        except TlsConnectError:
            if self._tls.is_required:
                raise
            return await self._connect(endpoint, None)

    async def _connect(self, endpoint: Endpoint, context: ssl.SSLContext | None) -> PeerSocket:
        headers = {COMPRESSION_HEADER: self._compression.value}
        if self._make_hello is not None:
            headers[HELLO_HEADER] = b64encode(self._make_hello(context is not None)).decode()
        try:
            sock = await self._session.ws_connect(
                f"{'http' if context is None else 'https'}://{endpoint}{PEER_PATH}",
                ssl=context or True,
                headers=headers,
                timeout=ClientWSTimeout(ws_close=CLOSE_TIMEOUT_S),
                autoping=False,
                compress=0,
                max_msg_size=_MESSAGE_BYTES_MAX,
            )
        except ClientConnectorDNSError as error:
            raise error.os_error from None  # it says which name, and why
        except ClientSSLError as error:
            raise TlsConnectError(_describe_tls_error(error)) from None
        except WSServerHandshakeError as error:
            raise WrongPortError(_describe_wrong_port(error)) from None
        except ClientConnectorError as error:
            if isinstance(error.os_error, ConnectionResetError):  # not refused: TLS had begun
                raise TlsClosedError(_TLS_CLOSED_MESSAGE) from None
            raise
        except ServerDisconnectedError as error:
            if context is not None:
                raise TlsClosedError(_TLS_CLOSED_MESSAGE) from None
            raise ConnectionResetError(str(error)) from None
        assert isinstance(sock, DialedSocket)
        tcp.tune(sock.get_extra_info("socket"))
        transport = sock.transport
        if context is not None and transport is not None:
            limit_write_buffer(transport)
        return sock

    async def close(self) -> None:
        await self._session.close()


class PeerListener:
    """Accepts WebSockets from peers and hands each to ``accept``, which owns it until it returns.

    ``accept`` also gets the address it came from, and a function to call once it has become a link. Peers may
    also ask for the addresses of a name: ``question`` answers them. ``inviting`` answers machines that have
    an invitation, if this node can make any.
    """

    def __init__(
        self,
        accept: Callable[[AcceptedSocket, str, Callable[[], None]], Awaitable[None]],
        remote_lookup: RemoteNameLookup,
        tls: PortTls | None = None,
        invitation_server: InvitationServer | None = None,
        *,
        compression: Compression,
    ) -> None:
        self._compression = compression
        self._tls = tls
        self._invitation_server = invitation_server
        self._accept = accept
        self._remote_lookup = remote_lookup
        self._server = web.Server(self._handle, access_log=None, logger=_disabled_logger, tcp_keepalive=False)
        self._acceptor: asyncio.Server | TlsAcceptor | None = None
        self._pending: dict[web.RequestHandler, asyncio.TimerHandle] = {}
        self._failed_count = 0

    @property
    def failed_count(self) -> int:
        """Connections that never became a link: too slow, not a WebSocket, or refused."""
        tls_failures = self._acceptor.failed_count if isinstance(self._acceptor, TlsAcceptor) else 0
        return self._failed_count + tls_failures

    async def start(self, sock: socket.socket) -> None:
        """Take connections from ``sock``, which is bound and listening."""
        tls = self._tls
        if tls is None:
            loop = asyncio.get_running_loop()
            self._acceptor = await loop.create_server(self._new_connection, sock=sock, backlog=BACKLOG)
            return
        self._acceptor = TlsAcceptor(
            sock,
            self._new_connection,
            context=lambda: tls.server_context,
            pending_max=PENDING_CONNECTIONS_MAX,
            handshake_timeout_s=OPENING_TIMEOUT_S,
            shutdown_timeout_s=CLOSE_TIMEOUT_S,
        )

    async def stop(self) -> None:
        """Take no more connections, and end those that are left, within ``CLOSE_TIMEOUT_S``."""
        if self._acceptor is not None:
            self._acceptor.close()
        if isinstance(self._acceptor, TlsAcceptor):
            await self._acceptor.drain(0)
        for connection, timer in self._pending.items():
            timer.cancel()
            abort_transport(connection.transport)
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self._server.shutdown(timeout=CLOSE_TIMEOUT_S)

    def _new_connection(self) -> web.RequestHandler:
        connection = self._server()
        loop = asyncio.get_running_loop()
        self._pending[connection] = loop.call_later(OPENING_TIMEOUT_S, self._abort_pending, connection)
        if len(self._pending) > PENDING_CONNECTIONS_MAX:
            self._abort_pending(next(iter(self._pending)))
        return connection

    def _abort_pending(self, connection: web.RequestHandler) -> None:
        if connection in self._pending:
            self._cancel_timeout(connection)
            self._failed_count += 1
            # Not at once: of connections that are accepted in one turn, the first have no transport yet.
            asyncio.get_running_loop().call_soon(lambda: abort_transport(connection.transport))

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        sock = AcceptedSocket(request)
        is_browser = "Origin" in request.headers  # a page may open a WebSocket anywhere; no node sends this
        lacks_tls = self._tls is not None and self._tls.is_required and not request.secure
        response = None
        if request.path.startswith(NAMES_PATH) and not is_browser and not lacks_tls:
            response = await self._remote_lookup.handle_request(request)
        elif (
            request.path.startswith(INVITATIONS_PATH)
            and not is_browser
            and self._invitation_server is not None
        ):
            response = await self._invitation_server.handle_request(request)
        if response is not None:
            self._cancel_timeout(request.protocol)
            return response
        if is_browser or request.path != PEER_PATH or not sock.can_prepare(request):
            return web.Response(status=404, text=_NOT_FOUND_BODY)
        sock.headers[COMPRESSION_HEADER] = self._compression.value
        await sock.prepare(request)
        tcp.tune(sock.get_extra_info("socket"))
        await self._accept(sock, request.remote or "unknown", lambda: self._cancel_timeout(request.protocol))
        return sock

    def _cancel_timeout(self, connection: web.RequestHandler) -> None:
        """``connection`` is no longer opening: stop its timer."""
        timer = self._pending.pop(connection, None)
        if timer is not None:
            timer.cancel()


def _read_hello(headers: Mapping[str, str]) -> bytes:
    """The frame in the headers of an upgrade request. Empty if there is none, or if it is not Base64."""
    try:
        return b64decode(headers.get(HELLO_HEADER, ""), validate=True)
    except ValueError:
        return b""


def _describe_tls_error(error: ClientSSLError) -> str:
    if isinstance(error, ClientConnectorCertificateError):
        cause = error.certificate_error
        detail = getattr(cause, "verify_message", None) or str(cause)
        remedy = _REMEDIES.get(getattr(cause, "verify_code", 0), "compare --tls-ca on both")
        return f"this node does not accept its certificate ({detail}); {remedy}"
    return (
        "it does not use TLS; give it --tls-cert, and run this node with --tls allow until all nodes have a"
        " certificate"
    )


def _describe_wrong_port(error: WSServerHandshakeError) -> str:
    """What is at an address that refused to open a WebSocket."""
    content_type = error.headers.get("Content-Type", "") if error.headers is not None else ""
    if content_type.startswith("application/problem+json"):
        return "that is a node's client port; use its peer port, by default 7701"
    return f"the server there is not a kvgossip node (HTTP status {error.status}); correct the address"


def abort_transport(transport: asyncio.Transport | None) -> None:
    if transport is not None:
        with _ignore_closed_transport():
            transport.abort()


def _ignore_closed_transport() -> suppress:
    """Ignore the error of a TLS transport that was closed by both sides.

    asyncio detaches such a transport from its connection, after which its methods raise ``AttributeError``.
    """
    return suppress(AttributeError)
