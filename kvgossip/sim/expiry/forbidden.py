"""Decides which writes a simulated read of a counter, set or map must not include.

A write is forbidden if a delete observed it, or if its TTL has passed and no operation can have changed that.
For example, a set with the member m expires at 10:00. At 10:01, m is forbidden on every node that knows the
TTL, unless some node may have renewed the set. In doubt, a write is not forbidden.

A counter keeps one *total* per writer, with the timestamp of the last increment. A later increment can
therefore keep an earlier one alive.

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
        return self._is_deleted(write) or any(self._has_expired(write, ttl) for ttl in self._certain_expiries)

    def _is_deleted(self, write: Operation) -> bool:
        """Return True if the reading node has a PUT or delete that observed ``write``."""
        read = self._read
        has_total_grown = bool(read.later_increments_of_total(write))
        if has_total_grown and read.has_stale_node:
            # GC went ahead without some node, so the nodes that knew how much was deleted may be gone.
            return False
        deletes = read.later_puts_and_deletes(write)
        if not has_total_grown:
            # Dropping a whole set or map removes only writes with an earlier timestamp. Front ends follow a
            # drop with a delete of each element, but the simulated clients do not.
            drops = [later for later in read.operations_after(write) if later.is_drop]
            deletes += [drop for drop in drops if write.is_certainly_before(drop)]
        return any(delete.is_in(read.applied) and delete.has_observed(write) for delete in deletes)

    @cached_property
    def _certain_expiries(self) -> list[Operation]:
        """The TTLs that have passed on the reading node, and that no operation can have replaced."""
        read = self._read
        if not read.are_ttls_reliable:
            return []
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
        # At 9:59 by its wall clock, a node that knows of an expiry at 10:00 dates its write before that,
        # however far its HLC has run ahead. But if a faster node has already written at 10:01, the write may
        # have to follow that one. So no operation so far may have been made after the expiry.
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
