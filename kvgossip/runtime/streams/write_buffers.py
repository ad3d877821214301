"""Limits and counts what an HTTP connection buffers for a client that does not read.

The kernel would buffer megabytes for each such client, and cgroup v2 counts them against the memory limit.
``TCP_NOTSENT_LOWAT`` keeps the excess in the process, where the stream budget counts it. Data in flight is
not limited, so neither is the throughput.
"""

import asyncio
from time import monotonic

from kvgossip.runtime.streams.stream_budget import BufferReservation, StreamBudget
from kvgossip.runtime.transport import tcp

UNCOUNTED_BYTES_MAX = 16 << 10
"""A transport that buffers more pauses its protocol."""
LARGE_WRITE_BYTES = 128 << 10
"""A response of this size also leaves only about this much unsent in the kernel."""
WATCH_KERNEL_BYTES_MAX = 16 << 10


def buffer_one_write(transport: asyncio.Transport) -> None:
    """Pause the protocol as soon as the kernel refuses a write.

    A limit in bytes is not enough, because uvloop needs about a kilobyte for each buffered write, however
    small, and keeps all of a large one until its last byte is sent.
    """
    transport.set_write_buffer_limits(high=0)


class WriteBuffers:
    """The send buffers of one connection."""

    __slots__ = ("_budget", "_reservation", "_transport", "is_limited")

    def __init__(self, transport: asyncio.Transport, budget: StreamBudget) -> None:
        self.is_limited = False
        self._transport = transport
        self._budget = budget
        self._reservation: BufferReservation | None = None
        transport.set_write_buffer_limits(high=UNCOUNTED_BYTES_MAX)

    def limit(self, kernel_bytes_max: int) -> None:
        self.is_limited = True
        buffer_one_write(self._transport)
        self._set_kernel_limit(kernel_bytes_max)

    def lift_limit(self) -> None:
        """Restore the defaults, for a client that may send a whole batch before it reads any result."""
        self.is_limited = False
        self._transport.set_write_buffer_limits(high=UNCOUNTED_BYTES_MAX)
        self._set_kernel_limit(0)

    def write_large(self, data: bytes) -> None:
        if not self.is_limited:
            self.limit(LARGE_WRITE_BYTES)
        self._transport.write(data)
        if self._reservation is not None:
            self._budget.resize(self._reservation, max(len(data), self._reservation.copied_bytes))

    def on_full(self) -> None:
        """Count the transport's buffer against the budget, until ``release`` is called."""
        if self._reservation is None:
            measure = self._transport.get_write_buffer_size
            self._reservation = BufferReservation(
                (), self._transport.abort, measure(), monotonic(), measure, unsent_bytes=measure()
            )
            self._budget.add(self._reservation)

    def release(self) -> None:
        if self._reservation is not None:
            self._budget.release(self._reservation)
            self._reservation = None

    def _set_kernel_limit(self, bytes_max: int) -> None:
        tcp.set_option(self._transport.get_extra_info("socket"), "TCP_NOTSENT_LOWAT", bytes_max)
