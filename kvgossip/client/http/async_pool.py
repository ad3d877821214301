"""A pool of keep-alive connections to the nodes of a cluster, shared by ``asyncio`` tasks."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from ssl import SSLContext, SSLError

from kvgossip.address import without_zone
from kvgossip.client.errors import RequestError
from kvgossip.client.fork import never_close
from kvgossip.client.http.connection_errors import (
    check_response_origin,
    connection_error,
)
from kvgossip.client.http.failover import (
    FAILOVER_TIMEOUT_S,
    PAUSE,
    Attempt,
    AttemptResult,
    NodeOrder,
    send_with_failover,
)
from kvgossip.client.http.in_flight import InFlightGuard
from kvgossip.client.http.name_lookup import Address, resolve_async
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.http.request_encoder import RequestEncoder
from kvgossip.client.http.resend import RESEND_STATUSES, Resends, may_reconnect
from kvgossip.client.http.response_parser import (
    ResponseError,
    ResponseParser,
    parse_simple_response,
    stream_timeout_s,
    take_lines,
)
from kvgossip.client.http.session import Session
from kvgossip.client.http.timeouts import DeleteProgress, fail_fast_timeout_s, peer_wait_s
from kvgossip.client.http.transport import wait_for_socket
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl

CONCURRENT_REQUESTS_MAX = 64
"""Further requests wait for a slot, so that a program can safely start thousands at once."""


@dataclass(slots=True)
class _LoopPool:
    """The connections of one event loop, which alone can use and close them."""

    request_slots: asyncio.Semaphore = field(
        default_factory=lambda: asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
    )
    direct_slots: asyncio.Semaphore = field(
        default_factory=lambda: asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
    )
    """For ``send_to``, whose renewals must not queue behind requests that wait for a frozen node."""
    idle: dict[NodeUrl, list[AsyncConnection]] = field(default_factory=dict)


class AsyncConnectionPool:
    """Sends requests over pooled connections, failing over from node to node until one responds."""

    cluster_id = ""
    """The ID of the nodes' cluster, if it is known without a request."""

    def __init__(self, node_order: NodeOrder, *, timeout_s: float, credentials: ClientCredentials) -> None:
        self.node_order = node_order
        self.timeout_s = timeout_s
        self.credentials = credentials
        self._pid = os.getpid()
        self._pools: dict[asyncio.AbstractEventLoop, _LoopPool] = {}

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_pools": {}}

    async def send(self, request: Request) -> HttpResponse:
        """Send a request with failover. Raises ``RequestError`` if no node responds."""
        return await self.run_attempts(send_with_failover(self.node_order, request, self.timeout_s))

    async def send_in_session(self, session: Session, request: Request) -> HttpResponse:
        """Send a request with failover and session guarantees. Raises ``RequestError`` if no node
        responds."""
        return await self.run_attempts(session.send(self.node_order, request, self.timeout_s))

    async def send_to(self, url: NodeUrl, request: Request, timeout_s: float) -> HttpResponse:
        """Send a request to one node, which may be silent for ``timeout_s``. Raises ``RequestError``."""
        attempt = Attempt(url, request._replace(fail_fast=True), timeout_s)
        return await self._send_attempt(attempt, is_direct=True)

    def close(self) -> None:
        """Close the idle connections. A later request opens new ones."""
        pool = self._current_pool()
        idle, pool.idle = pool.idle, {}
        for connections in idle.values():
            for connection in connections:
                connection.close()

    async def run_attempts[T](self, attempts: Generator[Attempt, AttemptResult, T]) -> T:
        """Perform the attempts that a failover generator yields, and return its result.

        Raises ``RequestError``.
        """
        outcome: AttemptResult | None = None
        while True:
            try:
                attempt = attempts.send(outcome)  # type: ignore[arg-type]  # None starts the generator
            except StopIteration as stop:
                result: T = stop.value
                return result
            if attempt.request is PAUSE:
                await asyncio.sleep(attempt.connect_timeout_s)
                continue
            try:
                outcome = await self._send_attempt(attempt)
            except RequestError as error:
                outcome = error

    async def _send_attempt(self, attempt: Attempt, *, is_direct: bool = False) -> HttpResponse:
        pool, url = self._current_pool(), attempt.url
        async with pool.direct_slots if is_direct else pool.request_slots:
            idle = pool.idle.get(url)
            connection = idle.pop() if idle else AsyncConnection(url, self.timeout_s, self.credentials)
            response = await connection.send(attempt.request, connect_timeout_s=attempt.connect_timeout_s)
            # A streamed response keeps its connection, and closes it at the end.
            if response.stream is None:
                pool.idle.setdefault(url, []).append(connection)
        try:
            # Raises if the response is a proxy's own, so that it is not mistaken for a node's.
            check_response_origin(url, self.credentials, attempt.request, response)
        except RequestError:
            if response.stream is not None:
                connection.close()
            raise
        return response

    def _current_pool(self) -> _LoopPool:
        """Return the running loop's pool. After a fork, the parent's connections are left unused but open."""
        if self._pid != os.getpid():
            never_close(self._pools)
            self._pools, self._pid = {}, os.getpid()
        loop = asyncio.get_running_loop()
        pool = self._pools.get(loop)
        if pool is None:
            self._pools = {owner: pool for owner, pool in self._pools.items() if not owner.is_closed()}
            pool = self._pools[loop] = _LoopPool()
        return pool


