"""The HTTP server on the peer port, which upgrades connections from other nodes to WebSockets.

Unauthenticated connections are bounded. A connection becomes a *link* by completing the peer handshake
(``handshake.py``). A connection that has not done so within ``OPENING_TIMEOUT_S`` is aborted, whatever it has
sent, and only the newest ``PENDING_CONNECTIONS_MAX`` are kept. A port with TLS also accepts plaintext
connections, and the handshake rejects them if TLS is required.
"""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress

from aiohttp import (
    web,
)

from kvgossip.errors import PEER_PORT_BANNER
from kvgossip.runtime.invitations.server import INVITATIONS_PATH, InvitationServer
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.remote_lookup import NAMES_PATH, RemoteNameLookup
from kvgossip.runtime.transport.websocket import (
    BACKLOG,
    CLOSE_TIMEOUT_S,
    COMPRESSION_HEADER,
    OPENING_TIMEOUT_S,
    PEER_PATH,
    AcceptedSocket,
    abort_transport,
)
from kvgossip.security.tls.acceptor import TlsAcceptor
from kvgossip.security.tls.contexts import PortTls

PENDING_CONNECTIONS_MAX = 128
"""The limit on unauthenticated connections. Each can make this node buffer one frame."""
_NOT_FOUND_BODY = f"{PEER_PORT_BANNER} Clients use the address of --listen, by default port 7700.\n"
_disabled_logger = logging.getLogger("kvgossip.peer_listener")
_disabled_logger.disabled = True  # malformed requests from outsiders are counted, not logged


class PeerListener:
    """Accepts WebSockets from peers and passes each to ``accept``, which owns it until it returns.

    ``accept`` also receives the remote IP address, and a callback to invoke once the link is open. The same
    port resolves host names for peers (``remote_lookup.py``) and, if this node can issue invitations, lets
    new nodes redeem them for the cluster secret.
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
        """The number of connections that timed out, were not WebSockets, or were rejected."""
        tls_failures = self._acceptor.failed_count if isinstance(self._acceptor, TlsAcceptor) else 0
        return self._failed_count + tls_failures

    async def start(self, sock: socket.socket) -> None:
        """Start accepting connections on the listening ``sock``."""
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
        """Stop accepting, and close the remaining connections within ``CLOSE_TIMEOUT_S``."""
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
            # Defer the abort: connections accepted in this loop iteration have no transport yet.
            asyncio.get_running_loop().call_soon(lambda: abort_transport(connection.transport))

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        sock = AcceptedSocket(request)
        is_browser = "Origin" in request.headers  # browsers send this header, and nodes never do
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
        """Remove ``connection`` from the pending set, and cancel its timer."""
        timer = self._pending.pop(connection, None)
        if timer is not None:
            timer.cancel()
