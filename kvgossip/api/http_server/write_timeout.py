"""Write timeouts and send buffer limits, which protect the node from slow readers."""

import asyncio
import socket
from contextlib import suppress
from math import inf

BUFFERED_BYTES_MAX = 4 << 10
KERNEL_UNSENT_BYTES_MAX = 16 << 10


def limit_send_buffers(transport: asyncio.Transport) -> None:
    """Keep the send buffers of a watch stream small, because there may be thousands of streams.

    The kernel would otherwise buffer megabytes for a client that does not read, and cgroup v2 counts them
    against the memory limit. Data in flight is not limited, so neither is the throughput.
    """
    transport.set_write_buffer_limits(high=BUFFERED_BYTES_MAX)
    sock = transport.get_extra_info("socket")
    if sock is not None and hasattr(socket, "TCP_NOTSENT_LOWAT"):
        with suppress(OSError):  # the client has disconnected
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, KERNEL_UNSENT_BYTES_MAX)


class WriteTimeout:
    """Tracks the deadline by which a client must drain a full write buffer.

    ``deadline_s`` is in event loop time, and is infinite unless writing is paused.
    """

    __slots__ = ("_drained", "_unsent_bytes", "deadline_s", "is_buffer_full")

    def __init__(self) -> None:
        self.is_buffer_full, self.deadline_s = False, inf
        self._unsent_bytes = 0
        """The size of the write buffer at the last check."""
        self._drained: asyncio.Future[None] | None = None
        """The future that blocked writers await."""

    def start(self, unsent_bytes: int, deadline_s: float) -> None:
        """Record that the write buffer is full."""
        self.is_buffer_full = True
        self._unsent_bytes, self.deadline_s = unsent_bytes, deadline_s

    def clear(self) -> None:
        """Wake blocked writers, because the buffer has drained or the client has disconnected."""
        self.is_buffer_full, self.deadline_s = False, inf
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self._drained = None

    def expire(self) -> None:
        """Stop timing a connection that is being aborted. Blocked writers wake once it is lost."""
        self.is_buffer_full, self.deadline_s = False, inf

    def has_progressed(self, unsent_bytes: int) -> bool:
        """Return True if the buffer has shrunk since the last check."""
        previous, self._unsent_bytes = self._unsent_bytes, unsent_bytes
        return unsent_bytes < previous

    async def wait(self) -> None:
        """Wait until ``clear`` is called. Several tasks may wait at once."""
        if self._drained is None:
            self._drained = asyncio.get_running_loop().create_future()
        await asyncio.shield(self._drained)
