"""The changed keys that watches have yet to deliver, stored once per target and under one memory limit.

The watches of a target share a ``ChangeLog``, a chain of *segments*. A watch that has changes waiting holds
the segment with the first of them, and its queue is that segment and all later ones::

    segment       a, b          b, c               d
    held by       watch 1       watches 2 and 3    watch 4
    their queue   a, b, c, d    b, c, d            d

A segment that nobody holds is merged into its predecessor, so a hot key appears at most once per watch. To
deliver its queue, a watch takes a ``DeliveryRound``: an immutable copy, which it shares with the watches that
take the same queue before the next change.

Logs and rounds may each use half of the ``QueueBudget``. A watch that finds no room drops its queue and
resumes from its token, if necessary by a scan of the store, which needs no memory.

Invariant: the budget's sizes are the sums of those of all segments, private queues and rounds in use.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from kvgossip.model.ids import Key
from kvgossip.replica.watches.changes import ChangeReason

Changes = dict[Key, ChangeReason]

QUEUE_BYTES_MIN = 1 << 20
QUEUE_BYTES_DEFAULT = 128 << 20
LOG_ENTRY_BYTES = 64
"""The memory of a key in a segment, besides its bytes."""
ROUND_ENTRY_BYTES = 16
SMALL_ROUND_BYTES = 2 << 10
"""A round up to this size is always allowed, because it takes less memory than the watch itself."""


@dataclass(slots=True)
class QueueBudget:
    """The estimated memory of the queues of all watches of a node."""

    bytes_max: int = QUEUE_BYTES_DEFAULT
    log_bytes: int = 0
    round_bytes: int = 0

    @property
    def used_bytes(self) -> int:
        return self.log_bytes + self.round_bytes

    @property
    def are_logs_full(self) -> bool:
        return self.log_bytes > self.bytes_max // 2

    @property
    def are_logs_half_full(self) -> bool:
        return self.log_bytes > self.bytes_max // 4

    def has_room_for(self, round_: DeliveryRound) -> bool:
        is_free = round_.holder_count > 0 or round_.size <= SMALL_ROUND_BYTES
        return is_free or self.round_bytes + round_.size <= self.bytes_max // 2

    def hold(self, round_: DeliveryRound) -> None:
        if not round_.holder_count:
            self.round_bytes += round_.size
        round_.holder_count += 1

    def release(self, round_: DeliveryRound) -> None:
        round_.holder_count -= 1
        if not round_.holder_count:
            self.round_bytes -= round_.size


class DeliveryRound:
    """The keys of one round in the order of delivery, and why each was queued."""

    __slots__ = ("holder_count", "identity", "keys", "reasons", "size")

    def __init__(self, changes: Changes) -> None:
        self.keys = list(changes)
        self.reasons = list(changes.values())
        self.size = ROUND_ENTRY_BYTES * len(changes) + sum(map(len, changes))
        self.holder_count = 0
        self.identity = object()
        """Lets a cache recognize the round without keeping it alive."""

    def items(self, start: int, end: int | None = None) -> list[tuple[Key, ChangeReason]]:
        return list(zip(self.keys[start:end], self.reasons[start:end], strict=True))


class Segment:
    """Consecutive changes. ``start`` is the number of bytes that its log had received before them."""

    __slots__ = ("changes", "holder_count", "next", "previous", "size", "start")

    def __init__(self, changes: Changes, *, start: int) -> None:
        self.changes = changes
        self.size = _log_bytes(changes)
        self.start = start
        self.holder_count = 0
        self.previous: Segment | None = None
        self.next: Segment | None = None


class ChangeLog:
    """The undelivered changes of one target."""

    def __init__(self, budget: QueueBudget) -> None:
        self.budget = budget
        self.size = 0
        self._received_bytes = 0
        self._last: Segment | None = None
        self._rounds: dict[Segment, DeliveryRound] = {}
        """The rounds that were built since the last change, by their first segment."""
        self.renewed_until_ms = 0
        """The latest expiry time among the renewals that were not queued. Tokens must still cover it."""

    def append(self, changes: Changes) -> Segment:
        """Take over ``changes``. The caller must release their segment once it has told the watches."""
        self._forget_rounds()
        segment = Segment(changes, start=self._received_bytes)
        segment.holder_count = 1
        if self._last is not None:
            segment.previous, self._last.next = self._last, segment
        self._last = segment
        self._received_bytes += segment.size
        self._grow(segment.size)
        return segment

    def release(self, segment: Segment) -> None:
        segment.holder_count -= 1
        if segment.holder_count:
            return
        if (round_ := self._rounds.pop(segment, None)) is not None:
            self.budget.release(round_)
        previous, following = segment.previous, segment.next
        if previous is not None:
            previous.next = following
            added_bytes = _add_changes(previous.changes, segment.changes)
            previous.size += added_bytes
            self._grow(added_bytes)
        if following is None:
            self._last = previous
        else:
            following.previous = previous
        self._grow(-segment.size)

    def round_from(self, first: Segment, keys_max: int) -> DeliveryRound | None:
        """Return the changes from ``first`` on, or None if they exceed ``keys_max`` or the budget."""
        round_ = self._rounds.get(first)
        if round_ is None:
            changes = self.changes_from(first, keys_max)
            if len(changes) > keys_max:
                return None
            round_ = DeliveryRound(changes)
            if not self.budget.has_room_for(round_):
                return None
            self.budget.hold(round_)
            self._rounds[first] = round_
        return round_

    def changes_from(self, first: Segment, keys_max: int) -> Changes:
        """Merge the segments from ``first`` on, until there are too many keys. Do not modify the result."""
        if first.next is None:
            return first.changes
        changes: Changes = {}
        segment: Segment | None = first
        while segment is not None and len(changes) <= keys_max:
            _merge(changes, segment.changes)
            segment = segment.next
        return changes

    def bytes_from(self, first: Segment) -> int:
        """Return the size of the changes from ``first`` on, counting every repetition of a key."""
        return self._received_bytes - first.start

    def segments(self) -> Iterator[Segment]:
        """Yield the segments, newest first."""
        segment = self._last
        while segment is not None:
            yield segment
            segment = segment.previous

    def _forget_rounds(self) -> None:
        for round_ in self._rounds.values():
            self.budget.release(round_)
        self._rounds.clear()

    def _grow(self, size: int) -> None:
        self.size += size
        self.budget.log_bytes += size


class WatchQueue:
    """One watch's current round, and the changes that wait for its next one.

    Those are in the shared log, except during a scan. A scanning watch needs only the keys that it has
    passed, and keeps them in a private queue while memory is plentiful.
    """

    __slots__ = ("_first", "_log", "_private", "offset", "private_bytes", "round")

    def __init__(self, log: ChangeLog) -> None:
        self._log = log
        self.round: DeliveryRound | None = None
        self.offset = 0
        """The number of keys of ``round`` that were taken. The round is dropped with its last key."""
        self._first: Segment | None = None
        self._private: Changes = {}
        self.private_bytes = 0

    # -- the next round

    @property
    def has_waiting(self) -> bool:
        return self._first is not None or bool(self._private)

    @property
    def should_filter(self) -> bool:
        """True if a scanning watch should call ``add_private`` rather than ``follow``."""
        return self._first is None and not self._log.budget.are_logs_half_full

    @property
    def backlog(self) -> tuple[int, int]:
        """Orders watches by the memory that their waiting changes occupy, and then by their age."""
        behind_bytes = 0 if self._first is None else self._log.bytes_from(self._first)
        return self.private_bytes + min(behind_bytes, self._log.size), behind_bytes

    def follow(self, newest: Segment) -> int:
        """Queue the newest segment of the log, and all that come after it.

        Return a lower bound for the number of waiting keys, whose exact number would be costly to find.
        """
        if self._first is None:
            self._first = newest
            newest.holder_count += 1
        return len(self._first.changes)

    def add_private(self, changes: Changes) -> int:
        """Queue ``changes`` for this watch alone, and return the number of such keys."""
        added_bytes = _add_changes(self._private, changes)
        self.private_bytes += added_bytes
        self._log.budget.log_bytes += added_bytes
        return len(self._private)

    def peek_waiting(self, keys_max: int) -> DeliveryRound | None:
        """Return the next round if it is one that other watches can share."""
        if self._first is None or self._private:
            return None
        return self._log.round_from(self._first, keys_max)

    def try_start_next_round(self, keys_max: int) -> bool:
        """Make the waiting changes the current round. Return False if there is no room for them."""
        if not self._private:
            round_ = None if self._first is None else self._log.round_from(self._first, keys_max)
            if round_ is None and self._first is not None:
                return False
        else:
            changes = dict(self._private)
            if self._first is not None:
                _merge(changes, self._log.changes_from(self._first, keys_max))
            if len(changes) > keys_max or not self._log.budget.has_room_for(round_ := DeliveryRound(changes)):
                return False
        self._set_round(round_)
        self.drop_waiting()
        return True

    def drop_waiting(self) -> None:
        if self._first is not None:
            self._log.release(self._first)
            self._first = None
        if self._private:
            self._log.budget.log_bytes -= self.private_bytes
            self._private, self.private_bytes = {}, 0

    # -- the current round

    def try_start_round(self, changes: Changes) -> bool:
        """Start a round that does not come from the log. Return False if there is no room for it."""
        round_ = DeliveryRound(changes)
        has_room = self._log.budget.has_room_for(round_)
        if has_room:
            self._set_round(round_ if changes else None)
        return has_room

    def add_to_round(self, key: Key, reason: ChangeReason) -> None:
        remaining = {} if self.round is None else dict(self.round.items(self.offset))
        self._set_round(DeliveryRound(remaining | {key: reason}))

    def advance(self, count: int) -> None:
        assert self.round is not None
        self.offset += count
        if self.offset == len(self.round.keys):
            self._set_round(None)

    def clear(self) -> None:
        self._set_round(None)
        self.drop_waiting()

    def keys(self) -> Iterator[Key]:
        """Yield all queued keys, possibly with duplicates."""
        yield from () if self.round is None else self.round.keys[self.offset :]
        yield from self._private
        segment = self._first
        while segment is not None:
            yield from segment.changes
            segment = segment.next

    def _set_round(self, round_: DeliveryRound | None) -> None:
        if round_ is not None:
            self._log.budget.hold(round_)
        if self.round is not None:
            self._log.budget.release(self.round)
        self.round, self.offset = round_, 0


def _log_bytes(changes: Changes) -> int:
    return LOG_ENTRY_BYTES * len(changes) + sum(map(len, changes))


def _add_changes(queue: Changes, changes: Changes) -> int:
    """Merge ``changes`` into ``queue``, and return the bytes by which it has grown."""
    known = _merge(queue, changes)
    return _log_bytes(changes) - _log_bytes(known)


def _merge(queue: Changes, changes: Changes) -> Changes:
    """Merge ``changes`` into ``queue``, and return those whose keys it already had."""
    # The lower reason is the stronger one: a changed value outranks a mere TTL renewal, for example.
    known = {key: min(queue[key], changes[key]) for key in queue.keys() & changes.keys()}
    queue.update(changes)
    queue.update(known)
    return known
