"""The TTL of a counter, set or map, as a CRDT.

When a set expires at 12:00, all members added before then must disappear, even those that are still on their
way from other nodes. An ``Expiry`` therefore gives readers a *cutoff*, here 12:00, and they ignore every
write whose HLC timestamp is below it.

The expiry time, ``at_ms``, is last-write-wins. On its own, that would let a new TTL bring the old members
back. So ``ttl_history`` lists the *periods* that TTLs have covered, and whatever was written before a gap
between two periods stays hidden:

    time    event                          at_ms   ttl_history                read_cutoff
    11:00   a TTL is set                   12:00   11:00-12:00                0
    12:00   it runs out                    12:00   11:00-12:00                12:00, from at_ms
    12:02   a new TTL is set               13:00   11:00-12:00, 12:02-13:00   12:00, from the gap
    12:03   a renewal from 11:30 arrives   13:00   11:00-12:30, 12:02-13:00   0

In the last row, another node turns out to have renewed the TTL in time. The gap closes, and the old members
are visible again. GC must therefore wait for late renewals before it removes hidden writes (``gc_cutoff``).

Releases up to 0.4.0 cannot read a history. While a node runs one of them, the write at 12:02 deletes the old
members for good instead (``permanent_cutoff``), and the late renewal has no effect.

A counter embeds its ``Expiry``. A set or map stores it in a separate ``CollectionExpiry`` row.
"""

from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.crdt.ttl_history import (
    TtlHistory,
    TtlPeriod,
    last_gap_start,
    maximal_periods,
    period_start,
)
from kvgossip.model.crdt.value import Value

NO_TTL = 0
"""The expiry time of data that never expires."""


