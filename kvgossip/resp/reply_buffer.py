"""Collects the encoded replies of a run, and writes them to the socket no faster than the client reads."""

import asyncio
from collections import deque
from collections.abc import Callable
from time import monotonic

from kvgossip.resp.client_state import RedisClient
from kvgossip.resp.replies import ChunkedReply, PushMessages, Reply, encode, encode_error, error_text

CHUNKS_PER_ITERATION = 4


class ReplyBuffer:
    def __init__(self, client: RedisClient) -> None:
        self.size_bytes = 0
        self._client = client
        self._replies: list[bytes] = []
        self._remaining_chunks: list[bytes] = []
        """The rest of the last reply, if that is chunked. So large a reply always ends the run."""
        self._provisional_positions: list[int] = []

    def add(self, reply: Reply, *, is_provisional: bool = False) -> None:
        """Append a reply, unless CLIENT REPLY suppresses it."""
        client = self._client
        if client.skipped_replies or client.are_replies_off:
            client.skipped_replies = max(client.skipped_replies - 1, 0)
            if not isinstance(reply, PushMessages):
                return
        assert not self._remaining_chunks
        if isinstance(reply, ChunkedReply):
            data, *self._remaining_chunks = reply.chunks
            self.size_bytes += sum(map(len, reply.chunks))
        else:
            data = encode(reply, client.protocol)
            self.size_bytes += len(data)
        if is_provisional:
            self._provisional_positions.append(len(self._replies))
        self._replies.append(data)

    def add_error(self, error: Exception, *, is_provisional: bool = False) -> None:
        self.add(ChunkedReply([self._encode_error(error)]), is_provisional=is_provisional)

    def add_messages(self, data: bytes) -> None:
        self._replies.append(data)
        self.size_bytes += len(data)

    def fail_provisional(self, error: Exception, *, first_error: Exception) -> None:
        """Replace the first provisional reply with ``first_error``, and the others with ``error``."""
        for index, position in enumerate(self._provisional_positions):
            self._replies[position] = self._encode_error(first_error if index == 0 else error)
            if position == len(self._replies) - 1:
                self._remaining_chunks = []

    def take(self) -> list[bytes]:
        """Drain the replies as chunks to send. No commit may be pending."""
        chunks = [b"".join(self._replies), *self._remaining_chunks]
        self._replies.clear()
        self._remaining_chunks.clear()
        self._provisional_positions.clear()
        self.size_bytes = 0
        return chunks

    def _encode_error(self, error: Exception) -> bytes:
        text = error_text(error)
        self._client.node.measures.redis_errors[text.partition(" ")[0]] += 1
        return encode_error(text)


class SocketWriter:
    """Sends a short reply at once, and the chunks of a large one a few per event loop iteration.

    The transport would otherwise copy all chunks at once. The writer is *blocked* from when it queues chunks
    or the socket buffer fills up, until the queue is empty and the buffer has room again. It calls
    ``on_stalled`` when queued chunks meet a full socket, and ``on_unblocked`` once all are sent.
    """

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

    @property
    def is_sending(self) -> bool:
        """True while queued chunks wait only for the event loop, not for the client."""
        return bool(self._queue) and not self._is_socket_full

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
