"""Lingering close: shuts down a connection in stages, so that a late request cannot reset it.

The kernel sends a reset if data arrives for a closed socket, or if a socket is closed with unread data. The
reset can discard a response that the client has received but not read. The node therefore half-closes the
connection and discards further input. It closes the socket when the client does, or after a timeout.

A TLS transport cannot half-close, so it takes these steps instead:

1. Without uvloop, wait until the client stops sending, because asyncio's TLS transport aborts the connection
   if data arrives after ``close_notify``.
2. Call ``close``. It flushes pending data, sends ``close_notify``, and discards input until the client sends
   its own.
3. If the client has not closed after the timeout, abort as soon as it has acknowledged the whole response.

Source: RFC 9112, sections 9.6 and 9.8.
"""

import asyncio
import select
from selectors import EVENT_READ, DefaultSelector

from kvgossip.runtime.transport import tcp

UNREAD_TIMEOUT_S = 60.0
"""How long a client may take to read the rest of its final response."""
_POLL_INTERVAL_S = 0.05


class LingeringClose:
    """Closes a connection after its final response. Call ``stop`` when the connection is lost."""

    def __init__(self, transport: asyncio.Transport, *, linger_s: float) -> None:
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._is_tls = not transport.can_write_eof()
        self._last_poll: tcp.Progress | None = None
        """The kernel's TCP byte counters at the previous poll."""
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

        The buffer between TLS and the kernel is not visible, so an empty kernel queue proves nothing: the
        event loop may be about to refill it. With TLS, the result is therefore False only if the queue is
        empty and nothing more has been acknowledged since the previous poll.
        """
        if self._transport.get_write_buffer_size():
            return True
        if not self._is_tls:
            return False
        previous, current = self._poll_tcp()
        if current is None:
            return False
        return current.has_unacked_data or previous is None or current.bytes_acked != previous.bytes_acked

    def _close(self) -> None:
        if self._transport.get_write_buffer_size():
            self._timer = self._loop.call_later(UNREAD_TIMEOUT_S, self._transport.abort)
        self._transport.close()

    def _shut_down_tls(self) -> None:
        """Send ``close_notify``. Without uvloop, first wait for a poll interval with no client input."""
        now_s = self._loop.time()
        is_uvloop = not isinstance(self._transport, asyncio.Transport)  # it has its own base classes
        if not is_uvloop and now_s < self._linger_until_s:
            previous, current = self._poll_tcp()
            if previous is None or current is None or current.bytes_received != previous.bytes_received:
                self._timer = self._loop.call_later(_POLL_INTERVAL_S, self._shut_down_tls)
                return
        self._transport.close()
        self._timer = self._loop.call_at(max(now_s, self._linger_until_s), self._abort_when_flushed)

    def _abort_when_flushed(self) -> None:
        if self.poll_unsent() and self._loop.time() < self._linger_until_s + UNREAD_TIMEOUT_S:
            self._timer = self._loop.call_later(_POLL_INTERVAL_S, self._abort_when_flushed)
        else:
            self._transport.abort()

    def _poll_tcp(self) -> tuple[tcp.Progress | None, tcp.Progress | None]:
        """Return the counters at the previous poll and now, each None if unavailable."""
        previous = self._last_poll
        self._last_poll = tcp.read_progress(self._transport.get_extra_info("socket"))
        return previous, self._last_poll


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
