"""Convergence after a heal (guarantee 1), and availability until then (guarantee 7)."""

from collections.abc import Sequence

from kvgossip.config import SIBLINGS_MAX
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.replica.interface.results import RejectReason
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.history import ClientWrite, WriteOutcome
from tests.simulation.world.members import Group
from tests.simulation.world.oracle.disk_oracle import DurableBatch
from tests.simulation.world.oracle.disk_view import DiskWrite, writes_in
from tests.simulation.world.registers import entry_rank, kv_rank

RESPONSE_MS_MAX = 50
"""Far more than two commits of a healthy simulated disk take."""


class Convergence(Checker):
    """Once writes stop and the network heals, all nodes reach the same correct state.

    Nodes must have equal Merkle roots, equal entries (in case the root omits something) and equal node
    clocks. The clock must cover every write that became durable, unless an operator replaced its only disk.

    The correct state is the merge of all acknowledged writes and any subset of those with an unknown outcome.
    For ``kv`` keys, that is the write with the highest rank. For ``mv`` keys, ``NoUnseenLoss`` checks that no
    sibling is missing, and ``WritesSupersede`` that no superseded one remains. No row may ever contain a
    write that was rejected or that no client made.
    """

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            for write in writes_in(change.key, change.stored_after):
                self._check_origin(durable.node, write)

    def on_settled(self, states: list[NodeState]) -> None:
        first = states[0]
        for state in states[1:]:
            self._check_same(first, state)
        missing = self._oracle.missing(first.clock)
        if missing:
            raise self.fail(f"the clocks are equal and miss {' '.join(map(str, missing))}: {first.clock}")
        for operation in self._history.acked():
            entry = self._oracle.gc_log.with_collected(operation.key, first.rows.get(operation.key))
            if entry is None:
                raise self.fail(f"no node holds {operation.key!r} after {operation}")
            rank = kv_rank(operation.dot, operation.timestamp, operation.value)
            if isinstance(entry, LwwRegister) and entry_rank(entry) < rank:
                raise self.fail(f"all nodes hold {entry}, which is less than {operation}")
        for key, entry in first.rows.items():
            for write in writes_in(key, entry):
                self._check_origin(first.node, write)

    def on_recovered(self, groups: Sequence[Group]) -> None:
        """If nodes stay away or apart, those that are in contact must still agree."""
        for group in groups:
            roots = {condition.process.node: condition.root for condition in group.conditions}
            if len(set(roots.values())) > 1:
                raise self.fail(f"nodes that are in contact keep different Merkle roots: {roots}")

    def _check_same(self, first: NodeState, second: NodeState) -> None:
        for key in sorted({*first.rows, *second.rows}):
            first_entry, second_entry = first.rows.get(key), second.rows.get(key)
            if first_entry != second_entry:
                raise self.fail(
                    f"{first.node} and {second.node} differ in {key!r}: {first_entry} and {second_entry}"
                )
        if first.root != second.root:
            raise self.fail(
                f"{first.node} and {second.node} hold the same data but different Merkle roots: {first.root}"
                f" {second.root}"
            )
        if first.clock != second.clock:
            raise self.fail(
                f"{first.node} and {second.node} differ in clock: {first.clock} and {second.clock}"
            )

    def _check_origin(self, node: str, write: DiskWrite) -> None:
        """Check that a client made this write and it was not rejected. Nodes' own tombstones are exempt."""
        if self._oracle.expired_value(write) is not None:
            return  # ``LiveValuesStay`` checks that it had really expired
        if self._oracle.is_recreated_tombstone(write):
            return
        candidates = self._possible_origins(write)
        if not candidates:
            raise self.fail(f"{node} holds {write}, which no client wrote")
        if all(operation.outcome is WriteOutcome.REJECTED for operation in candidates):
            raise self.fail(f"{node} holds {write} of {candidates[0]}, which was rejected")

    def _possible_origins(self, write: DiskWrite) -> list[ClientWrite]:
        if write.value is not None:
            puts = self._history.of_body(write.value.body)
            return [put for put in puts if put.key == write.key and put.value == write.value]
        origins = []
        for operation in self._history.of_key(write.key):
            may_leave_tombstone = operation.is_delete or self._may_have_expired_early(operation)
            if may_leave_tombstone and self._may_have_caused(operation, write):
                origins.append(operation)
        return origins

    def _may_have_expired_early(self, operation: ClientWrite) -> bool:
        """True for a PUT that may have reached the disk as a tombstone, because its node was frozen."""
        value = operation.value
        return operation.is_excused and value is not None and value.is_expired(self._history.wall_ms())

    def _may_have_caused(self, delete: ClientWrite, write: DiskWrite) -> bool:
        """True if ``write`` may be the effect of this delete.

        The dot of an unacknowledged delete is unknown, so any dot that its node issued may match.
        """
        if delete.was_acked:
            return delete.dot == write.dot
        return self._oracle.is_issuer(delete.node, write.dot.writer)


class AvailableAlone(Checker):
    """A node serves reads and writes even when it can reach no other node.

    No response may depend on a peer, so every write that is not excused must complete within the disk's
    latency. Reads are synchronous calls that cannot wait, so they need no check.
    """

    def on_acked(self, operation: ClientWrite) -> None:
        assert operation.completed_us is not None
        waited_ms = (operation.completed_us - operation.invoked_us) // MS
        if waited_ms > RESPONSE_MS_MAX and not operation.is_excused:
            raise self.fail(f"{operation} waited {waited_ms} ms for its response, with a healthy disk")

    def on_rejected(self, operation: ClientWrite) -> None:
        if operation.is_excused:
            return
        if operation.rejection is RejectReason.PRECONDITION_FAILED and operation.condition is not None:
            return  # PreconditionsHold checks whether this was justified
        # ``before`` omits uncommitted writes, so half the sibling limit is accepted as grounds for rejection.
        siblings = operation.before.siblings if isinstance(operation.before, MvRegister) else ()
        if operation.rejection is RejectReason.TOO_MANY_SIBLINGS and len(siblings) >= SIBLINGS_MAX // 2:
            return
        raise self.fail(
            f"{operation} was rejected ({operation.rejection}), although nothing was wrong with its node"
        )

    def on_settled(self, states: list[NodeState]) -> None:
        for operation in self._history.operations:
            if operation.outcome is WriteOutcome.PENDING:
                raise self.fail(f"{operation} never got a response")
