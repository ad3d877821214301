"""A port for clients, with or without TLS, from its start to the orderly end of all its connections."""

import asyncio
import socket
from contextlib import suppress
from typing import Protocol

from kvgossip.runtime.listeners.accept_drain import accept_last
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
LAST_LINGER_S = 0.2
"""The same for a node that stops: as long as a request may be on its way."""
SHUTDOWN_TIMEOUT_S = 3.0
"""The time that requests in flight have left when the listener closes."""
FILES_KEPT = 2 * CONNECTIONS_MAX
"""Files that watches leave to other connections, to the database and to other nodes."""
WATCHES_MIN = 64
FILES_UNLIMITED = 1 << 16


class Front(Protocol):
    """The connections of one port. A call makes the protocol for a new one."""

    def __call__(self) -> asyncio.Protocol: ...

    @property
    def count(self) -> int: ...

    def announce_end(self) -> None: ...

    async def end(self) -> None:
        """Close each connection once it is idle. Returns when no client needs one any more."""

    def abort(self) -> None: ...


class ClientListener:
    """Serves one port until it is closed. ``acceptor`` accepts from ``listening``."""

    def __init__(
        self, listening: socket.socket, acceptor: asyncio.Server | TlsAcceptor, connections: Front
    ) -> None:
        self._listening = listening
        self._listener = acceptor
        self._connections = connections

    @property
    def connection_count(self) -> int:
        return self._connections.count

    async def close(self) -> None:
        """Accept no more connections, let requests in flight finish, then close all connections.

        Ends within ``SHUTDOWN_TIMEOUT_S``, whatever the clients do.
        """
        self._connections.announce_end()
        arrived = await accept_last(self._listening)
        self._listener.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                await self._open(arrived)
                await self._connections.end()
        self._connections.abort()

    async def _open(self, arrived: list[socket.socket]) -> None:
        if isinstance(self._listener, TlsAcceptor):
            for sock in arrived:
                self._listener.admit(sock)
            await self._listener.settle(LAST_LINGER_S)
        else:
            loop = asyncio.get_running_loop()
            opening = [loop.connect_accepted_socket(self._connections, sock) for sock in arrived]
            await asyncio.gather(*opening, return_exceptions=True)  # a client may have gone


async def listen(
    listening: socket.socket, connections: Front, tls: PortTls | None, *, without_tls: bytes
) -> ClientListener:
    """Serve a socket that listens already. ``without_tls`` is the response to a client that omits TLS."""
    if tls is None:
        server = await asyncio.get_running_loop().create_server(connections, sock=listening, backlog=BACKLOG)
        return ClientListener(listening, server, connections)
    door = TlsAcceptor(
        listening,
        connections,
        context=lambda: tls.server_context,
        refusal=without_tls if tls.is_required else None,
        openings_max=CONNECTIONS_MAX,
        opening_timeout_s=HEAD_TIMEOUT_S,
        closing_timeout_s=LINGER_S + 2 * UNREAD_TIMEOUT_S,
    )
    return ClientListener(listening, door, connections)


def watches_max() -> int:
    """How many connections of one port may follow changes, given how many files this process may open."""
    import resource  # Windows has none

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(WATCHES_MIN, (FILES_UNLIMITED if soft == resource.RLIM_INFINITY else soft) - FILES_KEPT)
