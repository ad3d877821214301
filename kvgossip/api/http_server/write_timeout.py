"""What a client was sent and has not read: all of it has a deadline, or some of it if it follows keys."""

import asyncio
import socket
from contextlib import suppress
from math import inf

BUFFERED_BYTES_MAX = 4 << 10
KERNEL_UNSENT_BYTES_MAX = 16 << 10


def limit_unsent(transport: asyncio.Transport) -> None:
    """Let little wait in the buffers of a connection, because there may be thousands like it.

    The kernel would otherwise take megabytes for a client that does not read, and version 2 of cgroups counts
    them against the memory limit. Data in flight is not limited, so neither is the throughput.
    """
    transport.set_write_buffer_limits(high=BUFFERED_BYTES_MAX)
    raw = transport.get_extra_info("socket")
    if raw is not None and hasattr(socket, "TCP_NOTSENT_LOWAT"):
        with suppress(OSError):  # the client has gone
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, KERNEL_UNSENT_BYTES_MAX)


class Unread:
    """``until_s``: when the client must have read, by the clock of the event loop. Infinite if it has."""

    __slots__ = ("_has_read", "_size", "until_s")

    def __init__(self) -> None:
        self.until_s = inf
        self._size = 0
        """What was unread when that was last looked at."""
        self._has_read: asyncio.Future[None] | None = None
        """Whoever writes waits for it."""

    def begin(self, size: int, until_s: float) -> None:
        """So much waits that nothing more may be written."""
        self._size, self.until_s = size, until_s

    def end(self) -> None:
        """The client has read enough, or is gone."""
        self.until_s = inf
        if self._has_read is not None and not self._has_read.done():
            self._has_read.set_result(None)
        self._has_read = None

    def has_shrunk(self, size: int) -> bool:
        """True if some of it was read since the last look."""
        last, self._size = self._size, size
        return size < last

    async def wait(self) -> None:
        """Wait for the end. There may be several who wait."""
        if self._has_read is None:
            self._has_read = asyncio.get_running_loop().create_future()
        await asyncio.shield(self._has_read)
