"""Decides which writes a simulated read of a counter, set or map must not include.

A write is forbidden if a delete observed it, or if its TTL has passed and no operation can have changed that.
For example, a set with the member m expires at 10:00. At 10:01, m is forbidden on every node that knows the
TTL, unless some node may have renewed the set. In doubt, a write is not forbidden.

A counter stores one *total* per writer: the sum of its increments, with the timestamp of the last one. An
expiry removes a total as a whole, so a later increment can keep an earlier one alive.

The simulator knows times only within bounds. An operation's timestamp lies between its ``wall_ms`` and
``stamp_ms_max``. If it sets a TTL (it is then named ``ttl``), that ends between ``expires_ms`` and
``expires_ms_max``.
"""

from functools import cached_property

from kvgossip.model.ids import is_element
from kvgossip.sim.expiry.operations import Operation
from kvgossip.sim.expiry.read_context import ReadContext


class ForbiddenWrites:
    def __init__(self, read: ReadContext) -> None:
        self._read = read

    def __contains__(self, write: Operation) -> bool:
        if self._is_deleted(write) or self._is_dropped(write):
            return True
        return any(self._has_expired(write, ttl) for ttl in self._certain_expiries)

    def _is_deleted(self, write: Operation) -> bool:
        """Return True if the reading node has a PUT or delete that observed ``write``."""
        read = self._read
        # A delete does not lower a total, but notes how much to subtract from it: after "+1, delete, +1", the
        # total is 2, less 1. If garbage collection went ahead without some node (a stale node), every node
        # that had this note may be gone, and the first increment then counts again.
        if read.has_stale_node and read.later_increments_of_total(write):
            return False
        return any(self._has_removed(delete, write) for delete in read.later_puts_and_deletes(write))

    def _is_dropped(self, write: Operation) -> bool:
        """Return True if a drop, which deletes a whole set or map, has certainly removed ``write``.

        A drop removes only writes with an earlier timestamp. The server's APIs also delete each element
        afterwards, but the simulated clients do not.
        """
        if self._read.later_increments_of_total(write):
            return False  # they may have raised the timestamp of the total above that of the drop
        drops = [later for later in self._read.operations_after(write) if later.is_drop]
        return any(write.is_certainly_before(drop) and self._has_removed(drop, write) for drop in drops)

    def _has_removed(self, delete: Operation, write: Operation) -> bool:
        return delete.is_in(self._read.applied) and delete.has_observed(write)

    @cached_property
    def _certain_expiries(self) -> list[Operation]:
        """The TTLs that have passed on the reading node, and that no operation can have replaced."""
        read = self._read
        if not read.are_ttls_reliable:
            return []  # no expiry is certain with a stale node, or with TTLs in the format of release 0.4.0
        passed = [ttl for ttl in read.ttls if ttl.is_in(read.applied) and ttl.expires_ms_max <= read.now_ms]
        return [ttl for ttl in passed if not any(_may_replace(other, ttl) for other in read.operations)]

    def _has_expired(self, write: Operation, ttl: Operation) -> bool:
        """Return True if the expiry of ``ttl`` has certainly removed ``write``.

        Each later increment of the same total must either expire too, or have seen the expiry and restarted
        the total. Any other could carry ``write`` past the expiry.
        """
        return self._precedes_expiry(write, ttl) and all(
            self._precedes_expiry(later, ttl) or _has_seen_expiry(later, ttl)
            for later in self._read.later_increments_of_total(write)
        )

    def _precedes_expiry(self, write: Operation, ttl: Operation) -> bool:
        """Return True if ``write`` certainly has a timestamp before the expiry time of ``ttl``."""
        if write is ttl or write.stamp_ms_max < ttl.expires_ms:
            return True
        # A node that knows of an expiry at 10:00, and whose wall clock shows 9:59, gives its write a
        # timestamp before 10:00 even if its HLC is past that. This holds only if no earlier operation was
        # made at 10:00 or later by a faster clock, because the write may have to be ordered after that one.
        fastest_clock_ms = max(other.wall_ms for other in self._read.operations_through(write))
        return write.has_observed(ttl) and fastest_clock_ms < ttl.expires_ms


def _may_replace(other: Operation, ttl: Operation) -> bool:
    """Return True if ``other`` may have changed or cleared ``ttl`` without having seen it pass."""
    if other is ttl or other.is_certainly_before(ttl) or _has_seen_expiry(other, ttl):
        return False
    if is_element(other.key):
        return other.is_delete  # removing the last member or field clears the TTL
    if other.is_increment and not other.may_create:
        return False  # an increment sets a TTL only if it creates the counter
    return not ttl.has_observed(other)


def _has_seen_expiry(operation: Operation, ttl: Operation) -> bool:
    """Return True if the node that accepted ``operation`` knew ``ttl`` and had seen it pass."""
    return operation.wall_ms >= ttl.expires_ms_max and operation.has_observed(ttl)
