"""The body of a request as it comes: parts, until its end or until something is wrong with it.

``api/http/body.py`` and ``api/http/body_lines.py`` read it, each with its limits. While more than
``UNREAD_BYTES_MAX`` are unread, the node reads no further from the connection.
"""

import asyncio
from typing import Protocol

UNREAD_BYTES_MAX = 128 << 10
CHUNK_COST_BYTES_MIN = 64
"""What a part counts at least, so that a body of tiny chunks is read in small steps too."""


class BodyError(Exception):
    """The client has sent a body that has no end, or none that can be found."""


class TruncatedBodyError(BodyError):
    """The client has closed its sending side before the end of a body."""


class BodySource(Protocol):
    """Where a body comes from."""

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


class BodyStream:
    """The body of one request."""

    __slots__ = (
        "_chunks",
        "_error",
        "_has_ended",
        "_is_discarded",
        "_source",
        "_unread_bytes",
        "_waiter",
        "fed_bytes",
    )

    def __init__(self, source: BodySource, complete_body: bytes | None = None) -> None:
        """``whole``: all of it, if it has come already."""
        self._source = source
        self._chunks = [complete_body] if complete_body else []
        self._unread_bytes = 0
        self.fed_bytes = 0
        self._has_ended = complete_body is not None
        self._is_discarded = False
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None

    def is_eof(self) -> bool:
        """True if the client has sent all of it."""
        return self._has_ended

    def at_eof(self) -> bool:
        """True if all of it was read."""
        return self._has_ended and not self._chunks and self._error is None

    async def readany(self) -> bytes:
        """What has come, or the next part. For one reader at a time.

        Raises what ``set_exception`` was given.
        """
        while not (self._chunks or self._has_ended or self._error):
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        if self._error is not None:
            raise self._error
        data = self._chunks[0] if len(self._chunks) == 1 else b"".join(self._chunks)
        self._clear()
        return data

    def set_exception(self, error: Exception) -> None:
        """Whoever reads gets ``error`` from now on."""
        self._error = error
        self._chunks.clear()
        self._wake()

    def feed(self, chunk: bytes) -> None:
        """Add what has come."""
        self.fed_bytes += len(chunk)
        if self._is_discarded or self._error is not None:
            return
        self._chunks.append(chunk)
        self._unread_bytes += max(len(chunk), CHUNK_COST_BYTES_MIN)
        if self._unread_bytes > UNREAD_BYTES_MAX:
            self._source.pause_reading()
        self._wake()

    def feed_eof(self) -> None:
        """All of it has come."""
        self._has_ended = True
        self._wake()

    def discard(self) -> None:
        """Nobody reads the rest."""
        self._is_discarded = True
        self._clear()

    def _clear(self) -> None:
        self._chunks.clear()
        if self._unread_bytes > UNREAD_BYTES_MAX:
            self._source.resume_reading()
        self._unread_bytes = 0

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
