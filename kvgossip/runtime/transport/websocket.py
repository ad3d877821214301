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
from kvgossip.errors import ONLY_NODES
from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import address_meant_by, is_on_internet
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.invitations.server import INVITATIONS_PATH, Inviting
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.remote_lookup import NAMES_PATH, NameQuestion
from kvgossip.security.tls.acceptor import TlsAcceptor, limit_backlog
from kvgossip.security.tls.certificate import hash_seen_by_acceptor, hash_seen_by_dialler
from kvgossip.security.tls.contexts import PortTls

CONNECT_TIMEOUT_S = 3.0
"""Linux repeats a request to connect every second; before version 6.5, after one and three seconds. A node
that is itself a second late must not take that for silence."""
OPENING_TIMEOUT_S = 10.0
"""From the first byte of a connection to its link, on either side. On a starved machine each of the six steps
takes half a second, and a try that is given up before its end must begin again."""
CLOSE_TIMEOUT_S = 1.0
OPENINGS_MAX = 128
"""Connections of strangers that are held at a time. Each may make us hold one frame."""
PEER_PATH = "/v1/peer"
COMPRESSION_HEADER = "Kvgossip-Compression"
HELLO_HEADER = "Kvgossip-Hello"
_HELLO_ACCEPTED = "accepted"
_CUT_UNDER_TLS = (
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
_FOR_CLIENTS = f"{ONLY_NODES} Clients use the address of --listen, by default port 7700.\n"
BACKLOG = 1_024
_MESSAGE_BYTES_MAX = FRAME_BYTES_MAX + 1  # aiohttp refuses what is not below its limit

_silent = logging.getLogger("kvgossip.peer_listener")
_silent.disabled = True  # strangers' malformed requests are counted, not written to the log


def bind(endpoint: Endpoint) -> socket.socket:
    """A listening socket. Raises ``OSError``: the address is in use, or not of this machine.

    An empty host and ``::`` stand for all addresses of both families. A name may stand for several machines,
    as the name of a service does. Then the first of its addresses that belongs to this machine is bound.
    """
    host = address_meant_by(endpoint.host) or endpoint.host
    if host in ("", "::"):
        if socket.has_dualstack_ipv6():
            return socket.create_server(
                ("", endpoint.port), family=socket.AF_INET6, dualstack_ipv6=True, backlog=BACKLOG
            )
        host = "0.0.0.0"
    places = socket.getaddrinfo(host, endpoint.port, type=socket.SOCK_STREAM)
    for family, *_, place in places:
        try:
            return socket.create_server((str(place[0]), endpoint.port), family=family, backlog=BACKLOG)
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


class DialledSocket(ClientWebSocketResponse):
    def __init__(self, *given: Any, **named: Any) -> None:
        """``given`` by aiohttp: among others, the answer that opened the WebSocket."""
        super().__init__(*given, **named)
        self._answer = next(one for one in given if isinstance(one, ClientResponse))
        self.offered_compression = self._answer.headers.get(COMPRESSION_HEADER, "")
        is_accepted = self._answer.headers.get(HELLO_HEADER) == _HELLO_ACCEPTED
        self.early_hello = _read_hello(self._answer.request_info.headers) if is_accepted else b""
        connection = self._answer.connection
        self.transport = None if connection is None else connection.transport
        """None if the connection was lost at once."""

    def abort(self) -> None:
        _abort(self.transport)
        self._answer.close()  # else aiohttp keeps the connection, and complains when it finds that out

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        with _unless_closed():
            return super().get_extra_info(name, default)
        return default

    @property
    def certificate_hash(self) -> bytes:
        return hash_seen_by_dialler(self.get_extra_info)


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
        _abort(self.request.transport)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        with _unless_closed():
            return super().get_extra_info(name, default)
        return default

    @property
    def certificate_hash(self) -> bytes:
        return hash_seen_by_acceptor(self.get_extra_info)

    @property
    def dialled(self) -> str:
        """The address that the peer says it has dialled, which may be that of a router in between."""
        return self.request.headers.get("Host", "")


class _Resolver(AbstractResolver):
    """Gives aiohttp the addresses that ``Names`` finds.

    One that ``shuns_internet`` leaves out those on the internet, if there are others.
    """

    def __init__(self, names: Names, *, shuns_internet: bool) -> None:
        self._names = names
        self._shuns_internet = shuns_internet

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        addresses = await self._names.find(host)
        near = [address for address in addresses if not is_on_internet(address)]
        return [
            ResolveResult(
                hostname=host,
                host=found,
                port=port,
                family=socket.AF_INET6 if ":" in found else socket.AF_INET,
                proto=socket.IPPROTO_TCP,
                flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            )
            for found in (near if near and self._shuns_internet else addresses)
        ]

    async def close(self) -> None:
        """Nothing is held."""


async def _refuse_redirect(
    session: ClientSession, context: object, redirect: TraceRequestRedirectParams
) -> None:
    """A peer is where its address says. What is no peer must not choose where this node sends requests."""
    answer = redirect.response
    answer.close()
    raise WSServerHandshakeError(
        answer.request_info,
        answer.history,
        message="Invalid response status",
        status=answer.status,
        headers=answer.headers,
    )


class WrongPortError(ClientError):
    """Something answers at the address, and it is not the port of a node for other nodes."""


class NoTlsError(ClientError):
    """A connection with TLS did not open. The message says what to look at."""


class CutUnderTlsError(NoTlsError):
    """A connection with TLS was closed before it was open. That node may just be stopping."""


class PeerDialler:
    """Opens WebSockets to peer listeners, with ``tls`` if there is any. Names are resolved anew each time."""

    def __init__(
        self,
        names: Names,
        tls: PortTls | None = None,
        *,
        shuns_internet: bool = False,
        compression: Compression = Compression.NEVER,
        make_hello: Callable[[bool], bytes] | None = None,
    ) -> None:
        """``make_hello`` returns a HELLO frame with a new nonce. It is told whether TLS will be used."""
        self._make_hello = make_hello
        self._tls = tls
        self._compression = compression
        redirects = TraceConfig()
        redirects.on_request_redirect.append(_refuse_redirect)
        self._session = ClientSession(
            connector=TCPConnector(
                limit=0, use_dns_cache=False, resolver=_Resolver(names, shuns_internet=shuns_internet)
            ),
            timeout=ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S),
            ws_response_class=DialledSocket,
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
            except CutUnderTlsError:
                return await self._connect(endpoint, self._tls.client_context)
        except NoTlsError:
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
            raise NoTlsError(_why_no_tls(error)) from None
        except WSServerHandshakeError as error:
            raise WrongPortError(_what_answers(error)) from None
        except ClientConnectorError as error:
            if isinstance(error.os_error, ConnectionResetError):  # not refused: TLS had begun
                raise CutUnderTlsError(_CUT_UNDER_TLS) from None
            raise
        except ServerDisconnectedError as error:
            if context is not None:
                raise CutUnderTlsError(_CUT_UNDER_TLS) from None
            raise ConnectionResetError(str(error)) from None
        assert isinstance(sock, DialledSocket)
        tcp.tune(sock.get_extra_info("socket"))
        transport = sock.transport
        if context is not None and transport is not None:
            limit_backlog(transport)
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
        question: NameQuestion,
        tls: PortTls | None = None,
        inviting: Inviting | None = None,
        *,
        compression: Compression,
    ) -> None:
        self._compression = compression
        self._tls = tls
        self._inviting = inviting
        self._accept = accept
        self._question = question
        self._server = web.Server(self._handle, access_log=None, logger=_silent, tcp_keepalive=False)
        self._listening: asyncio.Server | TlsAcceptor | None = None
        self._opening: dict[web.RequestHandler, asyncio.TimerHandle] = {}
        self._openings_failed = 0

    @property
    def openings_failed(self) -> int:
        """Connections that never became a link: too slow, not a WebSocket, or refused."""
        at_the_door = self._listening.failed_count if isinstance(self._listening, TlsAcceptor) else 0
        return self._openings_failed + at_the_door

    async def start(self, sock: socket.socket) -> None:
        """Take connections from ``sock``, which is bound and listening."""
        tls = self._tls
        if tls is None:
            loop = asyncio.get_running_loop()
            self._listening = await loop.create_server(self._new_connection, sock=sock, backlog=BACKLOG)
            return
        self._listening = TlsAcceptor(
            sock,
            self._new_connection,
            context=lambda: tls.server_context,
            openings_max=OPENINGS_MAX,
            opening_timeout_s=OPENING_TIMEOUT_S,
            closing_timeout_s=CLOSE_TIMEOUT_S,
        )

    async def stop(self) -> None:
        """Take no more connections, and end those that are left, within ``CLOSE_TIMEOUT_S``."""
        if self._listening is not None:
            self._listening.close()
        if isinstance(self._listening, TlsAcceptor):
            await self._listening.settle(0)
        for connection, timer in self._opening.items():
            timer.cancel()
            _abort(connection.transport)
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self._server.shutdown(timeout=CLOSE_TIMEOUT_S)

    def _new_connection(self) -> web.RequestHandler:
        connection = self._server()
        loop = asyncio.get_running_loop()
        self._opening[connection] = loop.call_later(OPENING_TIMEOUT_S, self._give_up, connection)
        if len(self._opening) > OPENINGS_MAX:
            self._give_up(next(iter(self._opening)))
        return connection

    def _give_up(self, connection: web.RequestHandler) -> None:
        if connection in self._opening:
            self._forget(connection)
            self._openings_failed += 1
            # Not at once: of connections that are accepted in one turn, the first have no transport yet.
            asyncio.get_running_loop().call_soon(lambda: _abort(connection.transport))

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        sock = AcceptedSocket(request)
        is_browser = "Origin" in request.headers  # a page may open a WebSocket anywhere; no node sends this
        lacks_tls = self._tls is not None and self._tls.is_required and not request.secure
        answer = None
        if request.path.startswith(NAMES_PATH) and not is_browser and not lacks_tls:
            answer = await self._question.answer(request)
        elif request.path.startswith(INVITATIONS_PATH) and not is_browser and self._inviting is not None:
            answer = await self._inviting.answer(request)
        if answer is not None:
            self._forget(request.protocol)
            return answer
        if is_browser or request.path != PEER_PATH or not sock.can_prepare(request):
            return web.Response(status=404, text=_FOR_CLIENTS)
        sock.headers[COMPRESSION_HEADER] = self._compression.value
        await sock.prepare(request)
        tcp.tune(sock.get_extra_info("socket"))
        await self._accept(sock, request.remote or "unknown", lambda: self._forget(request.protocol))
        return sock

    def _forget(self, connection: web.RequestHandler) -> None:
        """``connection`` is no longer opening: stop its timer."""
        timer = self._opening.pop(connection, None)
        if timer is not None:
            timer.cancel()


