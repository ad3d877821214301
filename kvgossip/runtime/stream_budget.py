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
LOOK_S = 0.1
SHARED_BYTES_MAX = 8 << 20
"""The encodings that are kept for other streams. The newest one is kept even if it is larger."""
SHARED_S = 10.0
"""They are dropped at this interval, so an idle node keeps none."""


@dataclass(slots=True, eq=False)
class Hold:
    """The unsent buffers of one stream."""

    buffers: Sequence[bytes]
    abort: Callable[[], None]
    blocked_since_s: float = inf
    """Since when the stream has waited for its client; infinite while it does not."""


class StreamBudget:
    """The memory and the time that all streams of one node share."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.held_bytes = 0
        self.turns = TimeSlices()
        self._holds: dict[Hold, None] = {}
        self._holders: Counter[int] = Counter()
        """How many holds have each buffer, by its identity."""
        self._queue = asyncio.Lock()
        self._has_room = asyncio.Event()
        self._shared: OrderedDict[Hashable, bytes] = OrderedDict()
        self._shared_bytes = 0

    async def admit(self) -> None:
        """Wait until a stream may produce its next step. It must hold the result before it suspends again."""
        await self.turns.take()
        if self._is_exhausted or self._queue.locked():
            async with self._queue:
                await self._make_room()

    @contextmanager
    def holding(self, buffers: Sequence[bytes], abort: Callable[[], None]) -> Iterator[Hold]:
        """Count ``buffers`` against the budget. ``abort`` closes the connection that they are for."""
        hold = Hold(buffers, abort)
        self._holds[hold] = None
        for buffer in buffers:
            self._holders[id(buffer)] += 1
            if self._holders[id(buffer)] == 1:
                self.held_bytes += len(buffer)
        try:
            yield hold
        finally:
            self._release(hold)

    def share(self, name: Hashable, encode: Callable[[], bytes]) -> bytes:
        """The buffer that ``name`` identifies. ``encode`` is called only if no stream has made it lately."""
        shared = self._shared
        if name in shared:
            shared.move_to_end(name)
            return shared[name]
        buffer = encode()
        if not shared:
            asyncio.get_running_loop().call_later(SHARED_S, self._drop_shared)
        shared[name] = buffer
        self._shared_bytes += len(buffer)
        while self._shared_bytes > SHARED_BYTES_MAX and len(shared) > 1:
            self._shared_bytes -= len(shared.popitem(last=False)[1])
        return buffer

    @property
    def _is_exhausted(self) -> bool:
        return self.held_bytes >= self.bytes_max

    async def _make_room(self) -> None:
        began_s = monotonic()
        while self._is_exhausted:
            self._has_room.clear()
            now_s = monotonic()
            self._evict(blocked_by_s=inf if now_s >= began_s + WAIT_S_MAX else now_s - STALLED_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    await self._has_room.wait()

    def _evict(self, *, blocked_by_s: float) -> None:
        """Close connections that have been blocked since that time, until there is room."""
        blocked = [hold for hold in self._holds if hold.blocked_since_s <= blocked_by_s]
        for hold in sorted(blocked, key=self._weight, reverse=True):
            if not self._is_exhausted:
                return
            self._release(hold)
            hold.abort()

    def _weight(self, hold: Hold) -> float:
        """The share of the budget that a hold accounts for."""
        return sum(len(buffer) / self._holders[id(buffer)] for buffer in hold.buffers)

    def _release(self, hold: Hold) -> None:
        if hold not in self._holds:
            return  # it was evicted
        del self._holds[hold]
        for buffer in hold.buffers:
            self._holders[id(buffer)] -= 1
            if not self._holders[id(buffer)]:
                del self._holders[id(buffer)]
                self.held_bytes -= len(buffer)
        if not self._is_exhausted:
            self._has_room.set()

    def _drop_shared(self) -> None:
        self._shared.clear()
        self._shared_bytes = 0
