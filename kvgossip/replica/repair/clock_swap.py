"""The last phase of an exchange, in which the two nodes swap and adopt each other's node clocks.

Invariant: a node never adopts a clock that covers a write that it lacks. Two rules ensure this.

1. The nodes swap the clocks that they had committed when the session *opened*. Every write in those clocks
   was stored before the Merkle trees were compared, so the repair has delivered it if it was missing. A later
   clock could include a write to a range that had already been compared.
2. A clock is adopted only if the repair toward the adopting node is known to be complete. The initiator calls
   a ``record_*`` method whenever an entry may not have got through, which rules out one or both directions
   for the rest of the session.

For example, this node pushes key K, and the peer rejects it. This node's clock covers the write of K, so it
is not sent. The peer's clock can still be adopted, because this node has all of the peer's writes.

A further rule keeps deleted keys from coming back. A node that is behind adopts the peer's clock only if all
its own pushes got through. Otherwise this could happen:

1. While this node is away, the others delete K and collect the tombstone.
2. This node pushes K. The peer rejects the push, and so never tells it to drop K.
3. This node adopts the clock and is no longer behind, so peers stop checking its pushes. K spreads again.

A large clock travels in *parts*, one per request or response, so that each fits in a frame. It is
adopted only as a whole, because one part may cover a delete, and another the write that it deleted.
"""

from typing import NamedTuple

from kvgossip.errors import RemoteError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.digest import bytes_digest
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Address
from kvgossip.wire.messages import ClockShare, ClockShared

CLOCK_PART_REPLICAS = 128
"""The most replicas in one part. Even with ``CLOCK_RANGES_MAX`` ranges each, it fills only half a frame."""
CLOCK_PARTS_MAX = 1_024
"""The most parts in a clock. Without a limit, a peer could keep the session open forever."""


class ClockSwap:
    def __init__(self, local_clock: NodeClock, *, is_behind: bool) -> None:
        self._is_behind = is_behind
        self._parts = [encode_clock(part) for part in local_clock.split(CLOCK_PART_REPLICAS)]
        self._peer_clock = NodeClock()
        """The parts received so far."""
        self._peer_part_count = 0
        self._part_index = 0
        self._may_adopt_clock = True
        """False once the peer's clock may cover a write that this node has not applied."""
        self._may_send_clock = True
        """False once this node's clock may cover a write that the peer has not applied."""

    # -- during the repair

    def record_rejected_fetch(self) -> None:
        """Record that this node could not merge an entry from the peer.

        This node lacks that write. Only the merge would have shown whether the peer lacks this node's version
        of the key, so neither clock is safe to adopt.
        """
        self._may_adopt_clock = self._may_send_clock = False

    def record_withheld_fetch(self) -> None:
        """Keep the local clock from the peer, because a full local disk may have prevented a push.

        If both nodes store a key, this node may have to fetch and merge the peer's version before it pushes
        its own. Peers withhold values from a node with a full disk, so neither step may have happened. The
        peer guards the other direction (``full_disk_filter.py``).
        """
        self._may_send_clock = False

    def record_missed_tombstone(self) -> None:
        """Keep the local clock from a peer that is behind, because GC removed a row before it was pushed.

        That may have been the tombstone which this node had recreated for one of the peer's stale rows.
        """
        self._may_send_clock = False

    def record_undelivered_push(self) -> None:
        """Record that the peer did not merge an entry from this node, and so lacks that write."""
        self._may_send_clock = False
        if self._is_behind:
            self._may_adopt_clock = False

    # -- after the repair

    @property
    def may_adopt_clock(self) -> bool:
        return self._may_adopt_clock

    @property
    def may_send_clock(self) -> bool:
        return self._may_send_clock

    @property
    def is_possible(self) -> bool:
        return self._may_adopt_clock or self._may_send_clock

    @property
    def has_more_parts(self) -> bool:
        return self._part_index < max(self._peer_part_count, len(self._parts))

    def next_request(self, *, session: int, sequence: int, root: int) -> ClockShare:
        """Build the request for the peer's next part. It includes the local part, if that may be sent."""
        sends_part = self._may_send_clock and self._part_index < len(self._parts)
        part = self._parts[self._part_index] if sends_part else b""
        return ClockShare(session, sequence, self._part_index, part, root)

    def handle_response(self, response: ClockShared) -> None:
        """Move on to the next part. Raises ``RemoteError`` if the peer announces too many."""
        if response.part_count > CLOCK_PARTS_MAX:
            raise RemoteError(
                f"a version vector of {response.part_count} parts: at most {CLOCK_PARTS_MAX} are allowed"
            )
        if response.clock and self._may_adopt_clock:
            self._peer_clock = self._peer_clock.join(decode_clock(response.clock))
        self._peer_part_count = response.part_count
        self._part_index += 1

    @property
    def clock_to_adopt(self) -> NodeClock | None:
        """After the last part, the peer's clock, or None if it is empty or not safe to adopt."""
        return self._peer_clock if self._peer_clock.ranges else None


class ReceivedClock:
    """Assembles the initiator's clock on the responder, which is not told the number of parts."""

    def __init__(self, clock_hash: int) -> None:
        self._clock_hash = clock_hash
        self._clock = NodeClock()
        self._part_count = 0

    def add_part(self, request: ClockShare, digest_seed: int) -> NodeClock | None:
        """Return the whole clock if this is its last part. Raises ``EncodingError``."""
        part = decode_clock(request.clock)
        if request.index != self._part_count or request.index >= CLOCK_PARTS_MAX:
            return None  # a duplicate, out of order, or over the limit
        self._clock = self._clock.join(part)
        self._part_count += 1
        if len(part.ranges) != CLOCK_PART_REPLICAS:  # only such a part can be followed by another
            return self._clock
        return (
            self._clock if bytes_digest(digest_seed, encode_clock(self._clock)) == self._clock_hash else None
        )


# -- what exchanges reveal about the peers' clocks


PEERS_MAX = 128
"""The most clocks to keep. The least recently updated one is evicted first."""


class _KnownClock(NamedTuple):
    clock: NodeClock
    updated_ms: int


class PeerClocks:
    """The peers' node clocks as learned from exchanges: a lower bound on what each peer has committed.

    A leaving node uses them to tell which of its writes are already safe
    (``graceful_leave.py``). Each is valid only for the process now running at that address.
    """

    def __init__(self) -> None:
        self._clocks: dict[Address, _KnownClock] = {}
        """Least recently updated first."""

    def get(self, peer: Address) -> NodeClock:
        known = self._clocks.get(peer)
        return NodeClock() if known is None else known.clock

    def get_if_updated_since(self, peer: Address, at_ms: int) -> NodeClock | None:
        """Return the peer's clock, or None unless an exchange updated it at ``at_ms`` or later."""
        known = self._clocks.get(peer)
        return None if known is None or known.updated_ms < at_ms else known.clock

    def record(self, peer: Address, clock: NodeClock, now_ms: int) -> None:
        joined = clock.join(self.get(peer))
        self.forget(peer)
        self._clocks[peer] = _KnownClock(joined, now_ms)
        if len(self._clocks) > PEERS_MAX:
            del self._clocks[next(iter(self._clocks))]

    def forget(self, peer: Address) -> None:
        self._clocks.pop(peer, None)
