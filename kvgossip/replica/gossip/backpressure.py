"""How much an origin may push without delaying later writes, judged by the backlogs of its peers.

Only the *pacing* peers count: those to which the origin pushes, and which respond and can store entries.
``gossip/write_queue.py`` holds the writes for which there is no room.
"""

from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.config import FRAME_BYTES_MAX, Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.gossip.pushes import BACKLOG_BYTES_MAX

ENTRY_BYTES_MAX = FRAME_BYTES_MAX // 4
"""The largest entry that is ever sent inline. It still fits into a frame behind a full batch."""
STRAGGLER_MS = 100
"""A peer is a *straggler* if it takes this much longer to acknowledge than twice the fastest peer does."""
_FREE_BYTES_MAX = BACKLOG_BYTES_MAX // 2

type PeerBacklog = tuple[int, int, int]
"""A peer's allowance, the bytes that have yet to reach it, and how many milliseconds it takes to respond."""


class Room(NamedTuple):
    free_bytes: int
    """The smallest unused allowance of a peer. The last entry may exceed it, or none would fit."""
    most_free_bytes: int
    """The largest unused allowance of a peer."""
    entry_bytes_max: int
    """A larger entry would occupy some link for too long on its own. It is 0 without a pacing peer."""
    backlog_start: int
    """The position from which some pacing peer may lack the entries."""
    patience_ms: int | None = None
    """How much longer entries may wait for room, at the expense of the peers that have room now.

    It is 0 once only stragglers lack room, and None if all pacing peers have room or none has.
    """


class Recipient(NamedTuple):
    address: Address
    replica: ReplicaId
    round_trip_ms: int


def measure_room(peers: Sequence[PeerBacklog], backlog_start: int, tuning: Tuning) -> Room:
    if not peers:
        return Room(_FREE_BYTES_MAX, _FREE_BYTES_MAX, entry_bytes_max=0, backlog_start=backlog_start)
    unused = [allowance - backlog for allowance, backlog, _ in peers]
    least, most = min(*unused, _FREE_BYTES_MAX), min(max(unused), _FREE_BYTES_MAX)
    patience_ms = None
    if least <= 0 < most:
        with_room_ms = min([delay_ms for allowance, backlog, delay_ms in peers if backlog < allowance])
        without_room_ms = min([delay_ms for allowance, backlog, delay_ms in peers if backlog >= allowance])
        patience_ms = max(STRAGGLER_MS + 2 * with_room_ms - without_room_ms, 0)
    smallest_allowance, _, _ = min(peers)
    entry_bytes_max = min(tuning.batch_bytes_max, ENTRY_BYTES_MAX, smallest_allowance)
    return Room(least, most, max(entry_bytes_max, tuning.inline_bytes_max), backlog_start, patience_ms)
