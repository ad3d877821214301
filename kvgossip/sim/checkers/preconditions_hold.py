"""A conditional write takes effect exactly if its precondition held when its node decided.

The node decides on what it has staged, and a replaced version never comes back. So of several writes at one
node that demand the same version of a key, at most one is done. A write that demands that there be no value
must have created one. And a refusal must be justified: the demanded version was not on the disk for the whole
time from the call to the answer. A merge may have brought it in between.
"""

from kvgossip.node.interface.results import Refusal
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.disk_view import writes_in
from kvgossip.sim.world.history import History, Operation


class PreconditionsHold(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._replaced: dict[tuple[str, bytes, str], Operation] = {}

    def on_replaced(self, node: str) -> None:
        for place in [place for place in self._replaced if place[0] == node]:
            del self._replaced[place]

    def on_acked(self, operation: Operation) -> None:
        condition = operation.condition
        if condition is None:
            return
        assert operation.written is not None
        if condition.if_none_match == ("*",) and not operation.written.created:
            raise self.fail(f"{operation} demanded that there be no value, and replaced one")
        for etag in condition.if_match or ():
            place = (operation.node, operation.key, etag)
            first = self._replaced.setdefault(place, operation)
            if first is not operation:
                raise self.fail(f"{operation} and {first} both replaced the same version {etag}")

    def on_refused(self, operation: Operation) -> None:
        if operation.refusal is not Refusal.PRECONDITION_FAILED:
            return
        condition = operation.condition
        if condition is None:
            raise self.fail(f"{operation} had no precondition, and was refused for one")
        disk = self._ledger.disks[operation.node]
        row = disk.rows.get(operation.key)
        values = [] if row is None else [w.value for w in writes_in(operation.key, row) if w.value]
        if not values or any(value.expires_ms for value in values):
            return  # no live value, maybe: then no version is matched
        held = f"{disk.row_digests[operation.key]:032x}"
        if held == operation.version_before and held in (condition.if_match or ()):
            raise self.fail(f"{operation} was refused, although {held} is what its node holds")