# -- one connection, over ``asyncio`` streams, for which the standard library has no HTTP client


READ_BYTES = 256 << 10


class _CountingReader(asyncio.StreamReader):
    """Counts the bytes that the event loop has taken from the socket, and ``read`` has not returned yet.

    Such bytes on an idle connection would be mistaken for the next response, so ``is_open`` checks for them.
    """

    unread_bytes = 0

    def feed_data(self, data: bytes) -> None:  # type: ignore[override]  # transports pass only bytes
        self.unread_bytes += len(data)
        super().feed_data(data)

    async def read(self, n: int = READ_BYTES) -> bytes:
        data = await super().read(n)
        self.unread_bytes -= len(data)
        return data


class AsyncConnection:
    """A keep-alive connection to one node, used by one task at a time."""

    _encoder: RequestEncoder
    _guard: InFlightGuard

    def __init__(self, url: NodeUrl, timeout_s: float, credentials: ClientCredentials) -> None:
        self.url = url
        self._timeout_s = timeout_s
        self._credentials = credentials
        self._reader: _CountingReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def send(self, request: Request, *, connect_timeout_s: float) -> HttpResponse:
        """Send a request, again if ``resend.py`` says so, and return its response.

        Raises ``UnreachableError``, or ``SettingError`` if the trusted certificates cannot be read.
        """
        token = self._credentials.token
        response = await self._send(request, connect_timeout_s)
        if response.status not in RESEND_STATUSES:
            return response
        resends = Resends(self.url, self._credentials, request, token, self.close)
        outcome: AttemptResult = response
        while isinstance(step := resends.next_step(outcome), Request):
            try:
                outcome = await self._send(step, connect_timeout_s)
            except RequestError as error:
                outcome = error
        return step

    async def _send(self, request: Request, connect_timeout_s: float) -> HttpResponse:
        file = self._credentials.current_file()
        is_reused = self.is_open and self._encoder.file is file
        if not is_reused:
            await self._connect(connect_timeout_s, maybe_applied=False)
        while True:
            try:
                return await self._round_trip(request, connect_timeout_s)
            except (OSError, ResponseError) as error:
                if not (is_reused and may_reconnect(request, error)):
                    raise connection_error(self.url, self._credentials, error) from None
            await self._connect(connect_timeout_s, maybe_applied=True)
            is_reused = False

    @property
    def is_open(self) -> bool:
        """Whether the connection is reusable: it is still open, and no unsolicited data has arrived."""
        if self._writer is None or self._reader is None:
            return False
        if self._writer.is_closing() or self._reader.at_eof() or self._reader.unread_bytes:
            return False
        descriptor = self._writer.get_extra_info("socket").fileno()
        # Poll the socket too, because the event loop may not have noticed new data or a close yet.
        return not wait_for_socket(descriptor, 0)

    def close(self) -> None:
        """Close the connection, and discard what is left of a request in flight."""
        writer, self._writer = self._writer, None
        if writer is None:
            return
        if self._guard.is_in_flight:
            self._guard.discard()
            writer.transport.abort()  # ``close`` would first send all that the event loop has buffered
        else:
            writer.close()

    async def _connect(self, timeout_s: float, *, maybe_applied: bool) -> None:
        self.close()
        try:
            self._encoder = RequestEncoder(self.url, self._credentials)
            context = self._credentials.tls_context if self.url.is_encrypted else None
            deadline_s = asyncio.get_running_loop().time() + timeout_s
            *others, last = await resolve_async(self.url.host, self.url.port, timeout_s)
            async with asyncio.timeout_at(deadline_s):
                for address in others:
                    try:
                        return await self._open_streams(address, context)
                    except SSLError, ConnectionResetError:
                        raise  # the node was reached, and the next address would hide this error
                    except OSError:
                        continue
                await self._open_streams(last, context)
        except (OSError, UnicodeError) as error:
            raise connection_error(self.url, self._credentials, error, maybe_applied=maybe_applied) from None

    async def _open_streams(self, address: Address, context: SSLContext | None) -> None:
        loop, reader = asyncio.get_running_loop(), _CountingReader(READ_BYTES)
        transport, protocol = await loop.create_connection(
            lambda: asyncio.StreamReaderProtocol(reader),
            *address,
            ssl=context,
            server_hostname=None if context is None else without_zone(self.url.host),
        )
        self._guard = InFlightGuard(transport.get_extra_info("socket"))
        self._reader, self._writer = reader, asyncio.StreamWriter(transport, protocol, reader, loop)

    async def _round_trip(self, request: Request, connect_timeout_s: float) -> HttpResponse:
        """Send a request and read its response. An error or a cancellation closes the connection."""
        assert self._writer is not None
        assert self._reader is not None
        transport, is_done = self._writer.transport, False
        try:
            # ``timeout_s`` bounds the whole request, including the time that the node may wait for peers. A
            # ``fail_fast`` request also fails after a shorter silence, so that another node can be tried.
            # Batches and range deletes may take longer, as long as they advance.
            timeout_s = self._timeout_s + peer_wait_s(request)
            idle_timeout_s = (
                fail_fast_timeout_s(request, connect_timeout_s) if request.fail_fast else timeout_s
            )
            now = asyncio.get_running_loop().time
            is_range_delete = request.is_range_delete
            deadline_s = inf if is_range_delete or request.is_batch else now() + timeout_s
            async with asyncio.timeout(None if is_range_delete else idle_timeout_s) as timeout:
                body = request.body if request.body_chunks is None else b"".join(request.body_chunks)
                self._guard.begin(request.method)
                # Do not wait for the write to drain. Batch results or a proxy's 413 can arrive before the
                # whole body is sent, and leaving them unread could block both sides.
                transport.write(self._encoder.encode(request, body))
                if is_range_delete:
                    data = await self._wait_for_range_delete(request, timeout_s)
                    timeout.reschedule(now() + timeout_s)
                else:
                    data = await self._reader.read(READ_BYTES)
                response = await self._read_response(
                    request, data, lambda: timeout.reschedule(min(now() + idle_timeout_s, deadline_s))
                )
            is_done = True
            return response
        finally:
            if not is_done:
                self.close()

    async def _wait_for_range_delete(self, request: Request, timeout_s: float) -> bytes:
        """Return the first bytes of the response. Raises ``TimeoutError`` if the delete stands still."""
        assert self._reader is not None
        progress = DeleteProgress(request)
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    return await self._reader.read(READ_BYTES)
            if not await self._is_advancing(progress):
                raise TimeoutError

    async def _is_advancing(self, progress: DeleteProgress) -> bool:
        connection = AsyncConnection(self.url, self._timeout_s, self._credentials)
        try:
            for probe in progress.probes:
                response = await connection.send(probe, connect_timeout_s=FAILOVER_TIMEOUT_S)
        except RequestError:
            return False
        finally:
            connection.close()
        return progress.has_advanced(response)

    async def _read_response(
        self, request: Request, data: bytes, on_progress: Callable[[], None]
    ) -> HttpResponse:
        """Read the response that starts with ``data``, calling ``on_progress`` as its body arrives.

        Raises ``OSError`` or ``ResponseError``.
        """
        reader = self._reader
        assert reader is not None
        if not request.is_streamed and (response := parse_simple_response(request.method, data)) is not None:
            self._finish_request()
            return response
        parser = ResponseParser(request.method)
        body = parser.feed(data)
        while not parser.status:
            body = parser.feed(await reader.read(READ_BYTES))
        if request.is_streamed and parser.status == 200:
            if request.body is None and request.body_chunks is None:
                self._guard.finish()
            idle_timeout_s = stream_timeout_s(request, self._timeout_s)
            stream = AsyncStream(self, _read_body(reader, parser, body), self._credentials, idle_timeout_s)
            return HttpResponse(200, parser.headers, b"", stream)
        if not parser.is_complete:
            chunks = []
            async for chunk in _read_body(reader, parser, body):
                chunks.append(chunk)
                on_progress()
            body = b"".join(chunks)
        self._finish_request()
        if not parser.is_reusable:
            self.close()
        return HttpResponse(parser.status, parser.headers, body)

    def _finish_request(self) -> None:
        """End the request whose response is complete."""
        assert self._writer is not None
        transport = self._writer.transport
        if not transport.is_closing() and transport.get_write_buffer_size():
            self.close()  # the next request would queue behind the rest of this one
        else:
            self._guard.finish()


class AsyncStream:
    """The streamed body of a 200 response, which yields lines as they arrive."""

    def __init__(
        self,
        connection: AsyncConnection,
        body: AsyncIterator[bytes],
        credentials: ClientCredentials,
        timeout_s: float,
    ) -> None:
        self._timeout_s = timeout_s
        self._connection = connection
        self._body = body
        self._credentials = credentials

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the lines, then always close the connection. Raises ``UnreachableError`` if it breaks."""
        pending = bytearray()
        try:
            while True:
                async with asyncio.timeout(self._timeout_s):
                    chunk = await anext(self._body, None)
                if chunk is None:
                    break
                for line in take_lines(pending, chunk):
                    yield line
            if pending:
                yield bytes(pending)
        except (OSError, ResponseError) as error:
            raise connection_error(self._connection.url, self._credentials, error) from None
        finally:
            self.close()

    def close(self) -> None:
        self._connection.close()


async def _read_body(
    reader: asyncio.StreamReader, parser: ResponseParser, first: bytes
) -> AsyncIterator[bytes]:
    """Yield the part of the body that came with the headers, and then the others as they arrive."""
    yield first
    while not parser.is_complete:
        yield parser.feed(await reader.read(READ_BYTES))
