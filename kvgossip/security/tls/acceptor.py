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
REFUSAL_LINGER_S = 1.0
"""How long what a client still sends is read and dropped behind the answer that refuses it."""
PAUSE_S = 1.0
"""How long nothing is accepted once this process has too many open files."""
_ACCEPTED_AT_ONCE_MAX = 128
_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

MakeProtocol = Callable[[], asyncio.Protocol]


class TlsAcceptor:
    """Accepts from ``listening`` and makes a protocol for each connection, once that is open."""

    def __init__(
        self,
        listening: socket.socket,
        make_protocol: MakeProtocol,
        *,
        context: Callable[[], ssl.SSLContext],
        refusal: bytes | None = None,
        openings_max: int,
        opening_timeout_s: float,
        closing_timeout_s: float,
    ) -> None:
        """``refusal`` answers whoever does not use TLS. Without it they are served.

        An opening takes at most ``opening_timeout_s`` until its first byte, and as long again for the
        handshake. The orderly end of a connection with TLS takes at most ``closing_timeout_s``.
        """
        self._listening = listening
        self._make_protocol = make_protocol
        self._context = context
        self._refusal = refusal
        self._openings_max = openings_max
        self._opening_timeout_s = opening_timeout_s
        self._closing_timeout_s = closing_timeout_s
        self._loop = asyncio.get_running_loop()
        self._openings: dict[asyncio.Task[None], socket.socket | None] = {}
        """Each with its socket, until a transport has that."""
        self._turn = asyncio.Lock()
        """Held for one turn of the event loop by the handshake that begins in it."""
        self._pause: asyncio.TimerHandle | None = None
        self.failed_count = 0
        """Openings that never became a connection."""
        listening.setblocking(False)
        self._loop.add_reader(listening, self._accept)

    def close(self) -> None:
        """Accept no more. What is being opened may go on."""
        if self._pause is not None:
            self._pause.cancel()
        if self._listening.fileno() >= 0:
            self._loop.remove_reader(self._listening)
            self._listening.close()

    async def settle(self, timeout_s: float) -> None:
        """Wait until what is being opened is open, and give it up after ``timeout_s``."""
        if self._openings:
            await asyncio.wait(list(self._openings), timeout=timeout_s)
        left = list(self._openings)
        for opening in left:
            opening.cancel()
        await asyncio.gather(*left, return_exceptions=True)

    def admit(self, sock: socket.socket) -> None:
        """Open a connection that was accepted."""
        sock.setblocking(False)
        opening = self._loop.create_task(self._open(sock))
        self._openings[opening] = sock
        opening.add_done_callback(self._note_end)
        if len(self._openings) > self._openings_max:
            next(one for one in self._openings if not one.cancelling()).cancel()

    def _accept(self) -> None:
        for _ in range(_ACCEPTED_AT_ONCE_MAX):
            try:
                sock, _ = self._listening.accept()
            except OSError as error:
                if error.errno in _EXHAUSTED:
                    self._loop.remove_reader(self._listening)
                    self._pause = self._loop.call_later(PAUSE_S, self._go_on)
                return
            self.admit(sock)

    def _go_on(self) -> None:
        self._pause = None
        self._loop.add_reader(self._listening, self._accept)

    def _note_end(self, opening: asyncio.Task[None]) -> None:
        sock = self._openings.pop(opening)
        if sock is not None:
            sock.close()
        if opening.cancelled() or opening.exception() is not None:
            self.failed_count += 1

    async def _open(self, sock: socket.socket) -> None:
        """Raises ``OSError`` or ``TimeoutError`` if no connection comes of it."""
        async with asyncio.timeout(self._opening_timeout_s):
            first = await self._look(sock)
        if not first:
            raise ConnectionResetError(errno.ECONNRESET, "it closed the connection and sent nothing")
        if first == TLS_FIRST_BYTE:
            async with self._turn:
                await asyncio.sleep(0)
        opening = asyncio.current_task()
        assert opening is not None
        self._openings[opening] = None
        if first == TLS_FIRST_BYTE:
            await self._loop.connect_accepted_socket(
                lambda: _Unopened(self._make_protocol),
                sock,
                ssl=self._context(),
                ssl_handshake_timeout=self._opening_timeout_s,
                ssl_shutdown_timeout=self._closing_timeout_s,
            )
        elif self._refusal is None:
            await self._loop.connect_accepted_socket(self._make_protocol, sock)
        else:
            refused = _Refused(self._refusal)
            await self._loop.connect_accepted_socket(lambda: refused, sock)
            await refused.is_lost.wait()

    async def _look(self, sock: socket.socket) -> bytes:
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


class _Unopened(asyncio.Protocol):
    """Holds the place of a protocol until the handshake is over, so that none is made for one that fails."""

    def __init__(self, make_protocol: MakeProtocol) -> None:
        self._make_protocol = make_protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        protocol = self._make_protocol()
        opened = cast(asyncio.Transport, transport)  # those of uvloop are no subclasses
        opened.set_protocol(protocol)
        limit_backlog(opened)
        # Data may have come with the end of the handshake. Without TLS it never comes in the same turn.
        opened.pause_reading()
        protocol.connection_made(transport)
        asyncio.get_running_loop().call_soon(opened.resume_reading)


class _Refused(asyncio.Protocol):
    """Answers, and closes in steps, so that a request on its way does not reset the connection."""

    def __init__(self, answer: bytes) -> None:
        self._answer = answer
        self._timer: asyncio.TimerHandle | None = None
        self.is_lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        opened = cast(asyncio.Transport, transport)
        opened.write(self._answer)
        opened.write_eof()
        self._timer = asyncio.get_running_loop().call_later(REFUSAL_LINGER_S, opened.abort)

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.is_lost.set()


def limit_backlog(transport: asyncio.WriteTransport) -> None:
    """Let a transport with TLS say *full* as soon as the one below it does.

    By itself it takes half a megabyte more, which nothing can overtake.
    """
    transport.set_write_buffer_limits(high=1)
