"""Defers gossip about updates that replication logs are already taking to every peer.

Here, the *writer* is the node whose log an update came from, which may be a relay. Its later pushes confirm
the positions that its peers have. A confirmation is valid only if the writer and this node see the same live
members in their zone. Confirmed updates need no gossip,
and are dropped. So that no write depends on its writer alone, an unconfirmed update becomes a rumor:

* after ``rumor_interval_ms`` without a push, because the writer may have crashed (a writer with slow peers
  asks for more time in the confirmation's ``wait_ms``);
* after ``rumor_timeout_ms`` at the latest, because the writer may be unaware that a peer is unreachable.

Each push extends the wait, because a busy cluster acknowledges slowly and gossip would add to its load.

Invariant: at most ``rumors_hot_max`` updates are deferred.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, TypeVar

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.wire.messages import NOT_ALL_REACHABLE, DeliveryConfirmation

T = TypeVar("T")


class _DeferredBatch(NamedTuple, Generic[T]):
    """The updates from one push, which covered the log positions ``[start, end)``."""

    start: int
    end: int
    received_ms: int
    updates: Sequence[T]


@dataclass(slots=True)
class _Writer(Generic[T]):
    """The deferred updates from one writer, which is the ``sender`` of their pushes."""

    wait_until_ms: int = 0
    """When all batches become rumors, unless another push from the writer arrives first."""
    batches: deque[_DeferredBatch[T]] = field(default_factory=deque)


class DeferredRumors(Generic[T]):
    """Buffers updates, and calls ``forward(sender, updates, now_ms)`` for those left unconfirmed."""

    def __init__(self, tuning: Tuning, forward: Callable[[Address, Sequence[T], int], None]) -> None:
        self._tuning = tuning
        self._forward = forward
        self._writers: dict[Address, _Writer[T]] = {}
        self.members_fingerprint = NOT_ALL_REACHABLE
        """A hash of the live members of the zone, including this node. The caller must update it."""
        self.deferred_count = 0
        self.suppressed_count = 0
        """The number of updates that were never gossiped, because their delivery was confirmed."""

    def matches_membership(self, confirmation: DeliveryConfirmation) -> bool:
        """Return True if the sender of ``confirmation`` reaches exactly the members that are live here.

        A writer with an unresponsive peer sends ``NOT_ALL_REACHABLE`` instead of a fingerprint. That value
        never matches, although it is also the initial value of ``members_fingerprint``.
        """
        return confirmation.members == self.members_fingerprint != NOT_ALL_REACHABLE

    def defer(
        self,
        sender: Address,
        updates: Sequence[T],
        confirmation: DeliveryConfirmation,
        *,
        start: int,
        end: int,
        now_ms: int,
    ) -> None:
        """Defer the updates of a committed push, or forward them now if the buffer is full."""
        if self.deferred_count + len(updates) > self._tuning.rumors_hot_max:
            self._forward(sender, updates, now_ms)
            return
        writer = self._writers.get(sender)
        if writer is None:
            writer = self._writers[sender] = _Writer()
        self._extend_wait(writer, confirmation, now_ms)
        writer.batches.append(_DeferredBatch(start, end, now_ms, updates))
        self.deferred_count += len(updates)

    def handle_confirmation(self, sender: Address, confirmation: DeliveryConfirmation, now_ms: int) -> None:
        """Drop the deferred updates that ``confirmation`` reports as delivered to all peers."""
        writer = self._writers.get(sender)
        if writer is None or not self.matches_membership(confirmation):
            return
        self._extend_wait(writer, confirmation, now_ms)
        batches, writer.batches = writer.batches, deque()
        for batch in batches:
            if confirmation.acked_from <= batch.start and batch.end <= confirmation.acked_to:
                self.deferred_count -= len(batch.updates)
                self.suppressed_count += len(batch.updates)
            else:
                writer.batches.append(batch)
        if not writer.batches:
            del self._writers[sender]

    def forward_all(self, now_ms: int) -> None:
        """Forward all deferred updates now, because this node is about to leave."""
        for writer in self._writers.values():
            writer.wait_until_ms = now_ms
        self.handle_timer(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        for sender, writer in list(self._writers.items()):
            while writer.batches and self._deadline_ms(writer) <= now_ms:
                updates = writer.batches.popleft().updates
                self.deferred_count -= len(updates)
                self._forward(sender, updates, now_ms)
            if not writer.batches:
                del self._writers[sender]

    def next_deadline_ms(self) -> int | None:
        return min(map(self._deadline_ms, self._writers.values())) if self._writers else None

    def check_invariants(self) -> None:
        assert all(writer.batches for writer in self._writers.values())
        counts = [len(batch.updates) for writer in self._writers.values() for batch in writer.batches]
        assert sum(counts) == self.deferred_count <= self._tuning.rumors_hot_max

    def _deadline_ms(self, writer: _Writer[T]) -> int:
        return min(writer.wait_until_ms, writer.batches[0].received_ms + self._tuning.rumor_timeout_ms)

    def _extend_wait(self, writer: _Writer[T], confirmation: DeliveryConfirmation, now_ms: int) -> None:
        writer.wait_until_ms = now_ms + max(self._tuning.rumor_interval_ms, confirmation.wait_ms)
