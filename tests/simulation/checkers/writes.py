"""What a write may replace (guarantee 4), what it must replace (guarantee 5), and conditional writes.

A row has *seen* a write if its version vector covers the write's dot.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import CONTEXT_CLOUD_MAX, MvRegister
from kvgossip.model.ids import Key
from kvgossip.replica.interface.results import RejectReason
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.history import ClientWrite, History, WriteOutcome
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch
from tests.simulation.world.oracle.disk_view import writes_in
from tests.simulation.world.registers import Register, entry_rank, has_regressed, kv_rank


class NoUnseenLoss(Checker):
    """No lost updates: only a client that has observed an ``mv`` value can overwrite it.

    Whenever a row changes, every value that it contained or has seen must still be present, or must have been
    legitimately replaced (``Causality``). A ``kv`` row may only move up in the last-write-wins order. This
    checker covers merges, and ``WritesSupersede`` covers local writes.
    """

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            key, old, new = change.key, change.logical_before, change.logical_after
            if isinstance(new, MvRegister):
                if isinstance(old, MvRegister):
                    self._check_change(durable.node, key, old, new)
                self._check_known(durable.node, key, new)
            elif has_regressed(old, new) and not self._oracle.is_issued_in(durable, new.dot):
                raise self.fail(f"{durable.node} merged {old} of {key!r} to a lesser {new}")

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            for key, entry in state.rows.items():
                merged = self._oracle.gc_log.with_collected(key, entry)
                if isinstance(merged, MvRegister):
                    self._check_known(state.node, key, merged)

    def _check_change(self, node: str, key: Key, old: MvRegister, new: MvRegister) -> None:
        if not new.version_vector.includes(old.version_vector):
            raise self.fail(f"what {node} has seen of {key!r} went back: {old} and then {new}")
        for sibling in old.siblings:
            dot, value = sibling.dot, sibling.value
            if self._causality.is_lost(key, dot, value, new):
                raise self.fail(f"{node} dropped {dot} of {key!r}, {value}: no observer overwrote it")

    def _check_known(self, node: str, key: Key, entry: MvRegister) -> None:
        """Check that every acknowledged write that the entry has seen is there, or was replaced."""
        for operation in self._history.of_key(key):
            if operation.outcome is not WriteOutcome.ACKED or not entry.version_vector.covers(operation.dot):
                continue
            if self._causality.is_lost(key, operation.dot, operation.value, entry):
                problem = f"{node} has seen {operation} and does not show it"
                raise self.fail(f"{problem}, and no observer overwrote it: {entry}")


class WritesSupersede(Checker):
    """Writes supersede what came before them.

    A ``kv`` write supersedes everything that its node has seen, regardless of wall clocks. An ``mv`` write
    supersedes exactly what its client has seen.

    The causal context in the response to an ``mv`` write must cover the write itself and the client's
    previous context. It must not cover a concurrent sibling, or the client's next write would replace a value
    that it never saw.
    """

    def on_acked(self, operation: ClientWrite) -> None:
        response = operation.written
        assert response is not None
        before = operation.before
        if isinstance(before, LwwRegister):
            rank = kv_rank(operation.dot, operation.timestamp, operation.value)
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
        # A context may drop dots once its dot cloud is at the limit.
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


class _Version(NamedTuple):
    node: str
    key: bytes
    etag: str


class PreconditionsHold(Checker):
    """A conditional write succeeds if and only if its precondition holds when its node evaluates it.

    The node evaluates preconditions against its latest state, including uncommitted writes. A *version* is
    identified by its ETag, and never returns once it has been replaced. Therefore:

    * Of several writes on one node that require the same version of a key, at most one succeeds.
    * A successful write that requires the key to be absent must have created it.
    * A write must not be rejected if the required version was on disk from invocation to response. If it
      arrived from a peer in between, the node may have evaluated the precondition first.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._replaced_by: dict[_Version, ClientWrite] = {}

    def on_disk_replaced(self, node: str) -> None:
        """Forget the node's writes, because a restored disk can bring a replaced version back."""
        for version in [version for version in self._replaced_by if version.node == node]:
            del self._replaced_by[version]

    def on_acked(self, operation: ClientWrite) -> None:
        condition = operation.condition
        if condition is None:
            return
        assert operation.written is not None
        if condition.if_none_match == ("*",) and not operation.written.created:
            raise self.fail(f"{operation} required that there be no value, and replaced one")
        for etag in condition.if_match or ():
            version = _Version(operation.node, operation.key, etag)
            first = self._replaced_by.setdefault(version, operation)
            if first is not operation:
                raise self.fail(f"{operation} and {first} both replaced the same version {etag}")

    def on_rejected(self, operation: ClientWrite) -> None:
        if operation.rejection is not RejectReason.PRECONDITION_FAILED:
            return
        condition = operation.condition
        if condition is None:
            raise self.fail(f"{operation} had no precondition, and was rejected for one")
        disk = self._oracle.disks[operation.node]
        row = disk.rows.get(operation.key)
        if row is None:
            return
        values = [write.value for write in writes_in(operation.key, row) if write.value]
        if not values or any(value.expires_ms for value in values):
            return  # there may be no live value, in which case no ETag matches
        stored_etag = f"{disk.row_digests[operation.key]:032x}"
        # If the ETag is the same as at invocation, that version was stored throughout.
        if stored_etag == operation.version_before and stored_etag in (condition.if_match or ()):
            raise self.fail(f"{operation} was rejected, although {stored_etag} is what its node holds")
