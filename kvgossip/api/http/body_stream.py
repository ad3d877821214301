"""Buffers an incoming request body between the connection and the handler, with backpressure.

The node stops reading from the socket while more than ``UNREAD_BYTES_MAX`` bytes are buffered.
"""

import asyncio
from typing import Protocol

UNREAD_BYTES_MAX = 128 << 10
CHUNK_COST_BYTES_MIN = 64
"""The minimum size charged per chunk, so that many tiny chunks also trigger backpressure."""


class BodyError(Exception):
    """The request body is truncated, or its framing is invalid."""


class TruncatedBodyError(BodyError):
    """The client has closed its sending side before the end of a body."""


class BodySource(Protocol):
    """Flow control of the connection that delivers a body."""

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


class BodyStream:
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
        """Pass ``complete_body`` if the entire body has already arrived."""
        self._source = source
        self._chunks = [complete_body] if complete_body else []
        self._unread_bytes = 0
        self.fed_bytes = 0
        self._has_ended = complete_body is not None
        self._is_discarded = False
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None

    def is_eof(self) -> bool:
        """Return True if the entire body has arrived."""
        return self._has_ended

    def at_eof(self) -> bool:
        """Return True if the entire body has been consumed."""
        return self._has_ended and not self._chunks and self._error is None

    async def readany(self) -> bytes:
        """Return all buffered data, or wait for more. Supports one reader at a time.

        Raises the error passed to ``set_exception``, if any.
        """
        if not self.is_readable:
            await self.wait_until_readable()
        if self._error is not None:
            raise self._error
        return self.take_buffered()

    @property
    def unread_bytes(self) -> int:
        return self._unread_bytes

    @property
    def is_readable(self) -> bool:
        """True if ``readany`` would not wait."""
        return bool(self._chunks or self._has_ended or self._error)

    async def wait_until_readable(self) -> None:
        while not self.is_readable:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None

    def take_buffered(self) -> bytes:
        data = self._chunks[0] if len(self._chunks) == 1 else b"".join(self._chunks)
        self._clear()
        return data

    def set_exception(self, error: Exception) -> None:
        self._error = error
        self._chunks.clear()
        self._wake()

    def feed(self, chunk: bytes) -> None:
        self.fed_bytes += len(chunk)
        if self._is_discarded or self._error is not None:
            return
        self._chunks.append(chunk)
        self._unread_bytes += max(len(chunk), CHUNK_COST_BYTES_MIN)
        if self._unread_bytes > UNREAD_BYTES_MAX:
            self._source.pause_reading()
        self._wake()

    def feed_eof(self) -> None:
        self._has_ended = True
        self._wake()

    def discard(self) -> None:
        """Discard the buffered data and the rest of the body."""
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
