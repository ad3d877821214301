"""Accepts TLS and plaintext connections on the same port, and serves the TLS connections of clients.

Every TLS handshake starts with the byte 0x16, and no HTTP or WebSocket request does. The acceptor peeks at
the first byte (``MSG_PEEK``), then hands the socket to the event loop, either with the current certificate or
without TLS. A port that requires TLS can send plaintext clients a fixed error response.

Pending connections are bounded in time and number. If there are too many, the oldest is dropped.

A TLS handshake takes milliseconds of CPU time. Only one starts per loop iteration, so that hundreds of
reconnecting clients cannot stall the loop and make the node look dead to its peers.

Source: RFC 8446, section 5.1 (record types).
"""

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import cast

TLS_FIRST_BYTE = b"\x16"
REJECTION_LINGER_S = 1.0
"""How long input from a rejected client is read and discarded after the error response."""
ACCEPT_BACKOFF_S = 1.0
"""How long accepting pauses after an error, such as a lack of file descriptors or memory."""
_ACCEPT_BATCH_MAX = 128
_CONNECTION_ERRORS = (
    errno.ECONNABORTED,
    errno.ECONNRESET,
    errno.EHOSTDOWN,
    errno.EHOSTUNREACH,
    errno.ENETDOWN,
    errno.ENETUNREACH,
    errno.ENOPROTOOPT,
    errno.EOPNOTSUPP,
    errno.EPROTO,
)
"""The errors that concern only the connection being accepted (accept(2))."""
_log = logging.getLogger(__name__)

type ProtocolFactory = Callable[[], asyncio.Protocol]

RECORD_BYTES = 16 << 10
"""The most plaintext that one TLS record holds."""
INPUT_SLICE_BYTES = 8 << 10


