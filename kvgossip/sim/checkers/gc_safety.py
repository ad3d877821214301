"""GC safety: garbage collection never removes a live value.

A value may be replaced by a tombstone only once it has expired by the true time, and a row may be removed
only if it was deleted or has expired. A node with a wrong clock may hide a value from reads, which is undone
when the clock is corrected. Removal is permanent, so it requires that the value has expired for all nodes.
"""

from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.lww_order import contains_or_supersedes
from kvgossip.sim.world.oracle.disk_oracle import DurableBatch
from kvgossip.sim.world.oracle.disk_view import writes_in


class LiveValuesStay(Checker):
    """Checks that garbage collection removes only deleted or expired values."""

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            for write in writes_in(change.key, change.stored_after):
                # Expiry leaves a tombstone with the dot of the value. For such a tombstone, the oracle (the
                # simulator's record of all durable writes) returns the original value.
                value = self._oracle.expired_value(write)
                if value is not None and not value.is_expired(self._history.wall_ms()):
                    raise self.fail(f"{durable.node} took {value} of {change.key!r} for expired")
        for key, old, collected_earlier in durable.removals:
            # The key's collected tombstones must account for every write that the removed row held. The GC
            # log has by now recorded this very row as expired, so only earlier ones can excuse a live value.
            collected = self._oracle.logical_row(durable.node, key)
            for write in writes_in(key, old.after_expiry(self._history.wall_ms())):
                tombstones = collected if write.value is None else collected_earlier
                if not contains_or_supersedes(tombstones, write.dot, write.stamp, write.value):
                    raise self.fail(f"{durable.node} removed {old} of {key!r}, which nothing had deleted")
