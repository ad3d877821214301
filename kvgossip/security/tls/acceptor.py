"""The door of a port with TLS: it opens each connection as what it is.

The first byte tells TLS from the rest: 0x16 begins every handshake, and neither HTTP nor a WebSocket. The
door looks at it and leaves it in the socket (MSG_PEEK). Then it gives the socket to the event loop, with the
certificate of the moment or without TLS. A port that requires TLS may have an answer for the rest.

What has not opened yet costs a socket and a little time. So both are bounded: an opening that takes too long
is given up, and of too many the oldest.

A handshake takes the processor for milliseconds. If hundreds of clients come back at once, the event loop
must do other work in between, or this node would look dead to others. So handshakes begin one at a time.

Source: RFC 8446, section 5.1 (the type of a record).
"""

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import cast

TLS_FIRST_BYTE = b"\x16"
REJECTION_LINGER_S = 1.0
"""How long what a client still sends is read and dropped behind the answer that refuses it."""
ACCEPT_BACKOFF_S = 1.0
"""How long nothing is accepted once this process has too many open files."""
_ACCEPT_BATCH_MAX = 128
_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

ProtocolFactory = Callable[[], asyncio.Protocol]


class TlsAcceptor:
    """Accepts from ``listening`` and makes a protocol for each connection, once that is open."""

    def __init__(
        self,
        listen_socket: socket.socket,
        make_protocol: ProtocolFactory,
        *,
        context: Callable[[], ssl.SSLContext],
        plaintext_rejection: bytes | None = None,
        pending_max: int,
        handshake_timeout_s: float,
        shutdown_timeout_s: float,
    ) -> None:
        """``refusal`` answers whoever does not use TLS. Without it they are served.

        An opening takes at most ``opening_timeout_s`` until its first byte, and as long again for the
        handshake. The orderly end of a connection with TLS takes at most ``closing_timeout_s``.
        """
        self._listen_socket = listen_socket
        self._make_protocol = make_protocol
        self._context = context
        self._plaintext_rejection = plaintext_rejection
        self._pending_max = pending_max
        self._handshake_timeout_s = handshake_timeout_s
        self._shutdown_timeout_s = shutdown_timeout_s
        self._loop = asyncio.get_running_loop()
        self._pending: dict[asyncio.Task[None], socket.socket | None] = {}
        """Each with its socket, until a transport has that."""
        self._handshake_lock = asyncio.Lock()
        """Held for one turn of the event loop by the handshake that begins in it."""
        self._backoff_timer: asyncio.TimerHandle | None = None
        self.failed_count = 0
        """Openings that never became a connection."""
        listen_socket.setblocking(False)
        self._loop.add_reader(listen_socket, self._accept)

    def close(self) -> None:
        """Accept no more. What is being opened may go on."""
        if self._backoff_timer is not None:
            self._backoff_timer.cancel()
        if self._listen_socket.fileno() >= 0:
            self._loop.remove_reader(self._listen_socket)
            self._listen_socket.close()

    async def drain(self, timeout_s: float) -> None:
        """Wait until what is being opened is open, and give it up after ``timeout_s``."""
        if self._pending:
            await asyncio.wait(list(self._pending), timeout=timeout_s)
        remaining = list(self._pending)
        for task in remaining:
            task.cancel()
        await asyncio.gather(*remaining, return_exceptions=True)

    def admit(self, sock: socket.socket) -> None:
        """Open a connection that was accepted."""
        sock.setblocking(False)
        task = self._loop.create_task(self._set_up(sock))
        self._pending[task] = sock
        task.add_done_callback(self._on_setup_done)
        if len(self._pending) > self._pending_max:
            next(oldest for oldest in self._pending if not oldest.cancelling()).cancel()

    def _accept(self) -> None:
        for _ in range(_ACCEPT_BATCH_MAX):
            try:
                sock, _ = self._listen_socket.accept()
            except OSError as error:
                if error.errno in _EXHAUSTED:
                    self._loop.remove_reader(self._listen_socket)
                    self._backoff_timer = self._loop.call_later(ACCEPT_BACKOFF_S, self._resume_accepting)
                return
            self.admit(sock)

    def _resume_accepting(self) -> None:
        self._backoff_timer = None
        self._loop.add_reader(self._listen_socket, self._accept)

    def _on_setup_done(self, task: asyncio.Task[None]) -> None:
        sock = self._pending.pop(task)
        if sock is not None:
            sock.close()
        if task.cancelled() or task.exception() is not None:
            self.failed_count += 1

    async def _set_up(self, sock: socket.socket) -> None:
        """Raises ``OSError`` or ``TimeoutError`` if no connection comes of it."""
        async with asyncio.timeout(self._handshake_timeout_s):
            first_byte = await self._peek(sock)
        if not first_byte:
            raise ConnectionResetError(errno.ECONNRESET, "it closed the connection and sent nothing")
        if first_byte == TLS_FIRST_BYTE:
            async with self._handshake_lock:
                await asyncio.sleep(0)
        task = asyncio.current_task()
        assert task is not None
        self._pending[task] = None
        if first_byte == TLS_FIRST_BYTE:
            await self._loop.connect_accepted_socket(
                lambda: _DeferredProtocol(self._make_protocol),
                sock,
                ssl=self._context(),
                ssl_handshake_timeout=self._handshake_timeout_s,
                ssl_shutdown_timeout=self._shutdown_timeout_s,
            )
        elif self._plaintext_rejection is None:
            await self._loop.connect_accepted_socket(self._make_protocol, sock)
        else:
            rejecting = _RejectingProtocol(self._plaintext_rejection)
            await self._loop.connect_accepted_socket(lambda: rejecting, sock)
            await rejecting.closed.wait()

    async def _peek(self, sock: socket.socket) -> bytes:
        """The first byte, which stays where it is. Nothing if the other side has closed the connection."""
        while True:
            with suppress(BlockingIOError, InterruptedError):
                return sock.recv(1, socket.MSG_PEEK)
            readable = asyncio.Event()
            self._loop.add_reader(sock, readable.set)
            try:
                await readable.wait()
            finally:
                self._loop.remove_reader(sock)


class _DeferredProtocol(asyncio.Protocol):
    """Holds the place of a protocol until the handshake is over, so that none is made for one that fails."""

    def __init__(self, make_protocol: ProtocolFactory) -> None:
        self._make_protocol = make_protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        protocol = self._make_protocol()
        stream = cast(asyncio.Transport, transport)  # those of uvloop are no subclasses
        stream.set_protocol(protocol)
        limit_write_buffer(stream)
        # Data may have come with the end of the handshake. Without TLS it never comes in the same turn.
        stream.pause_reading()
        protocol.connection_made(transport)
        asyncio.get_running_loop().call_soon(stream.resume_reading)


class _RejectingProtocol(asyncio.Protocol):
    """Answers, and closes in steps, so that a request on its way does not reset the connection."""

    def __init__(self, response: bytes) -> None:
        self._response = response
        self._timer: asyncio.TimerHandle | None = None
        self.closed = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        stream = cast(asyncio.Transport, transport)
        stream.write(self._response)
        stream.write_eof()
        self._timer = asyncio.get_running_loop().call_later(REJECTION_LINGER_S, stream.abort)

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.closed.set()


def limit_write_buffer(transport: asyncio.WriteTransport) -> None:
    """Let a transport with TLS say *full* as soon as the one below it does.

    By itself it takes half a megabyte more, which nothing can overtake.
    """
    transport.set_write_buffer_limits(high=1)
