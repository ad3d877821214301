"""The sending side of a connection, which bounds the time and memory that a slow reader can take.

The client must read pending output within ``WRITE_TIMEOUT_S``. Where the kernel's buffer is limited, as on a
watch stream, any progress suffices. A full write buffer counts against the stream budget
(``runtime/streams/write_buffers.py``), which evicts the client if memory is short. Output ends with an abort,
or with a lingering close, so that a request that races with the close does not cause a TCP reset.

The connection writes small responses directly to the transport, which saves a call per request. It also owns
the timer, and calls ``handle_timeout`` once ``deadline_s`` has passed.
"""

import asyncio
from math import inf

from kvgossip.runtime.listeners.lingering_close import LingeringClose
from kvgossip.runtime.node import Node
from kvgossip.runtime.streams.write_buffers import WriteBuffers
from kvgossip.runtime.writes.abandoned_writes import WriteOrigin

WRITE_TIMEOUT_S = 60.0
"""Roughly the transfer time of the largest value at the minimum rate (``api/http/body.py``)."""


class ResponseWriter:
    """Tracks a connection's unsent output, and disconnects a client that does not read it."""

    def __init__(self, transport: asyncio.Transport, node: Node, origin: WriteOrigin, client: str) -> None:
        self._transport: asyncio.Transport | None = transport
        """None once the connection is lost."""
        self._node, self._origin, self._client = node, origin, client
        self.buffers = WriteBuffers(transport, node.streams)
        self.is_buffer_full = False
        self.deadline_s = inf
        """The event loop time by which the client must drain the buffer. Infinite unless it is full."""
        self._unsent_bytes = 0
        """The size of the write buffer at the last check."""
        self._drained: asyncio.Future[None] | None = None
        self._is_evicted = False
        self._lingering_close: LingeringClose | None = None

    @property
    def has_unsent(self) -> bool:
        """True if part of a response is still in the write buffer."""
        if self._transport is None:
            return False
        if self._lingering_close is not None:
            return self._lingering_close.poll_unsent()
        return self._transport.get_write_buffer_size() > 0

    # -- backpressure

    def on_full(self, now_s: float, *, is_watch: bool) -> None:
        """Start the write timeout, and count the unsent data."""
        assert self._transport is not None
        if not is_watch:  # a watch counts its own buffers
            self.buffers.on_full(self.evict)
        self.is_buffer_full, self.deadline_s = True, now_s + WRITE_TIMEOUT_S
        self._unsent_bytes = self._transport.get_write_buffer_size()

    def on_drained(self) -> None:
        self.buffers.release()
        self._unblock()

    async def wait(self) -> None:
        """Wait until the buffer drains, or the connection is closing or lost. Several tasks may wait."""
        if self._drained is None:
            self._drained = asyncio.get_running_loop().create_future()
        await asyncio.shield(self._drained)

    def handle_timeout(self, now_s: float) -> None:
        """Abort the connection, unless its kernel buffer is limited and its client has made progress."""
        unsent_bytes = 0 if self._transport is None else self._transport.get_write_buffer_size()
        if self.buffers.is_limited and unsent_bytes < self._unsent_bytes:
            self._unsent_bytes, self.deadline_s = unsent_bytes, now_s + WRITE_TIMEOUT_S
        else:
            self.is_buffer_full, self.deadline_s = False, inf  # waiting tasks wake in ``on_lost``
            self.log_disconnect()
            self.abort()

    # -- closing

    def close(self, *, linger_s: float) -> None:
        """Begin a lingering close, whose own timeout replaces the write timeout."""
        assert self._transport is not None
        self._lingering_close = LingeringClose(
            self._transport,
            linger_s=linger_s,
            credits_progress=self.buffers.is_limited,
            on_unread=self.log_disconnect,
        )
        self._unblock()

    def abort(self) -> None:
        """Close the connection immediately, discarding unsent data."""
        if self._transport is not None:
            self._origin.handle_lost()
            self._transport.abort()

    def evict(self) -> None:
        if self._transport is not None and not self._is_evicted:  # it may have several reservations
            self._is_evicted = True
            self.log_disconnect("it read too slowly while memory was short")
            self.abort()

    def log_disconnect(self, reason: str = "it did not read its response in time") -> None:
        self._node.log_event("client-disconnected", client=self._client, reason=reason)

    def on_lost(self) -> None:
        self._transport = None
        if self._lingering_close is not None:
            self._lingering_close.stop()
        self._unblock()
        self.buffers.on_lost()

    def _unblock(self) -> None:
        self.is_buffer_full, self.deadline_s = False, inf
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self._drained = None
