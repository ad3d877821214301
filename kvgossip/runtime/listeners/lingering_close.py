"""Lingering close: shuts down a connection in stages, so that a late request cannot reset it.

The kernel sends a reset if data arrives for a closed socket, or if a socket is closed with unread data. The
reset can discard a response that the client has received but not read. The node therefore half-closes the
connection and discards further input. It closes the socket when the client does, or after a timeout.

A TLS transport cannot half-close, so it takes these steps instead:

1. Call ``close``. It sends ``close_notify`` after the pending data, and discards input until the client sends
   its own.
2. If the client has not closed after the timeout, abort as soon as it has acknowledged the whole response.

Source: RFC 9112, sections 9.6 and 9.8.
"""

import asyncio
import select
from collections.abc import Callable
from selectors import EVENT_READ, DefaultSelector

from kvgossip.runtime.transport import tcp

UNREAD_TIMEOUT_S = 60.0
"""How long a client may take to read the rest of its final response."""
_POLL_INTERVAL_S = 0.05


class LingeringClose:
    """Closes a connection after its final response. Call ``stop`` when the connection is lost."""

    def __init__(
        self,
        transport: asyncio.Transport,
        *,
        linger_s: float,
        credits_progress: bool = False,
        on_unread: Callable[[], None] = lambda: None,
    ) -> None:
        """With ``credits_progress``, the timeout starts again if the write buffer has shrunk."""
        self._unsent_bytes = transport.get_write_buffer_size() if credits_progress else 0
        self._transport, self._on_unread = transport, on_unread
        self._loop = asyncio.get_running_loop()
        self._is_tls = not transport.can_write_eof()
        self._linger_until_s = self._loop.time() + linger_s
        if self._is_tls:
            self._timer = self._loop.call_soon(self._shut_down_tls)
            return
        self._timer = self._loop.call_later(linger_s, self._close)
        try:
            transport.write_eof()
        except OSError:  # the client has reset the connection
            transport.abort()

    def stop(self) -> None:
        self._timer.cancel()

    def poll_unsent(self) -> bool:
        """Return True if response data may still be buffered because the client is slow to read.

        With TLS, that includes the kernel's queue, because the connection ends with an abort.
        """
        if self._transport.get_write_buffer_size():
            return True
        if not self._is_tls:
            return False
        progress = tcp.read_progress(self._transport.get_extra_info("socket"))
        return progress is not None and progress.has_unacked_data

    def _close(self) -> None:
        if self._transport.get_write_buffer_size():
            self._timer = self._loop.call_later(UNREAD_TIMEOUT_S, self._abort_unless_reading)
        self._transport.close()

    def _abort_unless_reading(self) -> None:
        if self._has_progressed():
            self._timer = self._loop.call_later(UNREAD_TIMEOUT_S, self._abort_unless_reading)
        else:
            self._on_unread()
            self._transport.abort()

    def _has_progressed(self) -> bool:
        previous = self._unsent_bytes
        self._unsent_bytes = min(previous, self._transport.get_write_buffer_size())
        return self._unsent_bytes < previous

    def _shut_down_tls(self) -> None:
        self._transport.close()
        self._timer = self._loop.call_at(self._linger_until_s, self._abort_when_flushed)

    def _abort_when_flushed(self) -> None:
        if self._loop.time() >= self._linger_until_s + UNREAD_TIMEOUT_S and self._has_progressed():
            self._linger_until_s = self._loop.time()
        if self.poll_unsent() and self._loop.time() < self._linger_until_s + UNREAD_TIMEOUT_S:
            self._timer = self._loop.call_later(_POLL_INTERVAL_S, self._abort_when_flushed)
        else:
            if self.poll_unsent():
                self._on_unread()
            self._transport.abort()


def has_unread(transport: asyncio.Transport) -> bool:
    """Return True if the socket holds client data that the event loop has not read yet."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:
        return False
    if hasattr(select, "poll"):  # much cheaper than a selector, and a pause checks every connection
        poller = select.poll()
        poller.register(sock.fileno(), select.POLLIN)
        return bool(poller.poll(0))
    with DefaultSelector() as selector:
        selector.register(sock.fileno(), EVENT_READ)
        return bool(selector.select(0))
