"""The server side of a TLS connection, with buffers that do not grow with its messages.

The TLS transports of asyncio and uvloop give each connection a read buffer of 256 KiB, and pass whole
messages through two ``ssl.MemoryBIO`` objects. OpenSSL never shrinks those, so an idle connection keeps
several times the size of its largest message. That suits a few peer links, but not thousands of clients.

This transport passes data through the BIOs in small slices, and leaves nothing in them. Pending output is
held by the socket's transport, which frees it once it is sent. Flow control is thus that of a plaintext
connection. As with the event loops' own transports, a connection cannot be half-closed.

Source: RFC 8446, sections 5.1 (record size) and 6.1 (``close_notify``).
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import cast

RECORD_BYTES = 16 << 10
"""The most plaintext that one TLS record holds."""
INPUT_SLICE_BYTES = 8 << 10


class TlsTransport(asyncio.Transport, asyncio.Protocol):
    """The protocol of a socket, and the transport of the protocol that it creates after the handshake."""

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
