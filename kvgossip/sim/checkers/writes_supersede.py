"""Writes supersede what came before them (guarantee 5 in docs/start/concepts.md).

A ``kv`` (last-write-wins) write supersedes everything that its node has seen, regardless of wall clocks. An
``mv`` (multi-value) write supersedes exactly what its client has seen.

The response to an ``mv`` write contains a causal context, which the client sends with its next
write. That context must cover the write itself and the client's previous context. It must not cover a
concurrent sibling, or the next write would replace a value that the client never saw.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.mv_writes import CONTEXT_CLOUD_MAX
from kvgossip.model.ids import Key
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.history import ClientWrite, WriteOutcome
from kvgossip.sim.world.lww_order import entry_rank, has_regressed, kv_rank
from kvgossip.sim.world.oracle.disk_oracle import DurableBatch
from kvgossip.sim.world.registers import Register


class WritesSupersede(Checker):
    def on_acked(self, operation: ClientWrite) -> None:
        response = operation.written
        assert response is not None
        # What a read of the key returned on this node when the write was sent.
        before = operation.before
        if isinstance(before, LwwRegister):
            rank = kv_rank(operation.dot, operation.stamp, operation.value)
            if rank <= entry_rank(before):
                raise self.fail(f"{operation} does not supersede what its node showed before: {before}")
        elif response.context is not None:
            self._check_returned_context(operation, before, response.context)

    def _check_returned_context(
        self, operation: ClientWrite, before: Register | None, returned: VersionVector
    ) -> None:
        if not returned.covers(operation.dot):
            raise self.fail(f"the response to {operation} does not cover it: {returned}")
        sent = operation.context or VersionVector()
        # A context may drop dots once its dot cloud (the dots beyond its gap-free part) is at the limit.
        if not returned.includes(sent) and len(returned.cloud) < CONTEXT_CLOUD_MAX:
            raise self.fail(f"the response to {operation} lacks some of the context sent: {returned}")
        if operation.is_blind_delete and isinstance(before, MvRegister):
            self._check_blind_delete(operation, before, returned)
        else:
            self._check_no_sibling_covered(operation, returned)

    def _check_blind_delete(
        self, operation: ClientWrite, before: MvRegister, returned: VersionVector
    ) -> None:
        """Check that a delete without a context covers all the siblings that its node had."""
        if before.is_tombstone and self._oracle.gc_log.is_collected(operation.key, before):
            return  # the tombstone was read just as it was being collected
        if not returned.includes(before.version_vector):
            raise self.fail(f"{operation} does not cover what its node showed before: {before}")

    def _check_no_sibling_covered(self, operation: ClientWrite, returned: VersionVector) -> None:
        row = self._oracle.disks[operation.node].rows.get(operation.key)
        siblings = row.siblings if isinstance(row, MvRegister) else ()
        for sibling in siblings:
            # Covering a delete, or the same value that the client wrote, hides no value from the client.
            is_other_value = sibling.value is not None and sibling.value != operation.value
            if is_other_value and returned.covers(sibling.dot):
                raise self.fail(f"the response to {operation} covers its sibling {sibling.dot}: {returned}")

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            old_row, new_row = change.stored_before, change.stored_after
            if isinstance(new_row, MvRegister):
                self._check_current_siblings(durable.node, change.key, new_row)
            # Check only ``kv`` writes that this node accepted itself. ``NoUnseenLoss`` checks merges.
            elif has_regressed(old_row, new_row) and self._oracle.is_issued_in(durable, new_row.dot):
                raise self.fail(f"a write at {durable.node} put {new_row} in place of {old_row}")

    def _check_current_siblings(self, node: str, key: Key, entry: MvRegister) -> None:
        """Check that no sibling supersedes another.

        During a run, the version vector does not show which writes were applied. A client may read a write W
        on node A and then write to node B. B's version vector then covers W, although B has not received W
        and may still have the siblings that W replaced.
        """
        sibling_dots = {sibling.dot for sibling in entry.siblings}
        self._check_superseded(node, key, entry, is_applied=lambda dot: dot in sibling_dots)

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            for key, entry in state.rows.items():
                if isinstance(entry, MvRegister):
                    self._check_superseded(state.node, key, entry, is_applied=entry.version_vector.covers)

    def _check_superseded(
        self, node: str, key: Key, entry: MvRegister, is_applied: Callable[[Dot], bool]
    ) -> None:
        """Check that no sibling survives an applied write whose context covers it."""
        for operation in self._history.of_key(key):
            if operation.context is None or operation.outcome is not WriteOutcome.ACKED:
                continue
            if not is_applied(operation.dot) or self._is_deduplicated_retry(operation):
                continue
            for sibling in entry.siblings:
                if sibling.dot != operation.dot and operation.context.covers(sibling.dot):
                    raise self.fail(
                        f"{node} holds {sibling} of {key!r} beside {operation}, whose context had seen it"
                    )

    def _is_deduplicated_retry(self, operation: ClientWrite) -> bool:
        """Return True if the node treated this write as a retry, and returned the first attempt's dot.

        The first attempt may have had a smaller context, so the dot does not prove that this one was applied.
        """
        return self._history.of_dot(operation.dot)[0] is not operation
