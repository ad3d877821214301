"""News that a node holds back, because the node that wrote it sends it to everybody.

That node says in its later pushes which of its writes all have (``protocol/gossip/replication_log.py``). The word counts
only if both nodes know the same live members. News of which it comes is dropped here. All other news becomes
a rumor, so no write depends on the node that took it:

* after ``rumor_interval_ms`` without such a push, or as long as the last one asked for: it may have died.
* after ``rumor_timeout_ms`` in any case: it may not reach everybody, and not know that yet.

A busy cluster is slow to answer, and rumors would only make it slower. That is why pushes extend the wait.

Invariant: at most ``rumors_hot_max`` versions are held back.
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
    """The news of one push, which had the positions from ``start`` to before ``end``."""

    start: int
    end: int
    received_ms: int
    updates: Sequence[T]


@dataclass(slots=True)
class _Origin(Generic[T]):
    """What came from one node."""

    wait_until_ms: int = 0
    batches: deque[_DeferredBatch[T]] = field(default_factory=deque)


class DeferredRumors(Generic[T]):
    """``pass_on`` gets the sender and the news that was held back in vain, and the time."""

    def __init__(self, tuning: Tuning, forward: Callable[[Address, Sequence[T], int], None]) -> None:
        self._tuning = tuning
        self._forward = forward
        self._origins: dict[Address, _Origin[T]] = {}
        self.members_fingerprint = NOT_ALL_REACHABLE
        """The fingerprint of the live members, this node among them."""
        self.deferred_count = 0
        self.suppressed_count = 0
        """Versions that were not passed on, because all had them."""

    def matches_membership(self, confirmation: DeliveryConfirmation) -> bool:
        """True if the sender of ``note`` reaches exactly those who are live here."""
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
        """A push that this node trusts is durable, and had ``news``."""
        if self.deferred_count + len(updates) > self._tuning.rumors_hot_max:
            self._forward(sender, updates, now_ms)
            return
        origin = self._origins.get(sender)
        if origin is None:
            origin = self._origins[sender] = _Origin()
        self._extend_wait(origin, confirmation, now_ms)
        origin.batches.append(_DeferredBatch(start, end, now_ms, updates))
        self.deferred_count += len(updates)

    def handle_confirmation(self, sender: Address, confirmation: DeliveryConfirmation, now_ms: int) -> None:
        """A push has come that says what all have."""
        origin = self._origins.get(sender)
        if origin is None or not self.matches_membership(confirmation):
            return
        self._extend_wait(origin, confirmation, now_ms)
        batches, origin.batches = origin.batches, deque()
        for batch in batches:
            if confirmation.acked_from <= batch.start and batch.end <= confirmation.acked_to:
                self.deferred_count -= len(batch.updates)
                self.suppressed_count += len(batch.updates)
            else:
                origin.batches.append(batch)
        if not origin.batches:
            del self._origins[sender]

    def forward_all(self, now_ms: int) -> None:
        """Wait no longer, because this node is about to leave."""
        for origin in self._origins.values():
            origin.wait_until_ms = now_ms
        self.handle_timer(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        for sender, origin in list(self._origins.items()):
            while origin.batches and self._deadline_ms(origin) <= now_ms:
                updates = origin.batches.popleft().updates
                self.deferred_count -= len(updates)
                self._forward(sender, updates, now_ms)
            if not origin.batches:
                del self._origins[sender]

    def next_deadline_ms(self) -> int | None:
        return min(map(self._deadline_ms, self._origins.values())) if self._origins else None

    def check_invariants(self) -> None:
        assert all(origin.batches for origin in self._origins.values())
        counts = [len(batch.updates) for origin in self._origins.values() for batch in origin.batches]
        assert sum(counts) == self.deferred_count <= self._tuning.rumors_hot_max

    def _deadline_ms(self, origin: _Origin[T]) -> int:
        return min(origin.wait_until_ms, origin.batches[0].received_ms + self._tuning.rumor_timeout_ms)

    def _extend_wait(self, origin: _Origin[T], confirmation: DeliveryConfirmation, now_ms: int) -> None:
        origin.wait_until_ms = now_ms + max(self._tuning.rumor_interval_ms, confirmation.wait_ms)
