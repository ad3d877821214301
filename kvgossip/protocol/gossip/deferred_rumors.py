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
from kvgossip.wire.messages import NOT_ALL, LogNote

T = TypeVar("T")


class _Parcel(NamedTuple, Generic[T]):
    """The news of one push, which had the positions from ``start`` to before ``end``."""

    start: int
    end: int
    came_ms: int
    news: Sequence[T]


@dataclass(slots=True)
class _Origin(Generic[T]):
    """What came from one node."""

    wait_until_ms: int = 0
    parcels: deque[_Parcel[T]] = field(default_factory=deque)


class DeferredRumors(Generic[T]):
    """``pass_on`` gets the sender and the news that was held back in vain, and the time."""

    def __init__(self, tuning: Tuning, pass_on: Callable[[Address, Sequence[T], int], None]) -> None:
        self._tuning = tuning
        self._pass_on = pass_on
        self._origins: dict[Address, _Origin[T]] = {}
        self.members = NOT_ALL
        """The fingerprint of the live members, this node among them."""
        self.held_count = 0
        self.spared_count = 0
        """Versions that were not passed on, because all had them."""

    def trusts(self, note: LogNote) -> bool:
        """True if the sender of ``note`` reaches exactly those who are live here."""
        return note.members == self.members != NOT_ALL

    def hold(
        self, sender: Address, news: Sequence[T], note: LogNote, *, start: int, end: int, now_ms: int
    ) -> None:
        """A push that this node trusts is durable, and had ``news``."""
        if self.held_count + len(news) > self._tuning.rumors_hot_max:
            self._pass_on(sender, news, now_ms)
            return
        origin = self._origins.get(sender)
        if origin is None:
            origin = self._origins[sender] = _Origin()
        self._extend_wait(origin, note, now_ms)
        origin.parcels.append(_Parcel(start, end, now_ms, news))
        self.held_count += len(news)

    def handle_note(self, sender: Address, note: LogNote, now_ms: int) -> None:
        """A push has come that says what all have."""
        origin = self._origins.get(sender)
        if origin is None or not self.trusts(note):
            return
        self._extend_wait(origin, note, now_ms)
        parcels, origin.parcels = origin.parcels, deque()
        for parcel in parcels:
            if note.had_from <= parcel.start and parcel.end <= note.had_to:
                self.held_count -= len(parcel.news)
                self.spared_count += len(parcel.news)
            else:
                origin.parcels.append(parcel)
        if not origin.parcels:
            del self._origins[sender]

    def pass_on_all(self, now_ms: int) -> None:
        """Wait no longer, because this node is about to leave."""
        for origin in self._origins.values():
            origin.wait_until_ms = now_ms
        self.handle_timer(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        for sender, origin in list(self._origins.items()):
            while origin.parcels and self._deadline_ms(origin) <= now_ms:
                news = origin.parcels.popleft().news
                self.held_count -= len(news)
                self._pass_on(sender, news, now_ms)
            if not origin.parcels:
                del self._origins[sender]

    def next_deadline_ms(self) -> int | None:
        return min(map(self._deadline_ms, self._origins.values())) if self._origins else None

    def check_invariants(self) -> None:
        assert all(origin.parcels for origin in self._origins.values())
        counts = [len(parcel.news) for origin in self._origins.values() for parcel in origin.parcels]
        assert sum(counts) == self.held_count <= self._tuning.rumors_hot_max

    def _deadline_ms(self, origin: _Origin[T]) -> int:
        return min(origin.wait_until_ms, origin.parcels[0].came_ms + self._tuning.rumor_timeout_ms)

    def _extend_wait(self, origin: _Origin[T], note: LogNote, now_ms: int) -> None:
        origin.wait_until_ms = now_ms + max(self._tuning.rumor_interval_ms, note.wait_ms)
