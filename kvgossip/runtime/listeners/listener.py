"""A listener for client connections, with optional TLS and graceful shutdown."""

import asyncio
import ctypes
import socket
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from struct import pack
from typing import Protocol

from kvgossip.runtime.addresses.address_discovery import is_within_host
from kvgossip.runtime.listeners.connection_limits import HANDSHAKES_MIN, ConnectionLimits, Port
from kvgossip.runtime.listeners.lingering_close import UNREAD_TIMEOUT_S
from kvgossip.runtime.transport.websocket import BACKLOG
from kvgossip.security.tls.acceptor import TlsAcceptor
from kvgossip.security.tls.contexts import PortTls

RECLAIM_AFTER_S = 1.0
"""How long a connection must be idle before it can be evicted to admit a new one."""
HEAD_TIMEOUT_S = 12.0
"""The timeout for a TLS handshake or for receiving request headers."""
LINGER_S = 1.0
"""How long client input is read and discarded after the final response."""
SHUTDOWN_LINGER_S = 0.2
"""The linger time during shutdown: just long enough for a request in transit to arrive."""
SHUTDOWN_TIMEOUT_S = 3.0
"""The time that requests in flight have left when the listener closes."""

HANDSHAKE_S = 0.002
"""The time for pending handshakes to finish: one round trip in a data center.

It is short because any client that connects during this time is delayed by a second.
"""

_SO_ATTACH_FILTER = 26
_TCP_FLAGS_OFFSET, _SYN = 13, 2
_BPF_INSTRUCTIONS = (
    (0x30, 0, 0, _TCP_FLAGS_OFFSET),  # load the flags byte
    (0x45, 0, 1, _SYN),  # skip the next instruction unless SYN is set
    (0x06, 0, 0, 0),  # drop the packet
    (0x06, 0, 0, 0xFFFFFFFF),  # accept the packet
)
_BPF_CODE = ctypes.create_string_buffer(
    b"".join(pack("HBBI", *instruction) for instruction in _BPF_INSTRUCTIONS)
)
_DROP_SYN_FILTER = pack("HP", len(_BPF_INSTRUCTIONS), ctypes.addressof(_BPF_CODE))


class ConnectionManager(Port, Protocol):
    """Tracks the connections of one port, and acts as its asyncio protocol factory."""

    limits: ConnectionLimits

    def __call__(self) -> asyncio.Protocol: ...

    def begin_shutdown(self) -> None: ...

    async def close_when_idle(self) -> None:
        """Close each connection as it becomes idle, and return when none is in use."""

    def abort(self) -> None: ...


class ClientListener:
    def __init__(
        self,
        listen_socket: socket.socket,
        acceptor: asyncio.Server | TlsAcceptor,
        connections: ConnectionManager,
        accept_on: Callable[[socket.socket], Awaitable[asyncio.Server | TlsAcceptor]],
    ) -> None:
        self.on_moved: Callable[[socket.socket], None] | None = None
        self._accept_on = accept_on
        self._is_closed = False
        self._listen_socket = listen_socket
        self._acceptor = acceptor
        self._connections = connections
        connections.limits.add_port(connections, self._count_handshakes)

    @property
    def connection_count(self) -> int:
        return self._connections.count

    async def move(self, listen_socket: socket.socket) -> None:
        """Accept connections on ``listen_socket`` instead, unless closed. Open connections stay."""
        if self._is_closed:
            listen_socket.close()
            return
        if self.on_moved is not None:
            self.on_moved(listen_socket)
        acceptor = await self._accept_on(listen_socket)
        if self._is_closed:
            acceptor.close()
            return
        self._acceptor.close()
        self._listen_socket, self._acceptor = listen_socket, acceptor

    async def close(self) -> None:
        """Accept no more connections, let requests in flight finish, then close all connections.

        Ends within ``SHUTDOWN_TIMEOUT_S``, whatever the clients do.
        """
        self._is_closed = True
        self._connections.begin_shutdown()
        accepted = await drain_accept_queue(self._listen_socket)
        self._acceptor.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                await self._serve_accepted(accepted)
                await self._connections.close_when_idle()
        self._connections.abort()
        self._connections.limits.remove_port(self._connections)

    def _count_handshakes(self) -> int:
        return self._acceptor.pending_count if isinstance(self._acceptor, TlsAcceptor) else 0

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
    """Serve a listening socket.

    If TLS is required, plaintext clients of other hosts get ``tls_required_response``. Those of this host,
    such as an SSH tunnel, send nothing over the network, and are served.
    """

    def reject_plaintext(sock: socket.socket) -> bytes | None:
        is_allowed = not (tls and tls.is_required) or is_within_host(sock.getpeername(), sock.getsockname())
        return None if is_allowed else tls_required_response

    async def accept_on(sock: socket.socket) -> asyncio.Server | TlsAcceptor:
        if tls is None:
            return await asyncio.get_running_loop().create_server(connections, sock=sock, backlog=BACKLOG)
        return TlsAcceptor(
            sock,
            connections,
            context=lambda: tls.server_context,
            plaintext_rejection=reject_plaintext,
            pending_max=HANDSHAKES_MIN,
            has_room=connections.limits.has_room,
            handshake_timeout_s=HEAD_TIMEOUT_S,
            shutdown_timeout_s=LINGER_S + 2 * UNREAD_TIMEOUT_S,
            has_small_buffers=True,
        )

    return ClientListener(listen_socket, await accept_on(listen_socket), connections, accept_on)


async def drain_accept_queue(listen_socket: socket.socket) -> list[socket.socket]:
    """Accept and return all queued connections. The caller must then close ``listen_socket`` at once.

    The kernel completes the TCP handshake before the process accepts a connection, and closing the listener
    in between resets the connection. To avoid this, a BPF filter first drops new SYN packets. Handshakes in
    progress get a moment to finish, and then all queued connections are accepted.

    A client retransmits a dropped SYN after one second. It then reaches the next process on this port or is
    refused, and in both cases knows that it has not sent its request yet.

    If the kernel does not support the filter, a client that connects in between is still reset.

    Sources: socket(7) for ``SO_ATTACH_FILTER``, Linux's Documentation/networking/filter.rst for BPF, and RFC
    9293, section 3.1, for the TCP header, which is the filter's input.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            listen_socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, _DROP_SYN_FILTER)
            await asyncio.sleep(HANDSHAKE_S)
    accepted: list[socket.socket] = []
    with suppress(OSError):  # the queue is empty, or there are too many open files
        listen_socket.setblocking(False)
        while True:
            accepted.append(listen_socket.accept()[0])
    return accepted
