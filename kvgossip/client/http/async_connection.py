"""Requests to one node over ``asyncio`` streams, for which the standard library has no HTTP client."""

import asyncio
from collections.abc import AsyncIterator, Callable

from kvgossip.client.http.connection_errors import not_reached
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.http.request_encoder import RequestEncoder
from kvgossip.client.http.response_parser import ResponseError, ResponseParser, parse_whole
from kvgossip.client.http.streams import stream_timeout_s, take_lines
from kvgossip.client.http.transport import wait_for_socket
from kvgossip.client.nodes.credentials import Access
from kvgossip.client.nodes.node_url import NodeUrl

READ_BYTES = 256 << 10


class _Reader(asyncio.StreamReader):
    """Counts the bytes that the event loop has taken from the socket, and ``read`` has not returned yet."""

    unread_bytes = 0

    def feed_data(self, data: bytes) -> None:  # type: ignore[override]  # transports pass only bytes
        self.unread_bytes += len(data)
        super().feed_data(data)

    async def read(self, n: int = READ_BYTES) -> bytes:
        data = await super().read(n)
        self.unread_bytes -= len(data)
        return data


class AsyncConnection:
    """One connection, for one task at a time."""

    _encoder: RequestEncoder

    def __init__(self, url: NodeUrl, timeout_s: float, access: Access) -> None:
        self.url = url
        self._timeout_s = timeout_s
        self._access = access
        self._reader: _Reader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def ask(self, request: Request, *, connect_s: float) -> Reply:
        """Raises ``NotReached``.

        If a kept connection turns out to be broken, a read is sent again over a new one.
        """
        is_kept = self.is_open
        if not is_kept:
            await self._connect(connect_s, may_be_done=False)
        try:
            return await self._exchange(request, connect_s)
        except (OSError, ResponseError) as error:
            is_broken = isinstance(error, ConnectionError | ResponseError)
            if not (is_kept and is_broken and request.is_harmless):
                raise not_reached(self.url, self._access, error) from None
        await self._connect(connect_s, may_be_done=True)
        try:
            return await self._exchange(request, connect_s)
        except (OSError, ResponseError) as error:
            raise not_reached(self.url, self._access, error) from None

    @property
    def is_open(self) -> bool:
        """False also if the server has closed a kept connection, or has sent unsolicited bytes."""
        if self._writer is None or self._reader is None:
            return False
        if self._writer.is_closing() or self._reader.at_eof() or self._reader.unread_bytes:
            return False
        descriptor = self._writer.get_extra_info("socket").fileno()
        return not wait_for_socket(descriptor, 0)  # the loop may not have noticed either yet

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()
            self._writer = None

    async def _connect(self, limit_s: float, *, may_be_done: bool) -> None:
        self.close()
        self._access.warn_if_readable(self.url)
        context = self._access.context if self.url.is_encrypted else None
        try:
            self._encoder = RequestEncoder(self.url, self._access)
            loop, reader = asyncio.get_running_loop(), _Reader(READ_BYTES)
            async with asyncio.timeout(limit_s):
                transport, protocol = await loop.create_connection(
                    lambda: asyncio.StreamReaderProtocol(reader), self.url.host, self.url.port, ssl=context
                )
            self._reader, self._writer = reader, asyncio.StreamWriter(transport, protocol, reader, loop)
        except (OSError, UnicodeError) as error:
            raise not_reached(self.url, self._access, error, may_be_done=may_be_done) from None

    async def _exchange(self, request: Request, connect_s: float) -> Reply:
        """After an error, or if the task is cancelled, the connection is closed."""
        assert self._writer is not None
        transport, is_done = self._writer.transport, False
        try:
            limit_s = self._timeout_s + request.wait_s
            silent_s = connect_s if request.is_answered_at_once else limit_s
            now = asyncio.get_running_loop().time
            deadline_s = now() + limit_s
            async with asyncio.timeout(silent_s) as limit:
                body = request.body if request.parts is None else b"".join(request.parts)
                # No drain: the results of a batch, and a proxy's 413, arrive before the body is sent.
                transport.write(self._encoder.encode(request, body))
                reply = await self._read(request, lambda: limit.reschedule(min(now() + silent_s, deadline_s)))
            if reply.stream is None and not transport.is_closing() and transport.get_write_buffer_size():
                transport.abort()  # the next request would queue behind the rest of this one
            is_done = True
            return reply
        finally:
            if not is_done:
                self.close()

    async def _read(self, request: Request, on_progress: Callable[[], None]) -> Reply:
        """Raises ``OSError`` or ``ResponseError``."""
        reader = self._reader
        assert reader is not None
        data = await reader.read(READ_BYTES)
        if not request.is_streamed and (reply := parse_whole(request.method, data)) is not None:
            return reply
        response = ResponseParser(request.method)
        body = response.feed(data)
        while not response.status:
            body = response.feed(await reader.read(READ_BYTES))
        if request.is_streamed and response.status == 200:
            silent_s = stream_timeout_s(request, self._timeout_s)
            stream = AsyncStream(self, _read_body(reader, response, body), self._access, silent_s)
            return Reply(200, response.headers, b"", stream)
        if not response.is_complete:
            parts = []
            async for part in _read_body(reader, response, body):
                parts.append(part)
                on_progress()
            body = b"".join(parts)
        if not response.is_reusable:
            self.close()
        return Reply(response.status, response.headers, body)


class AsyncStream:
    """The lines of a 200 as they come."""

    def __init__(
        self, connection: AsyncConnection, body: AsyncIterator[bytes], access: Access, timeout_s: float
    ) -> None:
        self._timeout_s = timeout_s
        self._connection = connection
        self._body = body
        self._access = access

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Raises ``NotReached`` if the connection breaks. Then, and at the end, it is closed."""
        pending = bytearray()
        try:
            while True:
                async with asyncio.timeout(self._timeout_s):
                    part = await anext(self._body, None)
                if part is None:
                    break
                for line in take_lines(pending, part):
                    yield line
            if pending:
                yield bytes(pending)
        except (OSError, ResponseError) as error:
            raise not_reached(self._connection.url, self._access, error) from None
        finally:
            self.close()

    def close(self) -> None:
        self._connection.close()


async def _read_body(
    reader: asyncio.StreamReader, response: ResponseParser, first: bytes
) -> AsyncIterator[bytes]:
    """Yield the part of the body that came with the headers, and then the others as they arrive."""
    yield first
    while not response.is_complete:
        yield response.feed(await reader.read(READ_BYTES))
