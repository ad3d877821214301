"""Writes replies to the socket of a Redis client, no faster than the client reads them.

A short reply goes straight to the transport. A large one comes as a list of chunks, which are queued and
handed over a few per event loop iteration, because the transport would otherwise copy all of them at once.

The writer is *blocked* from when it queues chunks or the socket buffer fills up, until the queue is empty and
the buffer has room again. The connection executes no commands during that time.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from time import monotonic

CHUNKS_PER_ITERATION = 4


class SocketWriter:
    """Calls ``on_stalled`` when queued chunks meet a full socket, and ``on_unblocked`` once all are sent."""

    transport: asyncio.Transport
    """Set once the connection is made."""

    def __init__(self, *, on_stalled: Callable[[], None], on_unblocked: Callable[[], None]) -> None:
        self.is_blocked = False
        self.last_blocked_s = 0.0
        """The monotonic time at which the writer last became blocked or the socket last filled up."""
        self._on_stalled = on_stalled
        self._on_unblocked = on_unblocked
        self._is_socket_full = False
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._unblocked = asyncio.Event()
        self._unblocked.set()

    @property
    def unsent_bytes(self) -> int:
        return self.transport.get_write_buffer_size() + self._queued_bytes

    def send(self, chunks: list[bytes]) -> None:
        if len(chunks) == 1 and not self._queue:
            self.transport.write(chunks[0])
            return
        self._queue.extend(chunks)
        self._queued_bytes += sum(map(len, chunks))
        if not self.is_blocked:  # otherwise ``_send_queued`` is already due
            self._block()
            asyncio.get_running_loop().call_soon(self._send_queued)

    def on_socket_full(self) -> None:
        self._is_socket_full = True
        self._block()

    def on_socket_drained(self) -> None:
        self._is_socket_full = False
        asyncio.get_running_loop().call_soon(self._send_queued)

    async def wait_until_unblocked(self) -> None:
        await self._unblocked.wait()

    def flush(self) -> None:
        """Hand all queued chunks to the transport at once, because the connection is closing."""
        for chunk in self._queue:
            self.transport.write(chunk)
        self.discard_queued()

    def discard_queued(self) -> None:
        self._queue = deque()
        self._queued_bytes = 0

    def _block(self) -> None:
        self.is_blocked = True
        self.last_blocked_s = monotonic()
        self._unblocked.clear()

    def _send_queued(self) -> None:
        if self.transport.is_closing():
            return
        for _ in range(CHUNKS_PER_ITERATION):
            if self._queue and not self._is_socket_full:
                chunk = self._queue.popleft()
                self._queued_bytes -= len(chunk)
                self.transport.write(chunk)
        if self._is_socket_full:
            self._on_stalled()
        elif self._queue:
            asyncio.get_running_loop().call_soon(self._send_queued)
        else:
            self.is_blocked = False
            self._unblocked.set()
            self._on_unblocked()
