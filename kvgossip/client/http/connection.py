"""Requests to one node over one connection that is kept open.

Every failure says whether the node may have begun with the request, because only then is it safe to ask
another one for a write.
"""

import ssl
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from math import inf

from kvgossip.client.fork import abandon
from kvgossip.client.http.connection_errors import not_reached
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.http.request_encoder import RequestEncoder
from kvgossip.client.http.response_parser import ResponseError, ResponseParser, parse_whole
from kvgossip.client.http.streams import stream_timeout_s, take_lines
from kvgossip.client.http.transport import Transport, connect
from kvgossip.client.nodes.credentials import Access
from kvgossip.client.nodes.node_url import NodeUrl


class Connection:
    """One connection, for one thread at a time."""

    _encoder: RequestEncoder

    def __init__(self, url: NodeUrl, timeout_s: float, access: Access) -> None:
        self.url = url
        self._timeout_s = timeout_s
        self._access = access
        self._transport: Transport | None = None

    def ask(self, request: Request, *, connect_s: float) -> Reply:
        """Raises ``NotReached``, or ``SettingError`` if the certificates to trust cannot be read.

        If a kept connection turns out to be broken, a read is sent again over a new one.
        """
        transport = self._transport
        is_kept = transport is not None and transport.is_idle()
        if not is_kept:
            self._connect(connect_s, may_be_done=False)
        try:
            return self._exchange(request, connect_s)
        except (OSError, ResponseError) as error:
            self.close()
            is_broken = isinstance(error, ConnectionError | ResponseError)
            if not (is_kept and is_broken and request.is_harmless):
                raise not_reached(self.url, self._access, error) from None
        self._connect(connect_s, may_be_done=True)
        try:
            return self._exchange(request, connect_s)
        except (OSError, ResponseError) as error:
            self.close()
            raise not_reached(self.url, self._access, error) from None

    def close(self) -> None:
        transport, self._transport = self._transport, None
        if transport is None:
            return
        if transport.is_inherited:
            abandon(transport)
        else:
            transport.close()

    def shut_down(self) -> None:
        """End the connection under a thread that waits for an answer."""
        transport = self._transport
        if transport is not None:
            transport.shut_down()

    def _connect(self, limit_s: float, *, may_be_done: bool) -> None:
        self.close()
        self._access.warn_if_readable(self.url)
        context = self._access.context if self.url.is_encrypted else None
        try:
            self._encoder = RequestEncoder(self.url, self._access)
            self._transport = connect(self.url.host, self.url.port, context, limit_s)
        except (OSError, UnicodeError) as error:
            raise not_reached(self.url, self._access, error, may_be_done=may_be_done) from None

    def _exchange(self, request: Request, connect_s: float) -> Reply:
        transport = self._transport
        assert transport is not None
        limit_s = stream_timeout_s(request, self._timeout_s) if request.is_streamed else self._timeout_s
        limit_s += request.wait_s
        transport.timeout_s, transport.deadline_s = limit_s, inf
        if request.is_answered_at_once:
            transport.timeout_s = connect_s
            if not request.is_streamed:
                transport.deadline_s = time.monotonic() + limit_s
        parts = request.parts
        try:
            if parts is None:
                data = transport.round_trip(self._encoder.encode(request, request.body))
            else:
                transport.send(self._encoder.encode(request, None, is_chunked=True))
                threading.Thread(target=_send_chunks, args=(transport, parts), daemon=True).start()
                data = transport.receive()
        except ssl.SSLEOFError:  # TLS was spoken; the node has closed the connection since
            raise ConnectionResetError from None
        reply = parse_whole(request.method, data) if parts is None and not request.is_streamed else None
        return reply or self._read(transport, request, data, limit_s)

    def _read(self, transport: Transport, request: Request, data: bytes, limit_s: float) -> Reply:
        """Read a response of any form, which begins with ``data``."""
        response = ResponseParser(request.method)
        body = response.feed(data)
        while not response.status:
            body = response.feed(transport.receive())
        parts = _read_body(transport, response, body)
        if request.is_streamed and response.status == 200:
            transport.timeout_s = limit_s
            return Reply(200, response.headers, b"", Stream(self, parts, self._access))
        reply = Reply(response.status, response.headers, b"".join(parts))
        is_still_sending = request.parts is not None and response.status != 200
        if is_still_sending or not response.is_reusable:
            self.close()
        return reply


class Stream:
    """The body of a 200 that is read as it comes, over a connection of its own."""

    def __init__(self, connection: Connection, body: Iterator[bytes], access: Access) -> None:
        self._connection = connection
        self._body = body
        self._access = access
        self._pending = bytearray()

    def read(self, count: int) -> bytes:
        """That many bytes, fewer at the end only. Raises ``NotReached`` if the connection breaks."""
        pending = self._pending
        while len(pending) < count and (part := self._next_part()) is not None:
            pending += part
        taken = bytes(pending[:count])
        del pending[:count]
        return taken

    def __iter__(self) -> Iterator[bytes]:
        """The lines as they come; then the connection is closed. Raises ``NotReached`` if it breaks."""
        try:
            while (part := self._next_part()) is not None:
                yield from take_lines(self._pending, part)
            if self._pending:
                yield bytes(self._pending)
        finally:
            self.close()

    def close(self) -> None:
        self._connection.close()

    def shut_down(self) -> None:
        """End it under a thread that reads it."""
        self._connection.shut_down()

    def _next_part(self) -> bytes | None:
        try:
            return next(self._body, None)
        except (OSError, ResponseError) as error:
            raise not_reached(self._connection.url, self._access, error) from None


def _read_body(transport: Transport, response: ResponseParser, first: bytes) -> Iterator[bytes]:
    """Yield the part of the body that came with the headers, and then the others as they arrive."""
    yield first
    while not response.is_complete:
        yield response.feed(transport.receive())


def _send_chunks(transport: Transport, parts: Iterable[bytes]) -> None:
    """Send a chunked body. Errors are ignored: whoever reads the answer notices them."""
    with suppress(OSError, ValueError):  # ValueError: the file was closed when the answer ended early
        for part in parts:
            transport.send(b"%x\r\n%b\r\n" % (len(part), part))
        transport.send(b"0\r\n\r\n")
