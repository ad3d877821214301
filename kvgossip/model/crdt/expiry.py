"""The end of a number, a set or a map: when it expires, as a whole.

What has many writers has one end for all that they have written, also for what others add at the same time.
``at_ms`` is a time: once it has come, all is over that was written before it. ``before`` is a stamp: what was
written before that is over at once.

The merge takes ``at_ms`` from the end that was written later, and the greater ``before`` of the two. So a
renewal on the other side of a cut moves the time, and brings back nothing that was deleted as a whole or had
ended before.
"""

from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp, stamp_at, stamp_ms


class Expiry(NamedTuple):
    """Written by ``dot`` with ``stamp``."""

    dot: Dot
    stamp: Stamp
    at_ms: int
    """0 for never."""
    before: Stamp

    def cutoff(self, wall_ms: int) -> Stamp:
        """At ``wall_ms`` all is over that has an earlier stamp than this one."""
        has_passed = 0 < self.at_ms <= wall_ms
        return max(self.before, stamp_at(self.at_ms)) if has_passed else self.before

    def loses_to(self, other: "Expiry") -> bool:
        """True if ``other`` decides the time when both are merged."""
        return self._rank() < other._rank()

    def revoked(self) -> "Expiry":
        """An end without a time that wins every merge with this one. All nodes make the same one.

        Its stamp is not above that of the write that replaced this end, whichever that was.
        """
        return self._replace(stamp=Stamp(min(self.stamp + 1, STAMP_MAX)), at_ms=0)

    def _rank(self) -> tuple[object, ...]:
        return (self.stamp, self.dot, self.at_ms)


def merge_expiries(local: Expiry | None, remote: Expiry | None) -> Expiry | None:
    """The join of two ends; the object ``mine`` exactly if ``theirs`` was no news."""
    if local is None or remote is None:
        return local or remote
    winner, before = (remote if remote._rank() > local._rank() else local), max(local.before, remote.before)
    return winner if winner.before == before else winner._replace(before=before)


def next_expiry(old: Expiry | None, dot: Dot, stamp: Stamp, at_ms: int, *, wall_ms: int) -> Expiry:
    """The end that a write gives: at ``at_ms``, 0 for never. What had ended by then stays so.

    It comes after the stamp of the write, which may be ahead of the clock.
    """
    at_ms = max(at_ms, stamp_ms(stamp) + 1) if at_ms else 0
    written = Expiry(dot, stamp, at_ms, STAMP_ZERO if old is None else old.cutoff(wall_ms))
    merged = merge_expiries(old, written)
    assert merged is not None
    return merged


def is_stamp_past_expiry(expiry: Expiry | None, stamp: Stamp, wall_ms: int) -> bool:
    """True if an end is still ahead, and a write with ``stamp`` would come after it all the same."""
    return expiry is not None and wall_ms < expiry.at_ms and stamp >= stamp_at(expiry.at_ms)


# MERGED: The row of a set or map as a whole: when it ends. One that never had an end has no such row.


@dataclass(frozen=True, slots=True)
class CollectionExpiry:
    """An entry that has an end and no value."""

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
        """True if it only says that something is over."""
        return not self.expiry.at_ms

    def dots(self) -> tuple[Dot, ...]:
        return (self.expiry.dot,)

    def value_dots(self) -> tuple[Dot, ...]:
        """The write that has deleted all of the set or map, if one has. An end alone changes no value."""
        return (self.expiry.dot,) if self.expiry.before == self.expiry.stamp else ()

    def known_dots(self) -> tuple[Dot, ...]:
        """The writes that a node may count as seen because it holds this entry."""
        return self.dots()

    def merge(self, other: "CollectionExpiry") -> "CollectionExpiry":
        """The join; ``self`` if ``other`` brings nothing."""
        expiry = merge_expiries(self.expiry, other.expiry)
        return self if expiry is None or expiry == self.expiry else CollectionExpiry(expiry)

    def live(self, wall_ms: int) -> None:
        """A read sees no value here."""

    def after_expiry(self, expired_ms: int) -> "CollectionExpiry":
        """There is no value to lose."""
        return self

    def without_touch(self) -> "CollectionExpiry":
        return self

    def version(self, stored_version: str, wall_ms: int) -> str:
        return stored_version
