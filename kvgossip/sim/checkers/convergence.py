"""P1, convergence: when writes stop and the network heals, all nodes hold the same state, and the right one.

*The same* means equal roots; equal entries, in case a root leaves something out; and equal clocks, which
cover every dot except those that were erased with a disk. *The right one* is the merge of all acknowledged
writes, and of some whose outcome is unknown. For ``kv`` that is a maximum. For ``mv``, ``NoUnseenLoss``
checks that nothing is missing, and ``WritesSupersede`` that nothing is left over. No row may ever show a
write that no client made or that was refused.
"""

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.disk_oracle import Durable
from kvgossip.sim.world.disk_view import DiskWrite, writes_in
from kvgossip.sim.world.history import Operation, Outcome
from kvgossip.sim.world.lww_order import entry_rank, kv_rank


class Convergence(Checker):
    def on_durable(self, durable: Durable) -> None:
        for change in durable.changes:
            for write in writes_in(change.key, change.written):
                self._check_origin(durable.node, write)

    def on_settled(self, states: list[NodeState]) -> None:
        first = states[0]
        for state in states[1:]:
            self._check_same(first, state)
        missing = self._ledger.missing(first.clock)
        if missing:
            raise self.fail(f"the clocks are equal and miss {' '.join(map(str, missing))}: {first.clock}")
        for operation in self._history.acked():
            entry = self._ledger.with_forgotten(operation.key, first.rows.get(operation.key))
            if entry is None:
                raise self.fail(f"no node holds {operation.key!r} after {operation}")
            rank = kv_rank(operation.dot, operation.stamp, operation.value)
            if isinstance(entry, LwwRegister) and entry_rank(entry) < rank:
                raise self.fail(f"all nodes hold {entry}, which is less than {operation}")
        for key, entry in first.rows.items():
            for write in writes_in(key, entry):
                self._check_origin(first.node, write)

    def _check_same(self, one: NodeState, other: NodeState) -> None:
        for key in sorted({*one.rows, *other.rows}):
            mine, theirs = one.rows.get(key), other.rows.get(key)
            if mine != theirs:
                raise self.fail(f"{one.node} and {other.node} differ in {key!r}: {mine} and {theirs}")
        if one.root != other.root:
            raise self.fail(
                f"{one.node} and {other.node} hold the same and differ in root: {one.root} {other.root}"
            )
        if one.clock != other.clock:
            raise self.fail(f"{one.node} and {other.node} differ in clock: {one.clock} and {other.clock}")

    def _check_origin(self, node: str, write: DiskWrite) -> None:
        """Check that a client asked for this write and was not refused."""
        if self._ledger.expired_value(write) is not None:
            return  # ``LiveValuesStay`` checks whether that was right
        if self._ledger.is_grave(write):
            return
        if write.value is None:
            asked = [op for op in self._history.of_key(write.key) if op.is_delete or self._came_expired(op)]
            asked = [operation for operation in asked if self._may_be(operation, write)]
        else:
            asked = [
                operation
                for operation in self._history.of_body(write.value.body)
                if (operation.key, operation.value) == (write.key, write.value)
            ]
        if not asked:
            raise self.fail(f"{node} holds {write}, which no client asked for")
        if all(operation.outcome is Outcome.REFUSED for operation in asked):
            raise self.fail(f"{node} holds {write} of {asked[0]}, which was refused")

    def _came_expired(self, operation: Operation) -> bool:
        """True for a PUT whose value may have expired before its first commit: its node was frozen."""
        value = operation.value
        return operation.is_excused and value is not None and value.is_expired(self._history.wall_ms())

    def _may_be(self, delete: Operation, write: DiskWrite) -> bool:
        """True if ``write`` may be the effect of this delete."""
        if delete.was_answered:
            return delete.dot == write.dot
        return self._ledger.is_issuer(delete.node, write.dot.writer)
