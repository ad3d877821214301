"""What a client was sent and has not read: all of it has a deadline, or some of it if it follows keys."""

import asyncio
import socket
from contextlib import suppress
from math import inf

BUFFERED_BYTES_MAX = 4 << 10
KERNEL_UNSENT_BYTES_MAX = 16 << 10


def limit_send_buffers(transport: asyncio.Transport) -> None:
    """Let little wait in the buffers of a connection, because there may be thousands like it.

    The kernel would otherwise take megabytes for a client that does not read, and version 2 of cgroups counts
    them against the memory limit. Data in flight is not limited, so neither is the throughput.
    """
    transport.set_write_buffer_limits(high=BUFFERED_BYTES_MAX)
    sock = transport.get_extra_info("socket")
    if sock is not None and hasattr(socket, "TCP_NOTSENT_LOWAT"):
        with suppress(OSError):  # the client has gone
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, KERNEL_UNSENT_BYTES_MAX)


class WriteTimeout:
    """``until_s``: when the client must have read, by the clock of the event loop. Infinite if it has."""

    __slots__ = ("_drained", "_unsent_bytes", "deadline_s")

    def __init__(self) -> None:
        self.deadline_s = inf
        self._unsent_bytes = 0
        """What was unread when that was last looked at."""
        self._drained: asyncio.Future[None] | None = None
        """Whoever writes waits for it."""

    def start(self, unsent_bytes: int, deadline_s: float) -> None:
        """So much waits that nothing more may be written."""
        self._unsent_bytes, self.deadline_s = unsent_bytes, deadline_s

    def clear(self) -> None:
        """The client has read enough, or is gone."""
        self.deadline_s = inf
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self._drained = None

    def has_progressed(self, unsent_bytes: int) -> bool:
        """True if some of it was read since the last look."""
        previous, self._unsent_bytes = self._unsent_bytes, unsent_bytes
        return unsent_bytes < previous

    async def wait(self) -> None:
        """Wait for the end. There may be several who wait."""
        if self._drained is None:
            self._drained = asyncio.get_running_loop().create_future()
        await asyncio.shield(self._drained)
