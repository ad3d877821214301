"""The end of a connection, in steps, so that no request that is on its way resets it.

A kernel sends a reset if data comes for a closed socket, or if a socket is closed while data waits in it. A
client may then lose even an answer that it has already got. So a node first closes its sending side alone,
and goes on to read, and to drop, what the client still sends. It closes the socket when the client has closed
its side too, or after a while.

A transport with TLS cannot close one side. But its ``close`` sends all that waits and the end of TLS, and
then reads and drops what comes until the client ends TLS too. Of what the transport below it holds, nothing
is known. So such a connection is cut only once two looks have shown that the client's kernel has all: if more
had waited, the loop would have sent it between them. asyncio's transport breaks off if anything comes behind
the end of TLS. There the end waits until the client is quiet.

Source: RFC 9112, sections 9.6 and 9.8.
"""

import asyncio
from selectors import EVENT_READ, DefaultSelector

from kvgossip.runtime.transport import tcp

UNREAD_TIMEOUT_S = 60.0
"""How long a client may take to read the last bytes of its last answer."""
_POLL_INTERVAL_S = 0.05


class LingeringClose:
    """A connection whose sending side was closed behind its last answer. ``stop`` it when it is lost."""

    def __init__(self, transport: asyncio.Transport, *, linger_s: float) -> None:
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._is_tls = not transport.can_write_eof()
        self._progress: tcp.Progress | None = None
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

    def has_unsent(self) -> bool:
        """True if the client has not read enough to make room for the rest of its answers."""
        if self._transport.get_write_buffer_size():
            return True
        if not self._is_tls:
            return False
        previous, current = self._progress, self._read_progress()
        self._progress = current
        return current is not None and (
            current.is_backlogged or previous is None or current.bytes_acked != previous.bytes_acked
        )

    def _close(self) -> None:
        if self._transport.get_write_buffer_size():
            self._timer = self._loop.call_later(UNREAD_TIMEOUT_S, self._transport.abort)
        self._transport.close()

    def _shut_down_tls(self) -> None:
        now_s = self._loop.time()
        if isinstance(self._transport, asyncio.Transport) and now_s < self._linger_until_s:
            previous, self._progress = self._progress, self._read_progress()
            if (
                previous is None
                or self._progress is None
                or previous.bytes_received != self._progress.bytes_received
            ):
                self._timer = self._loop.call_later(_POLL_INTERVAL_S, self._shut_down_tls)
                return
        self._transport.close()
        self._timer = self._loop.call_at(max(now_s, self._linger_until_s), self._abort_when_flushed)

    def _abort_when_flushed(self) -> None:
        if self.has_unsent() and self._loop.time() < self._linger_until_s + UNREAD_TIMEOUT_S:
            self._timer = self._loop.call_later(_POLL_INTERVAL_S, self._abort_when_flushed)
        else:
            self._transport.abort()

    def _read_progress(self) -> tcp.Progress | None:
        return tcp.read_progress(self._transport.get_extra_info("socket"))


def has_unread(transport: asyncio.Transport) -> bool:
    """True if something has come from the client that the event loop has not read yet."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:
        return False
    with DefaultSelector() as selector:
        selector.register(sock.fileno(), EVENT_READ)
        return bool(selector.select(0))
