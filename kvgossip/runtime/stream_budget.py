"""One memory budget for the data that streaming responses have produced and their clients have not read.

A stream *holds* its buffers until it has sent them. A buffer that many streams share, such as a value that is
sent to all its watchers, counts once. While the budget is exhausted, streams wait in ``admit`` before they
produce more, so it is exceeded by one step at most.

Clients that do not read must not block the others. So while a stream waits for room, the connections that
have accepted nothing for ``STALLED_S`` are closed, the largest first, until there is room. After
``WAIT_S_MAX`` without room, slow connections are closed too. A watcher resumes with its token and loses
nothing. Redis bounds its output buffers in the same way (``maxmemory-clients``).

Invariant: ``held_bytes`` is the total size of the distinct buffers of all holds.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import inf
from time import monotonic

from kvgossip.runtime.time_slices import TimeSlices

STALLED_S = 2.0
WAIT_S_MAX = 10.0
POLL_INTERVAL_S = 0.1
SHARED_BYTES_MAX = 8 << 20
"""The encodings that are kept for other streams. The newest one is kept even if it is larger."""
SHARED_TTL_S = 10.0
"""They are dropped at this interval, so an idle node keeps none."""


@dataclass(slots=True, eq=False)
class BufferReservation:
    """The unsent buffers of one stream."""

    buffers: Sequence[bytes]
    abort: Callable[[], None]
    blocked_since_s: float = inf
    """Since when the stream has waited for its client; infinite while it does not."""


class StreamBudget:
    """The memory and the time that all streams of one node share."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.reserved_bytes = 0
        self.time_slices = TimeSlices()
        self._reservations: dict[BufferReservation, None] = {}
        self._refcounts: Counter[int] = Counter()
        """How many holds have each buffer, by its identity."""
        self._admission_lock = asyncio.Lock()
        self._has_capacity = asyncio.Event()
        self._shared: OrderedDict[Hashable, bytes] = OrderedDict()
        self._shared_bytes = 0

    async def admit(self) -> None:
        """Wait until a stream may produce its next step. It must hold the result before it suspends again."""
        await self.time_slices.take()
        if self._is_exhausted or self._admission_lock.locked():
            async with self._admission_lock:
                await self._wait_for_capacity()

    @contextmanager
    def reserve(self, buffers: Sequence[bytes], abort: Callable[[], None]) -> Iterator[BufferReservation]:
        """Count ``buffers`` against the budget. ``abort`` closes the connection that they are for."""
        reservation = BufferReservation(buffers, abort)
        self._reservations[reservation] = None
        for buffer in buffers:
            self._refcounts[id(buffer)] += 1
            if self._refcounts[id(buffer)] == 1:
                self.reserved_bytes += len(buffer)
        try:
            yield reservation
        finally:
            self._release(reservation)

    def share(self, name: Hashable, encode: Callable[[], bytes]) -> bytes:
        """The buffer that ``name`` identifies. ``encode`` is called only if no stream has made it lately."""
        shared = self._shared
        if name in shared:
            shared.move_to_end(name)
            return shared[name]
        buffer = encode()
        if not shared:
            asyncio.get_running_loop().call_later(SHARED_TTL_S, self._drop_shared)
        shared[name] = buffer
        self._shared_bytes += len(buffer)
        while self._shared_bytes > SHARED_BYTES_MAX and len(shared) > 1:
            self._shared_bytes -= len(shared.popitem(last=False)[1])
        return buffer

    @property
    def _is_exhausted(self) -> bool:
        return self.reserved_bytes >= self.bytes_max

    async def _wait_for_capacity(self) -> None:
        started_s = monotonic()
        while self._is_exhausted:
            self._has_capacity.clear()
            now_s = monotonic()
            self._evict(cutoff_s=inf if now_s >= started_s + WAIT_S_MAX else now_s - STALLED_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL_S):
                    await self._has_capacity.wait()

    def _evict(self, *, cutoff_s: float) -> None:
        """Close connections that have been blocked since that time, until there is room."""
        blocked = [
            reservation for reservation in self._reservations if reservation.blocked_since_s <= cutoff_s
        ]
        for reservation in sorted(blocked, key=self._weight, reverse=True):
            if not self._is_exhausted:
                return
            self._release(reservation)
            reservation.abort()

    def _weight(self, reservation: BufferReservation) -> float:
        """The share of the budget that a hold accounts for."""
        return sum(len(buffer) / self._refcounts[id(buffer)] for buffer in reservation.buffers)

    def _release(self, reservation: BufferReservation) -> None:
        if reservation not in self._reservations:
            return  # it was evicted
        del self._reservations[reservation]
        for buffer in reservation.buffers:
            self._refcounts[id(buffer)] -= 1
            if not self._refcounts[id(buffer)]:
                del self._refcounts[id(buffer)]
                self.reserved_bytes -= len(buffer)
        if not self._is_exhausted:
            self._has_capacity.set()

    def _drop_shared(self) -> None:
        self._shared.clear()
        self._shared_bytes = 0
