"""The outbound frame queue of one peer, with four lanes that are bounded in bytes.

Control frames (probes, requests and acknowledgments) go first, so that a saturated link does not make a live
node look dead. New writes overtake bulk data (anti-entropy, backlogs and the chunks of large entries), but
cannot starve it. Each lane is FIFO. A full lane rejects a frame instead of blocking: the caller reports it as
lost, and anti-entropy repairs the loss. All queues of a node also share one ``ByteBudget``.

Pub/sub frames take turns with replication, byte for byte, and can use only half of the shared budget.
"""

from collections import deque
from dataclasses import dataclass

from kvgossip.wire.codec import is_frame_of
from kvgossip.wire.handling import Lane
from kvgossip.wire.messages import SnapshotBlock, SnapshotCancel

CONTROL_BYTES_MAX = 1 << 20
WRITES_BYTES_MAX = 4 << 20
BULK_BYTES_MAX = 8 << 20
"""Enough for 32 full batches per peer."""
PUBSUB_BYTES_MAX = 4 << 20
TOTAL_BYTES_MAX = 64 << 20
"""The limit across all peers, because the queues of hundreds of slow peers would add up."""
OVERTAKING_BYTES_MIN = 32 << 10
OVERTAKING_BYTES_MAX = 256 << 10
"""A bulk frame is sent once new writes of twice its size, within these limits, have overtaken it."""
DEDUP_BYTES_MIN = 16 << 10
"""A bulk frame of at least this size is not queued while an identical one waits."""
_FRAME_OVERHEAD_BYTES = 64
"""A fixed cost per frame, so that even a flood of empty frames is bounded."""


@dataclass(slots=True)
class ByteBudget:
    """The combined size of all of a node's send queues, and its limit."""

    bytes_max: int = TOTAL_BYTES_MAX
    queued_bytes: int = 0


class _Fifo:
    __slots__ = ("bytes_max", "frames", "queued_bytes")

    def __init__(self, bytes_max: int) -> None:
        self.frames: deque[bytes] = deque()
        self.queued_bytes = 0
        self.bytes_max = bytes_max


class SendQueue:
    __slots__ = (
        "_budget",
        "_bulk",
        "_control",
        "_lanes",
        "_overtaking_bytes",
        "_pubsub",
        "_pubsub_debt_bytes",
        "_writes",
    )

    def __init__(self, budget: ByteBudget) -> None:
        self._budget = budget
        self._control = _Fifo(CONTROL_BYTES_MAX)
        self._writes = _Fifo(WRITES_BYTES_MAX)
        self._bulk = _Fifo(BULK_BYTES_MAX)
        self._pubsub = _Fifo(PUBSUB_BYTES_MAX)
        self._lanes = {
            Lane.CONTROL: self._control,
            Lane.WRITES: self._writes,
            Lane.BULK: self._bulk,
            Lane.PUBSUB: self._pubsub,
        }
        self._pubsub_debt_bytes = 0
        """How much replication may send before the next pub/sub frame. Negative if pub/sub is behind."""
        self._overtaking_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._control.frames or self._writes.frames or self._bulk.frames or self._pubsub.frames)

    @property
    def has_only_bulk(self) -> bool:
        """True if bulk data or pub/sub frames wait, and nothing more urgent does."""
        return bool(self._bulk.frames or self._pubsub.frames) and not (
            self._control.frames or self._writes.frames
        )

    def push(self, frame: bytes, lane: Lane) -> bool:
        """Queue ``frame``. Return False if its lane or the shared budget is full."""
        fifo = self._lanes[lane]
        if fifo is self._bulk and len(frame) >= DEDUP_BYTES_MIN and frame in fifo.frames:
            return True  # a request timed out and was repeated while its response waited here
        if self._bulk.frames and is_frame_of(frame, SnapshotCancel):
            self._drop_snapshot_blocks()
        cost = len(frame) + _FRAME_OVERHEAD_BYTES
        budget_bytes = self._budget.bytes_max // 2 if fifo is self._pubsub else self._budget.bytes_max
        if fifo.queued_bytes + cost > fifo.bytes_max or self._budget.queued_bytes + cost > budget_bytes:
            return False
        fifo.frames.append(frame)
        fifo.queued_bytes += cost
        self._budget.queued_bytes += cost
        return True

    def pop(self) -> bytes | None:
        if self._control.frames:
            return self._take(self._control)
        if not (self._writes.frames or self._bulk.frames):
            return self._take(self._pubsub) if self._pubsub.frames else None
        if not self._pubsub.frames:
            return self._take_replication()
        if self._pubsub_debt_bytes < 0:
            frame = self._take(self._pubsub)
            self._pubsub_debt_bytes += len(frame)
        else:
            frame = self._take_replication()
            self._pubsub_debt_bytes -= len(frame)
        return frame

    def _take_replication(self) -> bytes:
        if not self._bulk.frames:
            return self._take(self._writes)
        due_bytes = min(max(2 * len(self._bulk.frames[0]), OVERTAKING_BYTES_MIN), OVERTAKING_BYTES_MAX)
        if self._writes.frames and self._overtaking_bytes < due_bytes:
            self._overtaking_bytes += len(self._writes.frames[0])
            return self._take(self._writes)
        self._overtaking_bytes = 0
        return self._take(self._bulk)

    def clear(self) -> int:
        """Drop all frames. Returns how many there were."""
        dropped = 0
        for fifo in self._lanes.values():
            dropped += len(fifo.frames)
            self._budget.queued_bytes -= fifo.queued_bytes
            fifo.queued_bytes = 0
            fifo.frames.clear()
        self._overtaking_bytes = 0
        return dropped

    def move_from(self, other: SendQueue) -> int:
        """Move all frames from ``other`` to this queue. Return how many were dropped for lack of space."""
        frames = [(frame, lane) for lane, fifo in other._lanes.items() for frame in fifo.frames]
        other.clear()
        return sum(not self.push(frame, lane) for frame, lane in frames)

    def _drop_snapshot_blocks(self) -> None:
        """On a slow link, the blocks of a canceled transfer would delay the copy that replaces it."""
        for frame in [self._take(self._bulk) for _ in range(len(self._bulk.frames))]:
            if not is_frame_of(frame, SnapshotBlock):
                self.push(frame, Lane.BULK)

    def _take(self, fifo: _Fifo) -> bytes:
        frame = fifo.frames.popleft()
        cost = len(frame) + _FRAME_OVERHEAD_BYTES
        fifo.queued_bytes -= cost
        self._budget.queued_bytes -= cost
        return frame
