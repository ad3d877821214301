"""Bounds the large responses that the kernel holds for all clients together.

A response that fits in the socket's send buffer reaches its client however slowly that reads, even after the
node has stopped. But cgroup v2 counts the buffer against the memory limit. Connections therefore share an
*allowance*, and one that finds it used up leaves little in the kernel (``write_buffers.py``).

The kernel does not announce that it has sent the data, so the charges are measured again when they add up to
the allowance. Invariant: they never exceed it.
"""

import asyncio
from collections import deque
from time import monotonic

from kvgossip.runtime.transport import tcp

SEND_BUFFER_BYTES_MAX = 4 << 20
"""The largest send buffer that Linux gives a socket by default."""
ORPHAN_S = 300.0
"""About how long Linux keeps the data of a closed socket for a client that does not read."""


class KernelAllowance:
    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._used_bytes = 0
        self._charges: dict[asyncio.Transport, int] = {}
        self._orphans: deque[tuple[float, int]] = deque()
        """The expiry times and charges of closed sockets, which can no longer be measured."""

    def try_charge(self, transport: asyncio.Transport, size_bytes: int) -> bool:
        """Return True if the kernel may take as much as it can of a write of ``size_bytes``."""
        if self._try_add(transport, size_bytes):
            return True
        for charged in list(self._charges):
            self._measure(charged)
        while self._orphans and self._orphans[0][0] <= monotonic():
            self._used_bytes -= self._orphans.popleft()[1]
        return self._try_add(transport, size_bytes)

    def on_closing(self, transport: asyncio.Transport) -> None:
        """Call this before the socket is closed."""
        if transport in self._charges:
            self._measure(transport)
            if charge := self._charges.pop(transport, 0):
                self._orphans.append((monotonic() + ORPHAN_S, charge))

    def _try_add(self, transport: asyncio.Transport, size_bytes: int) -> bool:
        charge = self._charges.get(transport, 0)
        added_bytes = min(size_bytes, SEND_BUFFER_BYTES_MAX - charge)
        if self._used_bytes + added_bytes > self.bytes_max:
            return False
        self._charges[transport] = charge + added_bytes
        self._used_bytes += added_bytes
        return True

    def _measure(self, transport: asyncio.Transport) -> None:
        unsent_bytes = tcp.read_unsent_bytes(transport.get_extra_info("socket"))
        charge = min(self._charges[transport], unsent_bytes + transport.get_write_buffer_size())
        self._used_bytes -= self._charges.pop(transport) - charge
        if charge:
            self._charges[transport] = charge
