"""Decides which writes a simulated read of a counter, set or map must include.

A write is required if the reading node has it, and no delete or expiry can have removed it. A TTL that was
replaced in time removes nothing while its replacement lasts, even if another node saw it pass. In doubt, a
write is not required.

For example, a set with the member m1 expires at 10:00. At 9:59, node A renews it until 11:00 and adds m2.
Node B misses both, and recreates the set at 10:01. On a node that has A's writes, m1 and m2 are required.

The simulator knows times only within bounds. An operation's timestamp lies between its ``wall_ms`` and
``stamp_ms_max``. If it sets a TTL (it is then named ``ttl``), that ends between ``expires_ms`` and
``expires_ms_max``.
"""

from functools import cached_property

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.ids import is_element
from kvgossip.node.write_path.operations import Touch
from kvgossip.sim.expiry.operations import Operation
from kvgossip.sim.expiry.read_context import ReadContext


class RequiredWrites:
    def __init__(self, read: ReadContext) -> None:
        self._read = read

    def __contains__(self, write: Operation) -> bool:
        return write.is_in(self._read.applied) and not (
            self._may_be_deleted(write) or self._may_have_own_ttl(write) or self._may_have_expired(write)
        )

    def _may_be_deleted(self, write: Operation) -> bool:
        if self._read.later_puts_and_deletes(write):
            return True
        # Dropping a whole set or map removes by timestamp, so it need not have observed the write.
        written_ms = self._earliest_stored_stamp_ms(write)
        return any(other.is_drop and other.stamp_ms_max >= written_ms for other in self._read.operations)

    def _may_have_own_ttl(self, write: Operation) -> bool:
        """Return True for a set member or map field that was given a TTL which can apply to ``write``."""
        return is_element(write.key) and any(
            other.key == write.key and other.expires_ms != NO_TTL and other.expires_ms_max > write.wall_ms
            for other in self._read.operations
        )

    def _may_have_expired(self, write: Operation) -> bool:
        written_ms = self._earliest_stored_stamp_ms(write)
        if written_ms < self._last_expiry_on_reader_ms:
            return True
        # A counter stores one total per writer. A writer that sees the counter expire restarts its total at
        # its next increment, which discards its earlier increments even if it has only missed a renewal.
        return any(
            written_ms < self._last_expiry_ms(applied=later.seen, now_ms=later.stamp_ms_max)
            for later in self._read.later_increments_of_total(write)
        )

    def _earliest_stored_stamp_ms(self, write: Operation) -> int:
        """Return a lower bound of the timestamp under which a node stores ``write``.

        A writer's increments share one total, with the timestamp of the last one that the node has received.
        That can be any of them, and wall clocks can jump back, so the bound is the minimum over all.
        """
        return min(operation.wall_ms for operation in (write, *self._read.later_increments_of_total(write)))

    @cached_property
    def _last_expiry_on_reader_ms(self) -> int:
        read = self._read
        # The reader's clock may be behind that of a writer, or behind the time up to which garbage collection
        # has removed expired data (``collected_ms``).
        fastest_clock_ms = max(read.now_ms, read.collected_ms, read.operations[-1].stamp_ms_max)
        return self._last_expiry_ms(applied=read.applied, now_ms=fastest_clock_ms)

    def _last_expiry_ms(self, *, applied: NodeClock, now_ms: int) -> int:
        """Return an upper bound of when the data last expired on a node, or 0 if it cannot have expired.

        The node has the writes in ``applied``, and its clock shows ``now_ms``.
        """
        # Both lists are in the order in which the clients submitted the operations.
        passed = [ttl for ttl in self._read.ttls if ttl.expires_ms <= now_ms]
        unreplaced = [ttl for ttl in passed if not self._is_replaced(ttl, applied)]
        if not unreplaced:
            return 0
        # A TTL that has run out no longer overrides earlier ones, so their expiry times count again. If a TTL
        # until 11:00 was shortened to 10:00 and it is now 11:30, only writes since 11:00 are required.
        last_run_out = unreplaced[-1]
        still_overridden = [ttl for ttl in passed if last_run_out.is_certainly_before(ttl)]
        return max(ttl.expires_ms_max for ttl in passed if ttl not in still_overridden)

    def _is_replaced(self, ttl: Operation, applied: NodeClock) -> bool:
        """Return True if a node with the writes in ``applied`` knows that ``ttl`` was replaced in time."""
        if not self._read.are_ttls_reliable:
            # A renewal may have no effect if garbage collection went ahead without some node, or if some TTL
            # was written in the format of release 0.4.0.
            return False
        return any(touch.is_in(applied) for touch in self._replacements[ttl])

    @cached_property
    def _replacements(self) -> dict[Operation, list[Operation]]:
        """For each TTL, the touches (requests that change only the TTL) that certainly replaced it."""
        touches = [operation for operation in self._read.operations if isinstance(operation.change, Touch)]
        return {ttl: [touch for touch in touches if _replaces(touch, ttl)] for ttl in self._read.ttls}


def _replaces(touch: Operation, ttl: Operation) -> bool:
    """Return True if ``touch`` certainly came after ``ttl`` was set, and before it passed."""
    is_in_time = touch.stamp_ms_max < ttl.expires_ms
    return is_in_time and (ttl.is_certainly_before(touch) or touch.has_observed(ttl))