class TlsAcceptor:
    """Accepts connections, and creates a protocol for each once any TLS handshake has finished."""

    def __init__(
        self,
        listen_socket: socket.socket,
        make_protocol: ProtocolFactory,
        *,
        context: Callable[[], ssl.SSLContext],
        plaintext_rejection: Callable[[socket.socket], bytes | None] = lambda _: None,
        pending_max: int,
        has_room: Callable[[], bool] = lambda: False,
        handshake_timeout_s: float,
        shutdown_timeout_s: float,
        has_small_buffers: bool = False,
    ) -> None:
        """A plaintext client receives what ``plaintext_rejection`` returns, or is served if that is None.

        More than ``pending_max`` connections may be pending while ``has_room`` returns True.
        ``handshake_timeout_s`` applies to the first byte, and again to the TLS handshake.
        ``shutdown_timeout_s`` bounds the graceful close of a TLS connection.
        ``has_small_buffers`` selects ``TlsTransport`` instead of the event loop's own TLS transport.
        """
        self._listen_socket = listen_socket
        self._make_protocol = make_protocol
        self._context = context
        self._plaintext_rejection = plaintext_rejection
        self._pending_max = pending_max
        self._has_room = has_room
        self._handshake_timeout_s = handshake_timeout_s
        self._shutdown_timeout_s = shutdown_timeout_s
        self._has_small_buffers = has_small_buffers
        self._loop = asyncio.get_running_loop()
        self._pending: dict[asyncio.Task[None], socket.socket | None] = {}
        """Setup tasks with their sockets, or with None once a transport owns the socket."""
        self._handshake_lock = asyncio.Lock()
        """Held for one loop iteration before each handshake starts."""
        self._backoff_timer: asyncio.TimerHandle | None = None
        self._is_failing = False
        self.failed_count = 0
        """The number of connections whose setup failed or was canceled."""
        listen_socket.setblocking(False)
        self._loop.add_reader(listen_socket, self._accept)

    @property
    def pending_count(self) -> int:
        return len(self._pending)

    def close(self) -> None:
        """Stop accepting. Pending connections continue their setup."""
        if self._backoff_timer is not None:
            self._backoff_timer.cancel()
        if self._listen_socket.fileno() >= 0:
            self._loop.remove_reader(self._listen_socket)
            self._listen_socket.close()

    async def drain(self, timeout_s: float) -> None:
        """Wait up to ``timeout_s`` for pending connections, then cancel the rest."""
        if self._pending:
            await asyncio.wait(list(self._pending), timeout=timeout_s)
        remaining = list(self._pending)
        for task in remaining:
            task.cancel()
        await asyncio.gather(*remaining, return_exceptions=True)

    def admit(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        task = self._loop.create_task(self._set_up(sock))
        self._pending[task] = sock
        task.add_done_callback(self._on_setup_done)
        if len(self._pending) > self._pending_max and not self._has_room():
            next(oldest for oldest in self._pending if not oldest.cancelling()).cancel()

    def _accept(self) -> None:
        for _ in range(_ACCEPT_BATCH_MAX):
            try:
                sock, _ = self._listen_socket.accept()
            except BlockingIOError:
                self._is_failing = False
                return
            except OSError as error:
                if error.errno not in _CONNECTION_ERRORS:
                    self._pause_accepting(error)
                return
            self.admit(sock)

    def _pause_accepting(self, error: OSError) -> None:
        self._loop.remove_reader(self._listen_socket)
        self._backoff_timer = self._loop.call_later(ACCEPT_BACKOFF_S, self._resume_accepting)
        if not self._is_failing:
            self._is_failing = True
            port = self._listen_socket.getsockname()[1]
            _log.error("port %s cannot accept connections, so clients wait while it retries: %s", port, error)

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
        """Detect TLS and attach a protocol. Raises ``OSError`` or ``TimeoutError``."""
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
        if first_byte == TLS_FIRST_BYTE and self._has_small_buffers:
            await self._shake_hands(sock)
        elif first_byte == TLS_FIRST_BYTE:
            await self._loop.connect_accepted_socket(
                lambda: _DeferredProtocol(self._make_protocol),
                sock,
                ssl=self._context(),
                ssl_handshake_timeout=self._handshake_timeout_s,
                ssl_shutdown_timeout=self._shutdown_timeout_s,
            )
        elif (rejection := self._plaintext_rejection(sock)) is None:
            await self._loop.connect_accepted_socket(self._make_protocol, sock)
        else:
            rejecting = _RejectingProtocol(rejection)
            await self._loop.connect_accepted_socket(lambda: rejecting, sock)
            await rejecting.closed.wait()

    async def _shake_hands(self, sock: socket.socket) -> None:
        tls = TlsTransport(self._context(), self._make_protocol, shutdown_timeout_s=self._shutdown_timeout_s)
        await self._loop.connect_accepted_socket(lambda: tls, sock)
        async with asyncio.timeout(self._handshake_timeout_s):
            await tls.wait_for_handshake()

    async def _peek(self, sock: socket.socket) -> bytes:
        """Return the first byte without consuming it, or empty bytes if the client has disconnected."""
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
    """A placeholder that creates the real protocol only after the TLS handshake succeeds."""

    def __init__(self, make_protocol: ProtocolFactory) -> None:
        self._make_protocol = make_protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        protocol = self._make_protocol()
        stream = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        stream.set_protocol(protocol)
        limit_write_buffer(stream)
        # Data may arrive with the end of the handshake. Defer it by one loop iteration, as for a plaintext
        # connection.
        stream.pause_reading()
        protocol.connection_made(transport)
        asyncio.get_running_loop().call_soon(stream.resume_reading)


class _RejectingProtocol(asyncio.Protocol):
    """Sends a fixed response and lingers, so that a request in transit cannot cause a reset."""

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
    """Make a TLS transport apply backpressure as soon as its underlying transport does.

    By default it buffers another half megabyte, which urgent frames cannot overtake.
    """
    transport.set_write_buffer_limits(high=1)


class TlsTransport(asyncio.Transport, asyncio.Protocol):
    """The server side of a TLS connection, with buffers that do not grow with its messages.

    It is the protocol of a socket, and the transport of the protocol that it creates after the handshake.

    The TLS transports of asyncio and uvloop give each connection a read buffer of 256 KiB, and pass whole
    messages through two ``ssl.MemoryBIO`` objects. OpenSSL never shrinks those, so an idle connection keeps
    several times the size of its largest message. That suits a few peer links, but not thousands of clients.

    This transport passes data through the BIOs in small slices, and leaves nothing in them. Pending output is
    held by the socket's transport, which frees it once it is sent. Flow control is thus that of a plaintext
    connection. As with the event loops' own transports, a connection cannot be half-closed.

    Source: RFC 8446, sections 5.1 (record size) and 6.1 (``close_notify``).
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        make_protocol: Callable[[], asyncio.Protocol],
        *,
        shutdown_timeout_s: float,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._make_protocol = make_protocol
        self._shutdown_timeout_s = shutdown_timeout_s
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._protocol: asyncio.Protocol | None = None
        """Set from the end of the handshake until the connection is lost."""
        self._handshake_ended = asyncio.Event()
        self._is_established = False
        self._is_closing = False
        self._is_socket_full = False
        self._shutdown_timer: asyncio.TimerHandle | None = None

    async def wait_for_handshake(self) -> None:
        """Raises ``ConnectionResetError`` if it fails. Canceling the wait aborts the connection."""
        try:
            await self._handshake_ended.wait()
        except asyncio.CancelledError:
            if not self._is_established:
                self.abort()
            raise
        if not self._is_established:
            raise ConnectionResetError("the TLS handshake failed")

    # -- callbacks of the socket's transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses

    def data_received(self, data: bytes) -> None:
        records: list[bytes] = []
        try:
            if len(data) <= INPUT_SLICE_BYTES:
                is_open = self._decrypt(data, records)
            else:
                view, starts = memoryview(data), range(0, len(data), INPUT_SLICE_BYTES)
                is_open = all(self._decrypt(view[at : at + INPUT_SLICE_BYTES], records) for at in starts)
        except ssl.SSLError:
            self._flush()  # the alert, which tells the client what is wrong
            self._close_socket()
            return
        if self._outgoing.pending:
            self._flush()
        if records and not self._is_closing:
            assert self._protocol is not None
            self._protocol.data_received(b"".join(records))
        if not is_open:
            self.eof_received()

    def eof_received(self) -> bool:
        if self._protocol is not None and not self._is_closing:
            self._protocol.eof_received()
            self.close()
        self._close_socket()
        return False

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._is_socket_full = True
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._protocol is not None and self._is_socket_full:
            self._is_socket_full = False
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_closing = True
        self._handshake_ended.set()
        if self._shutdown_timer is not None:
            self._shutdown_timer.cancel()
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.connection_lost(exc)

    # -- asyncio.Transport

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closing or self._socket.is_closing():
            return
        if len(data) <= RECORD_BYTES:
            self._tls.write(data)
            self._socket.write(self._outgoing.read())
            return
        view, records = memoryview(data), []
        for start in range(0, len(data), RECORD_BYTES):
            self._tls.write(view[start : start + RECORD_BYTES])
            records.append(self._outgoing.read())
        self._socket.write(b"".join(records))

    def close(self) -> None:
        """Send ``close_notify`` after the pending output, and discard input until the client closes too."""
        if self._is_closing:
            return
        self._is_closing = True
        with suppress(ssl.SSLError):  # usually because the client's ``close_notify`` has not arrived
            self._tls.unwrap()
        self._flush()
        self._start_shutdown_timer()
        self.resume_reading()

    def abort(self) -> None:
        self._is_closing = True
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._is_closing or self._socket.is_closing()

    def can_write_eof(self) -> bool:
        return False

    def is_reading(self) -> bool:
        return self._socket.is_reading()

    def pause_reading(self) -> None:
        if not self.is_closing():
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        if not self._socket.is_closing():
            self._socket.resume_reading()

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self._tls if name == "ssl_object" else self._socket.get_extra_info(name, default)

    # -- private

    def _decrypt(self, data: bytes | memoryview, records: list[bytes]) -> bool:
        """Append the plaintext of each record that ``data`` completes. Return False at ``close_notify``."""
        incoming = self._incoming
        incoming.write(data)
        try:
            if not self._is_established:
                self._tls.do_handshake()
                self._establish()
            while incoming.pending:  # OpenSSL takes one record at a time, and each read returns all of it
                if not (record := self._tls.read(RECORD_BYTES)):
                    return False
                records.append(record)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            return False
        return True

    def _establish(self) -> None:
        self._is_established = True
        self._handshake_ended.set()
        self._flush()
        self._protocol = self._make_protocol()
        self._protocol.connection_made(self)

    def _flush(self) -> None:
        if (data := self._outgoing.read()) and not self._socket.is_closing():
            self._socket.write(data)

    def _close_socket(self) -> None:
        self._is_closing = True
        self._start_shutdown_timer()
        self._socket.close()

    def _start_shutdown_timer(self) -> None:
        if self._shutdown_timer is None:
            self._shutdown_timer = self._loop.call_later(self._shutdown_timeout_s, self.abort)
