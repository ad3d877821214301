"""The body of a request as it comes: parts, until its end or until something is wrong with it.

``api/http/body.py`` and ``api/http/body_lines.py`` read it, each with its limits. While more than
``UNREAD_BYTES_MAX`` are unread, the node reads no further from the connection.
"""

import asyncio
from typing import Protocol

UNREAD_BYTES_MAX = 128 << 10
PART_BYTES_MIN = 64
"""What a part counts at least, so that a body of tiny chunks is read in small steps too."""


class BodyError(Exception):
    """The client has sent a body that has no end, or none that can be found."""


class CutOffError(BodyError):
    """The client has closed its sending side before the end of a body."""


class Source(Protocol):
    """Where a body comes from."""

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


class Content:
    """The body of one request."""

    __slots__ = (
        "_error",
        "_has_ended",
        "_is_dropped",
        "_parts",
        "_source",
        "_unread",
        "_waiter",
        "fed_bytes",
    )

    def __init__(self, source: Source, whole: bytes | None = None) -> None:
        """``whole``: all of it, if it has come already."""
        self._source = source
        self._parts = [whole] if whole else []
        self._unread = 0
        self.fed_bytes = 0
        self._has_ended = whole is not None
        self._is_dropped = False
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None

    def is_eof(self) -> bool:
        """True if the client has sent all of it."""
        return self._has_ended

    def at_eof(self) -> bool:
        """True if all of it was read."""
        return self._has_ended and not self._parts and self._error is None

    async def readany(self) -> bytes:
        """What has come, or the next part. For one reader at a time.

        Raises what ``set_exception`` was given.
        """
        while not (self._parts or self._has_ended or self._error):
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        if self._error is not None:
            raise self._error
        data = self._parts[0] if len(self._parts) == 1 else b"".join(self._parts)
        self._clear()
        return data

    def set_exception(self, error: Exception) -> None:
        """Whoever reads gets ``error`` from now on."""
        self._error = error
        self._parts.clear()
        self._wake()

    def feed(self, part: bytes) -> None:
        """Add what has come."""
        self.fed_bytes += len(part)
        if self._is_dropped or self._error is not None:
            return
        self._parts.append(part)
        self._unread += max(len(part), PART_BYTES_MIN)
        if self._unread > UNREAD_BYTES_MAX:
            self._source.pause_reading()
        self._wake()

    def end(self) -> None:
        """All of it has come."""
        self._has_ended = True
        self._wake()

    def drop(self) -> None:
        """Nobody reads the rest."""
        self._is_dropped = True
        self._clear()

    def _clear(self) -> None:
        self._parts.clear()
        if self._unread > UNREAD_BYTES_MAX:
            self._source.resume_reading()
        self._unread = 0

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
