"""A value loses its bytes only when it has expired by a right clock, and a row goes only when nobody needs
it.

Reads treat a value as expired by the clock of their node, and show it again when that is set right. So what
is removed for good must have expired for everybody.
"""

from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.disk_oracle import DurableBatch
from kvgossip.sim.world.disk_view import writes_in
from kvgossip.sim.world.lww_order import contains_or_supersedes


class LiveValuesStay(Checker):
    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            for write in writes_in(change.key, change.written):
                value = self._oracle.expired_value(write)
                if value is not None and not value.is_expired(self._history.wall_ms()):
                    raise self.fail(f"{durable.node} took {value} of {change.key!r} for expired")
        for key, old in durable.removals:
            row = self._oracle.row(durable.node, key)
            for write in writes_in(key, old.after_expiry(self._history.wall_ms())):
                if not contains_or_supersedes(row, write.dot, write.stamp, write.value):
                    raise self.fail(f"{durable.node} removed {old} of {key!r}, which nothing had deleted")