class Expiry(NamedTuple):
    """An expiry time, with the dot and timestamp of the write that set it."""

    dot: Dot
    stamp: Stamp
    at_ms: int
    """The wall time at which all earlier writes expire, or ``NO_TTL``."""
    permanent_cutoff: Stamp
    """Writes below this timestamp are gone for good, usually because their set or map was deleted."""
    ttl_history: TtlHistory = ()
    """Normally the current period and the one before it. Empty in the format of release 0.4.0."""
    history_start: Stamp = STAMP_ZERO
    """Bounds the history: a merge prunes the periods that were last set or renewed before this timestamp.

    If the example continues with a new TTL at 13:05, this becomes 12:02. The period 11:00-12:30 is pruned,
    while 12:02-13:00 stays and marks the new gap.
    """

    @property
    def is_delete(self) -> bool:
        """True if the latest write deleted the whole set or map."""
        return self.permanent_cutoff == self.stamp

    @property
    def previously_emptied_at(self) -> Stamp:
        """The cutoff apart from ``at_ms``: the later of the last delete and the last gap's start, or zero."""
        if not self.ttl_history:
            return self.permanent_cutoff
        return max(self.permanent_cutoff, last_gap_start(self.ttl_periods()))

    def has_passed(self, wall_ms: int) -> bool:
        return self.at_ms != NO_TTL and self.at_ms <= wall_ms

    def read_cutoff(self, wall_ms: int) -> Stamp:
        """Return the cutoff for a read at ``wall_ms``. A renewal that arrives late can lower it."""
        if self.has_passed(wall_ms):
            return max(self.previously_emptied_at, stamp_at(self.at_ms))
        return self.previously_emptied_at

    def gc_cutoff(self, final_ms: int) -> Stamp:
        """Return the timestamp below which GC may remove writes, because no renewal can bring them back.

        All renewals made before ``final_ms`` must have arrived. In the example's third row, the result is
        12:00 once ``final_ms`` reaches 12:00. Until then the gap may still close, so only deletes count.
        """
        cutoff = self.read_cutoff(final_ms)
        is_final = cutoff <= stamp_at(final_ms)
        return cutoff if is_final else self.permanent_cutoff

    def limit_ttl(self, value: Value, wall_ms: int) -> Value:
        """Return a live value with the earlier of its own expiry time and this one."""
        if self.at_ms == NO_TTL:
            return value
        if self.at_ms <= wall_ms:
            return value  # it is live, so it was written after this TTL ran out
        if value.expires_ms != NO_TTL and value.expires_ms < self.at_ms:
            return value
        return Value(value.body, value.content_type, self.at_ms)

    def with_permanent_cutoff(self, cutoff: Stamp) -> "Expiry":
        """Return a copy in which the writes before ``cutoff`` are gone for good."""
        return self._replace(permanent_cutoff=max(self.permanent_cutoff, cutoff))

    def with_ttl_history(self) -> "Expiry":
        """Return a copy whose history records the current TTL."""
        return self._replace(ttl_history=self.ttl_periods())

    def ttl_periods(self) -> TtlHistory:
        """Return all periods, including that of the current TTL.

        ``ttl_history`` lacks that period if the TTL was set in the format of release 0.4.0, or has just been
        copied from a PUT. It is then derived from ``stamp`` and ``at_ms``.
        """
        includes_latest_write = self.ttl_history and self.ttl_history[-1].last_write == self._lww_order()
        if includes_latest_write:
            return self.ttl_history
        first = period_start(self.stamp, self.at_ms)  # ``stamp``, unless clock skew put that past ``at_ms``
        return (
            *self.ttl_history,
            TtlPeriod(first_stamp=first, last_stamp=self.stamp, dot=self.dot, at_ms=self.at_ms),
        )

    def merge(self, other: "Expiry") -> "Expiry":
        """Return the join, or ``self`` if ``other`` adds nothing."""
        if other == self:
            return self
        winner = other if self.loses_to(other) else self
        permanent_cutoff = max(self.permanent_cutoff, other.permanent_cutoff)
        history_start = max(self.history_start, other.history_start)
        # Take the periods of both sides, except those that another one contains, as after a renewal.
        # Only stored periods count, so that merging two expiries in the old format starts no history.
        periods = maximal_periods(self.ttl_history + other.ttl_history, history_start=history_start)
        merged = Expiry(winner.dot, winner.stamp, winner.at_ms, permanent_cutoff, periods, history_start)
        return self if merged == self else merged

    def loses_to(self, other: "Expiry") -> bool:
        """Return True if a merge with ``other`` takes ``at_ms`` from ``other``."""
        return self._lww_order() < other._lww_order()

    def _lww_order(self) -> tuple[Stamp, Dot, int]:
        return (self.stamp, self.dot, self.at_ms)


def merge_expiries(local: Expiry | None, remote: Expiry | None) -> Expiry | None:
    """Return the join. It is the object ``local`` if and only if ``remote`` adds nothing."""
    if local is None:
        return remote
    if remote is None:
        return local
    return local.merge(remote)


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
        """The same as ``stamp``, which is already the timestamp of the latest write."""
        return self.stamp

    @property
    def is_tombstone(self) -> bool:
        """True if no expiry time is set, so that the row only records ``previously_emptied_at``."""
        return self.expiry.at_ms == NO_TTL

    def dots(self) -> tuple[Dot, ...]:
        return (self.expiry.dot,)

    def value_dots(self) -> tuple[Dot, ...]:
        """Return the dots of the writes that changed data. A mere change of the TTL is not one of them."""
        return (self.expiry.dot,) if self.expiry.is_delete else ()

    def known_dots(self) -> tuple[Dot, ...]:
        """Return the dots that a node may count as applied when it stores this entry."""
        return self.dots()

    def merge(self, other: "CollectionExpiry") -> "CollectionExpiry":
        """Return the join, or ``self`` if ``other`` adds nothing."""
        expiry = self.expiry.merge(other.expiry)
        return self if expiry is self.expiry else CollectionExpiry(expiry)

    # The rest of the entry interface concerns values. This row has none, so these methods do nothing.

    def live(self, wall_ms: int) -> None:
        return None

    def after_expiry(self, expired_ms: int) -> "CollectionExpiry":
        return self

    def without_touch(self) -> "CollectionExpiry":
        return self

    def version(self, stored_version: str, wall_ms: int) -> str:
        return stored_version
