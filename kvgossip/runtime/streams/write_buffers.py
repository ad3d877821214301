"""Limits and counts what an HTTP connection buffers for a client that does not read.

The kernel would buffer megabytes for each such client, and cgroup v2 counts them against the memory limit.
Beyond the node's allowance for that (``KernelAllowance``), ``TCP_NOTSENT_LOWAT`` keeps the excess in the
process, where the stream budget counts it. Data in flight is not limited, so neither is the throughput.
"""

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic

from kvgossip.runtime.streams.stream_budget import BufferReservation, StreamBudget
from kvgossip.runtime.transport import tcp

UNCOUNTED_BYTES_MAX = 16 << 10
"""A transport that buffers more pauses its protocol."""
LARGE_WRITE_BYTES = 128 << 10
"""A response of this size needs the kernel allowance, or leaves only about this much unsent in the kernel."""
WATCH_KERNEL_BYTES_MAX = 16 << 10
READ_BYTES_PER_S_MIN = 16 << 10
READ_CREDIT_S_MAX = 8.0
"""A receiver reopens its window in steps, so a steady reader at the minimum rate can be silent this long."""


def buffer_one_write(transport: asyncio.Transport) -> None:
    """Pause the protocol as soon as the kernel refuses a write.

    A limit in bytes is not enough, because uvloop needs about a kilobyte for each buffered write, however
    small, and keeps all of a large one until its last byte is sent.
    """
    transport.set_write_buffer_limits(high=0)


class WriteBuffers:
    """The send buffers of one connection."""

    __slots__ = (
        "_budget",
        "_credit_until_s",
        "_delivered_bytes",
        "_kernel_bytes_max",
        "_measured_s",
        "_reservation",
        "_transport",
    )

    def __init__(self, transport: asyncio.Transport, budget: StreamBudget) -> None:
        self._kernel_bytes_max = 0
        self._transport = transport
        self._budget = budget
        self._reservation: BufferReservation | None = None
        self._delivered_bytes = 0
        self._measured_s = self._credit_until_s = -inf
        transport.set_write_buffer_limits(high=UNCOUNTED_BYTES_MAX)

    @property
    def is_limited(self) -> bool:
        return self._kernel_bytes_max > 0

    def limit(self, kernel_bytes_max: int) -> None:
        self._set_kernel_limit(kernel_bytes_max)
        buffer_one_write(self._transport)

    def lift_limit(self) -> None:
        """Restore the defaults."""
        if self.is_limited and not self._transport.is_closing():
            self._transport.set_write_buffer_limits(high=UNCOUNTED_BYTES_MAX)
        self._set_kernel_limit(0)

    def write_large(self, data: bytes) -> None:
        if self._kernel_bytes_max != WATCH_KERNEL_BYTES_MAX:
            if self._budget.kernel_allowance.try_charge(self._transport, len(data)):
                self.lift_limit()
            elif not self.is_limited:
                self.limit(LARGE_WRITE_BYTES)
        self._transport.write(data)
        if self._reservation is not None:
            self._budget.resize(self._reservation, max(len(data), self._reservation.copied_bytes))

    def on_full(self, evict: Callable[[], None]) -> None:
        """Count the transport's buffer against the budget, until ``release`` is called."""
        if self._reservation is None:
            self.is_client_reading()  # starts the measurement
            size_bytes = self._transport.get_write_buffer_size()
            self._reservation = BufferReservation(
                (), evict, size_bytes, monotonic(), is_client_reading=self.is_client_reading
            )
            self._budget.add(self._reservation)

    def is_client_reading(self) -> bool:
        """Return True if the client keeps up the minimum rate. What it reads earns it time at that rate."""
        now_s = monotonic()
        progress = tcp.read_progress(self._transport.get_extra_info("socket"))
        # The transport's buffer is a coarse substitute, which shrinks only once the kernel has much room.
        delivered_bytes = (
            -self._transport.get_write_buffer_size() if progress is None else progress.bytes_acked
        )
        earned_s = max(delivered_bytes - self._delivered_bytes, 0) / READ_BYTES_PER_S_MIN
        credit_until_s = max(self._credit_until_s, self._measured_s) + earned_s
        self._credit_until_s = min(credit_until_s, now_s + READ_CREDIT_S_MAX)
        self._delivered_bytes, self._measured_s = delivered_bytes, now_s
        return now_s < self._credit_until_s

    def release(self) -> None:
        if self._reservation is not None:
            self._budget.release(self._reservation)
            self._reservation = None

    def on_lost(self) -> None:
        self.release()
        self._budget.kernel_allowance.on_closing(self._transport)

    def _set_kernel_limit(self, bytes_max: int) -> None:
        if bytes_max != self._kernel_bytes_max:
            self._kernel_bytes_max = bytes_max
            tcp.set_option(self._transport.get_extra_info("socket"), "TCP_NOTSENT_LOWAT", bytes_max)
