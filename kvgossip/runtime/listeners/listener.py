"""A port for clients, with or without TLS, from its start to the orderly end of all its connections."""

import asyncio
import socket
from contextlib import suppress
from typing import Protocol

from kvgossip.runtime.listeners.accept_drain import drain_accept_queue
from kvgossip.runtime.listeners.lingering_close import UNREAD_TIMEOUT_S
from kvgossip.runtime.transport.websocket import BACKLOG
from kvgossip.security.tls.acceptor import TlsAcceptor
from kvgossip.security.tls.contexts import PortTls

CONNECTIONS_MAX = 1_000
"""Of one port, not counting those that follow changes."""
RECLAIM_AFTER_S = 1.0
"""A connection that was used more recently than this is not closed for a new one."""
HEAD_TIMEOUT_S = 12.0
"""How long a handshake or the head of a request may take."""
LINGER_S = 1.0
"""How long what a client still sends is read and dropped after the last response."""
SHUTDOWN_LINGER_S = 0.2
"""The same for a node that stops: as long as a request may be on its way."""
SHUTDOWN_TIMEOUT_S = 3.0
"""The time that requests in flight have left when the listener closes."""
RESERVED_FILES = 2 * CONNECTIONS_MAX
"""Files that watches leave to other connections, to the database and to other nodes."""
WATCHES_MIN = 64
FILES_UNLIMITED = 1 << 16


class ConnectionManager(Protocol):
    """The connections of one port. A call makes the protocol for a new one."""

    def __call__(self) -> asyncio.Protocol: ...

    @property
    def count(self) -> int: ...

    def begin_shutdown(self) -> None: ...

    async def close_when_idle(self) -> None:
        """Close each connection once it is idle. Returns when no client needs one any more."""

    def abort(self) -> None: ...


class ClientListener:
    """Serves one port until it is closed. ``acceptor`` accepts from ``listening``."""

    def __init__(
        self,
        listen_socket: socket.socket,
        acceptor: asyncio.Server | TlsAcceptor,
        connections: ConnectionManager,
    ) -> None:
        self._listen_socket = listen_socket
        self._acceptor = acceptor
        self._connections = connections

    @property
    def connection_count(self) -> int:
        return self._connections.count

    async def close(self) -> None:
        """Accept no more connections, let requests in flight finish, then close all connections.

        Ends within ``SHUTDOWN_TIMEOUT_S``, whatever the clients do.
        """
        self._connections.begin_shutdown()
        accepted = await drain_accept_queue(self._listen_socket)
        self._acceptor.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                await self._serve_accepted(accepted)
                await self._connections.close_when_idle()
        self._connections.abort()

    async def _serve_accepted(self, accepted: list[socket.socket]) -> None:
        if isinstance(self._acceptor, TlsAcceptor):
            for sock in accepted:
                self._acceptor.admit(sock)
            await self._acceptor.drain(SHUTDOWN_LINGER_S)
        else:
            loop = asyncio.get_running_loop()
            opening = [loop.connect_accepted_socket(self._connections, sock) for sock in accepted]
            await asyncio.gather(*opening, return_exceptions=True)  # a client may have gone


async def listen(
    listen_socket: socket.socket,
    connections: ConnectionManager,
    tls: PortTls | None,
    *,
    tls_required_response: bytes,
) -> ClientListener:
    """Serve a socket that listens already. ``without_tls`` is the response to a client that omits TLS."""
    if tls is None:
        server = await asyncio.get_running_loop().create_server(
            connections, sock=listen_socket, backlog=BACKLOG
        )
        return ClientListener(listen_socket, server, connections)
    acceptor = TlsAcceptor(
        listen_socket,
        connections,
        context=lambda: tls.server_context,
        plaintext_rejection=tls_required_response if tls.is_required else None,
        pending_max=CONNECTIONS_MAX,
        handshake_timeout_s=HEAD_TIMEOUT_S,
        shutdown_timeout_s=LINGER_S + 2 * UNREAD_TIMEOUT_S,
    )
    return ClientListener(listen_socket, acceptor, connections)


def watches_max() -> int:
    """How many connections of one port may follow changes, given how many files this process may open."""
    import resource  # Windows has none

    soft_limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(
        WATCHES_MIN,
        (FILES_UNLIMITED if soft_limit == resource.RLIM_INFINITY else soft_limit) - RESERVED_FILES,
    )
