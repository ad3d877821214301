"""The replicated expiry time of a counter, set or map.

These types have many writers, so one expiry applies to all their writes, including concurrent ones. It has
two components. Once the wall time ``at_ms`` is reached, all earlier writes expire. Writes with an HLC
timestamp below ``before`` have already expired, whatever the time.

A merge takes ``at_ms`` from the later write, and the maximum of ``before``. A *touch* (a change of the TTL
without rewriting the value) on the other side of a partition therefore moves the expiry time, but cannot
revive data that had already expired or been deleted with its whole set or map.

A counter embeds its ``Expiry``. A set or map stores it in a separate ``CollectionExpiry`` row.
"""

from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp, stamp_at, stamp_ms


class Expiry(NamedTuple):
    """An expiry time, with the dot and timestamp of the write that set it."""

    dot: Dot
    stamp: Stamp
    at_ms: int
    """The wall time at which all earlier writes expire, or 0 for never."""
    before: Stamp
    """Writes below this timestamp are gone for good: they expired, or their set or map was deleted."""

    def cutoff(self, wall_ms: int) -> Stamp:
        """Return the timestamp below which writes have expired at ``wall_ms``."""
        has_passed = 0 < self.at_ms <= wall_ms
        return max(self.before, stamp_at(self.at_ms)) if has_passed else self.before

    def loses_to(self, other: "Expiry") -> bool:
        """Return True if a merge with ``other`` takes ``at_ms`` from ``other``."""
        return self._rank() < other._rank()

    def revoked(self) -> "Expiry":
        """Return a "never expires" that wins over this expiry. Every node derives the same one.

        Suppose that a client removed a set's TTL, and GC has since dropped the row that stored the removal. A
        stale peer then sends the old expiry (``model/gc/resurrection.py``). The result of this method stands
        in for the lost removal. Its timestamp is only one tick above the old expiry's, so any TTL that was
        set after the real removal still wins.
        """
        return self._replace(stamp=Stamp(min(self.stamp + 1, STAMP_MAX)), at_ms=0)

    def _rank(self) -> tuple[object, ...]:
        return (self.stamp, self.dot, self.at_ms)


def merge_expiries(local: Expiry | None, remote: Expiry | None) -> Expiry | None:
    """Return the join. It is the object ``local`` if and only if ``remote`` adds nothing."""
    if local is None or remote is None:
        return local or remote
    winner, before = (remote if remote._rank() > local._rank() else local), max(local.before, remote.before)
    return winner if winner.before == before else winner._replace(before=before)


def next_expiry(old: Expiry | None, dot: Dot, stamp: Stamp, at_ms: int, *, wall_ms: int) -> Expiry:
    """Return the expiry after a write sets it to ``at_ms`` (0 for never). Expired data stays expired.

    ``at_ms`` is raised above the write's own timestamp, which may be ahead of the wall clock. Only writes
    before ``at_ms`` expire, so this write would otherwise never expire.
    """
    at_ms = max(at_ms, stamp_ms(stamp) + 1) if at_ms else 0
    written = Expiry(dot, stamp, at_ms, STAMP_ZERO if old is None else old.cutoff(wall_ms))
    merged = merge_expiries(old, written)
    assert merged is not None
    return merged


def is_stamp_past_expiry(expiry: Expiry | None, stamp: Stamp, wall_ms: int) -> bool:
    """Return True if ``stamp`` has reached the expiry time although the wall clock has not.

    This happens when the HLC runs ahead. A write with such a timestamp would survive the expiry, unless the
    caller moves the expiry time past it with ``next_expiry``.
    """
    return expiry is not None and wall_ms < expiry.at_ms and stamp >= stamp_at(expiry.at_ms)


@dataclass(frozen=True, slots=True)
class CollectionExpiry:
    """The row that stores the expiry of a set or map. A collection that never had one has no such row.

    It replicates like any other entry, and so has the methods of all entry types (``entry.py``).
    """

    expiry: Expiry

    @property
    def stamp(self) -> Stamp:
        return self.expiry.stamp

    @property
    def last_stamp(self) -> Stamp:
        """The greatest stamp in this entry."""
        return self.stamp

    @property
    def is_tombstone(self) -> bool:
        """True if no expiry time is set, so that the row only records a past cutoff."""
        return not self.expiry.at_ms

    def dots(self) -> tuple[Dot, ...]:
        return (self.expiry.dot,)

    def value_dots(self) -> tuple[Dot, ...]:
        """Return the dot if this write deleted the entire collection. A touch affects no value.

        Such a delete is stored as an expiry whose ``before`` is its own timestamp.
        """
        return (self.expiry.dot,) if self.expiry.before == self.expiry.stamp else ()

    def known_dots(self) -> tuple[Dot, ...]:
        """Return the dots that a node may add to its node clock when it stores this entry."""
        return self.dots()

    def merge(self, other: "CollectionExpiry") -> "CollectionExpiry":
        """Return the join, or ``self`` if ``other`` adds nothing."""
        expiry = merge_expiries(self.expiry, other.expiry)
        return self if expiry is None or expiry == self.expiry else CollectionExpiry(expiry)

    def live(self, wall_ms: int) -> None:
        """Return None, because this row has no value."""

    def after_expiry(self, expired_ms: int) -> "CollectionExpiry":
        """Return ``self``, because this row has no value that could expire."""
        return self

    def without_touch(self) -> "CollectionExpiry":
        return self

    def version(self, stored_version: str, wall_ms: int) -> str:
        return stored_version
