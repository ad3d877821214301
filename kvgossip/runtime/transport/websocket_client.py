"""Opens WebSockets to the peer ports of other nodes, and explains why a connection failed.

A node with TLS tries it first. Unless TLS is required, it then falls back to plaintext, because the cluster
may still have nodes without it. The handshake detects a forced fallback (``tls_negotiation.py``).
"""

import socket
import ssl
from base64 import b64encode
from collections.abc import Callable

from aiohttp import (
    ClientConnectorCertificateError,
    ClientConnectorDNSError,
    ClientConnectorError,
    ClientError,
    ClientSession,
    ClientSSLError,
    ClientTimeout,
    ClientWSTimeout,
    ServerDisconnectedError,
    TCPConnector,
    TraceConfig,
    TraceRequestRedirectParams,
    WSServerHandshakeError,
)
from aiohttp.abc import AbstractResolver, ResolveResult

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import is_public_address
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.websocket import (
    CLOSE_TIMEOUT_S,
    COMPRESSION_HEADER,
    HELLO_HEADER,
    MESSAGE_BYTES_MAX,
    PEER_PATH,
    DialedSocket,
    PeerSocket,
)
from kvgossip.security.tls.acceptor import limit_write_buffer
from kvgossip.security.tls.contexts import PortTls

CONNECT_TIMEOUT_S = 3.0
"""The timeout of the TCP connect. Linux retransmits a SYN every second, or after one and three seconds before
version 6.5.

The timeout allows for a retransmission even if this node lags by a second.
"""
_TLS_CLOSED_MESSAGE = (
    "the TLS connection was closed; check that this node's certificate is valid and signed by the peer's"
    " --tls-ca, and that nothing between the nodes breaks TLS"
)
_REMEDIES = {
    9: "correct whichever clock is wrong",
    10: "renew it there, or correct the clock of this node",
    18: "give it one that this node's --tls-ca has signed",
}
"""Advice by OpenSSL verification code: not yet valid (9), expired (10) and self-signed (18)."""


class WrongPortError(ClientError):
    """A server responded at the address, but it is not a node's peer port."""


class TlsConnectError(ClientError):
    """A TLS connection could not be established. The message says what to check."""


class TlsClosedError(TlsConnectError):
    """A TLS connection was closed during setup, possibly because the peer is stopping."""


class PeerDialer:
    """Opens WebSockets to peers, using ``tls`` if it is given. Names are resolved for every dial."""

    def __init__(
        self,
        resolver: DnsResolver,
        tls: PortTls | None = None,
        *,
        rejects_public_peers: bool = False,
        compression: Compression = Compression.NEVER,
        make_hello: Callable[[bool], bytes] | None = None,
    ) -> None:
        """``make_hello(is_encrypted)`` returns a HELLO frame with a fresh nonce.

        HELLO is the first frame of the peer handshake. Sending it in the upgrade request saves a round trip.
        """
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
        """Open a WebSocket to ``address``, falling back to plaintext unless TLS is required.

        Raises ``EndpointError``, ``aiohttp.ClientError``, ``OSError`` or ``TimeoutError``.

        If the connection is closed during TLS setup, TLS is tried once more before any fallback, because the
        peer may merely have been stopping.
        """
        endpoint = Endpoint.parse_remote(address)  # in a URL, a subnet would parse as host and path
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
                max_msg_size=MESSAGE_BYTES_MAX,
            )
        except ClientConnectorDNSError as error:
            raise error.os_error from None  # it has the host name and the cause
        except ClientSSLError as error:
            raise TlsConnectError(_describe_tls_error(error)) from None
        except WSServerHandshakeError as error:
            raise WrongPortError(_describe_wrong_port(error)) from None
        except ClientConnectorError as error:
            if isinstance(error.os_error, ConnectionResetError):  # reset during the TLS handshake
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


class _ResolverAdapter(AbstractResolver):
    """Adapts ``DnsResolver`` to aiohttp's resolver interface.

    With ``rejects_public_peers``, public addresses are omitted if the name also has private ones.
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
        """Do nothing, because the adapter owns no resources."""


async def _reject_redirect(
    session: ClientSession, context: object, redirect: TraceRequestRedirectParams
) -> None:
    """Fail on a redirect, so that an unauthenticated server cannot steer this node's requests."""
    response = redirect.response
    response.close()
    raise WSServerHandshakeError(
        response.request_info,
        response.history,
        message="Invalid response status",
        status=response.status,
        headers=response.headers,
    )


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
    """Explain what kind of server rejected the WebSocket upgrade."""
    content_type = error.headers.get("Content-Type", "") if error.headers is not None else ""
    if content_type.startswith("application/problem+json"):
        return "that is a node's client port; use its peer port, by default 7701"
    return f"the server there is not a kvgossip node (HTTP status {error.status}); correct the address"