def _read_hello(headers: Mapping[str, str]) -> bytes:
    """The frame in the headers of an upgrade request. Empty if there is none, or if it is not Base64."""
    try:
        return b64decode(headers.get(HELLO_HEADER, ""), validate=True)
    except ValueError:
        return b""


def _why_no_tls(error: ClientSSLError) -> str:
    if isinstance(error, ClientConnectorCertificateError):
        cause = error.certificate_error
        said = getattr(cause, "verify_message", None) or str(cause)
        remedy = _REMEDIES.get(getattr(cause, "verify_code", 0), "compare --tls-ca on both")
        return f"this node does not accept its certificate ({said}); {remedy}"
    return (
        "it does not use TLS; give it --tls-cert, and run this node with --tls allow until all nodes have a"
        " certificate"
    )


def _what_answers(error: WSServerHandshakeError) -> str:
    """What is at an address that refused to open a WebSocket."""
    content_type = error.headers.get("Content-Type", "") if error.headers is not None else ""
    if content_type.startswith("application/problem+json"):
        return "that is a node's client port; use its peer port, by default 7701"
    return f"the server there is not a kvgossip node (HTTP status {error.status}); correct the address"


def _abort(transport: asyncio.Transport | None) -> None:
    if transport is not None:
        with _unless_closed():
            transport.abort()


def _unless_closed() -> suppress:
    """Ignore the error of a TLS transport that was closed by both sides.

    asyncio detaches such a transport from its connection, after which its methods raise ``AttributeError``.
    """
    return suppress(AttributeError)
