"""The memory budget that all Redis connections share for commands, queued transactions and replies.

Connections grow freely until they hold half of the budget together. If all of them then waited, none might
ever finish and free its memory. So one at a time gets the *overdraft*, which exempts it from the budget until
its command is done. The others wait for it in arrival order. For example, of 24 large HGETALLs one proceeds,
while 23 discard their partial results and start again in turn.

The other half is for small commands and replies, which never wait. If it runs out too, the server closes the
connection that holds the most. The total is thus bounded by the budget plus the limits of one connection.
"""

import asyncio
from collections.abc import Hashable
from time import monotonic

OVERDRAFT_TIMEOUT_S = 30.0
"""How long a client may keep others waiting for the overdraft."""
SETTLED_BYTES = 2 << 20
"""A connection that shrinks to this size has finished its large command, and holds only pipelined input."""
UNTRACKED_BYTES_MAX = 32 << 10
"""A connection that holds no more than this does not count toward the budget."""


class MemoryBudget[C: Hashable]:
    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self.freed_bytes = 0
        """How much the connections have freed since the server last reset this counter."""
        self._sizes: dict[C, int] = {}
        self._overdraft_holder: C | None = None
        self._waiters: dict[C, asyncio.Event] = {}
        self._contended_since_s = 0.0
        self._is_holder_sending = False

    def record(self, connection: C, size: int, *, is_sending: bool = False) -> None:
        """Set the memory use of a connection. This ends its overdraft if it no longer needs that.

        It still does while it ``is_sending`` a reply to a socket that has room. Otherwise replies would be
        built faster than they are sent, until their clients are disconnected for exceeding the budget.
        """
        previous_size = self._sizes.pop(connection, 0)
        self.used_bytes += size - previous_size
        self.freed_bytes += max(previous_size - size, 0)
        if size:
            self._sizes[connection] = size
        if connection is not self._overdraft_holder:
            return
        has_shrunk = size < previous_size or size == 0 or self._is_holder_sending
        self._is_holder_sending = is_sending
        fits = (size <= SETTLED_BYTES and not is_sending) or self.used_bytes <= self.bytes_max // 2
        if has_shrunk and fits:
            self._pass_overdraft_on()

    def try_grow(self, connection: C) -> bool:
        """Return True if a connection may take more memory. It gets the overdraft if that is necessary."""
        if self._shared_bytes <= self.bytes_max // 2:
            return True
        if self._overdraft_holder is None:
            self._overdraft_holder = connection
        return connection is self._overdraft_holder

    async def wait_for_overdraft(self, connection: C) -> None:
        if not self._waiters:
            self._contended_since_s = monotonic()
        is_granted = self._waiters[connection] = asyncio.Event()
        if self._overdraft_holder is None:
            self._pass_overdraft_on()
        try:
            await is_granted.wait()
        finally:
            self._waiters.pop(connection, None)

    def remove(self, connection: C) -> None:
        self._waiters.pop(connection, None)
        self.record(connection, 0)

    def find_excessive(self) -> C | None:
        """If the budget is exceeded, return the largest connection that has no overdraft."""
        if self._shared_bytes <= self.bytes_max:
            return None
        candidates = (connection for connection in self._sizes if connection is not self._overdraft_holder)
        return max(candidates, key=self._sizes.__getitem__)

    def find_overdue(self) -> C | None:
        is_overdue = self._waiters and monotonic() - self._contended_since_s >= OVERDRAFT_TIMEOUT_S
        return self._overdraft_holder if is_overdue else None

    @property
    def _shared_bytes(self) -> int:
        holder = self._overdraft_holder
        return self.used_bytes - (0 if holder is None else self._sizes.get(holder, 0))

    def _pass_overdraft_on(self) -> None:
        self._is_holder_sending = False
        self._overdraft_holder = next(iter(self._waiters), None)
        self._contended_since_s = monotonic()
        if self._overdraft_holder is not None:
            self._waiters.pop(self._overdraft_holder).set()
