"""The version history never falsely reports a lost write, and eventually reports all of them.

A ``kv`` write is *lost* if last-write-wins discarded it in favor of a concurrent write with another value,
the *winner*. For example, if B and then C both replace A on different nodes, B has lost to C. A is not lost,
because it is the parent of both. A write's *ancestry* is its chain of parents.

The simulator knows the true parents (``Lineage``), and compares them with what nodes report. Every read of a
history is checked for false reports. The final read, after convergence, is also checked for missing ones.
"""

from collections.abc import Sequence

from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.ids import Key
from kvgossip.replica.history.reader import Version, VersionState
from tests.simulation.history.lineage import Lineage, TracedWrite
from tests.simulation.world.checker import Checker
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle


class ConflictsAreExact(Checker):
    def __init__(self, history: History, oracle: DiskOracle, lineage: Lineage) -> None:
        super().__init__(history, oracle)
        self.lost: set[VersionId] = set()
        """The writes that the final check confirmed as lost."""
        self._lineage = lineage

    def on_history(self, node: str, key: Key, versions: Sequence[Version], *, is_final: bool) -> None:
        for version in versions:
            if version.state is VersionState.LOST:
                self._check_reported_loss(node, key, version, versions)
        if is_final:
            self._check_final_history(node, key, _recorded_writes(versions))

    def _check_reported_loss(self, node: str, key: Key, loser: Version, versions: Sequence[Version]) -> None:
        """Require a later, different winner. Neither it nor the newest write may descend from the loser."""
        assert loser.lost_to is not None
        id_by_dot = {version.record.id.dot: version.record.id for version in versions}
        loser_id, winner_id = loser.record.id, id_by_dot[loser.lost_to]
        newest_id = max(_recorded_writes(versions))
        ancestors = {*self._lineage.ancestry_of(key, winner_id), *self._lineage.ancestry_of(key, newest_id)}
        writes = self._lineage.of_key(key)
        losing, winning = writes[loser_id], writes[winner_id]
        if winner_id < loser_id or loser_id in ancestors or losing.body == winning.body:
            raise self.fail(f"{node} says that {losing.operation} lost to {winning.operation}")

    def _check_final_history(self, node: str, key: Key, reported: dict[VersionId, Version]) -> None:
        """Check that exactly the lost writes are reported as lost, wherever the node can tell."""
        writes = {
            write_id: write
            for write_id, write in self._lineage.of_key(key).items()
            if self._oracle.was_durable(write_id.dot)
        }
        winner_of = self._find_winners(key, writes)
        evidence = ConflictEvidence(writes, reported)
        for write_id in evidence.fully_recorded_writes():
            write, state, winner_id = writes[write_id], reported[write_id].state, winner_of.get(write_id)
            if winner_id is not None and not evidence.can_compare_values(write_id, winner_id):
                continue
            has_lost = winner_id is not None and write.body != writes[winner_id].body
            if state is VersionState.UNKNOWN and evidence.may_have_been_deleted_unrecorded(write_id):
                continue
            if has_lost != (state is VersionState.LOST):
                raise self.fail(f"{node} shows {write.operation} as {state.value}; lost: {has_lost}")
            if has_lost:
                self.lost.add(write_id)

    def _find_winners(self, key: Key, writes: dict[VersionId, TracedWrite]) -> dict[VersionId, VersionId]:
        """Map each discarded write to its winner, the first later write in the ancestry of the newest.

        A write was discarded if it is neither the newest nor the parent of another.
        """
        newest_id = max(writes, default=None)
        ancestry = list(self._lineage.ancestry_of(key, newest_id))
        parents = {write.parent for write in writes.values()}
        discarded = [write_id for write_id in writes if write_id != newest_id and write_id not in parents]
        return {write_id: min(other for other in ancestry if other > write_id) for write_id in discarded}


def _recorded_writes(versions: Sequence[Version]) -> dict[VersionId, Version]:
    """Return the versions that were recorded as they were written, not reconstructed from a value later."""
    return {version.record.id: version for version in versions if version.record.source is Source.WRITE}


class ConflictEvidence:
    """Decides whether the versions that a node has ``reported`` suffice to tell which ``writes`` lost.

    A node concludes that a write lost if no later record names it as replaced, and the winner has another
    value. That conclusion cannot be demanded where records or values are gone.
    """

    def __init__(self, writes: dict[VersionId, TracedWrite], reported: dict[VersionId, Version]) -> None:
        self._writes = writes
        self._records = {write_id: version.record for write_id, version in reported.items()}

    def fully_recorded_writes(self) -> list[VersionId]:
        """Return the writes after the last one without a record, which may have replaced any earlier one."""
        unrecorded = self._writes.keys() - self._records.keys()
        last_unrecorded_stamp = max((write_id.timestamp for write_id in unrecorded), default=0)
        return [write_id for write_id in self._writes if write_id.timestamp > last_unrecorded_stamp]

    def can_compare_values(self, first: VersionId, second: VersionId) -> bool:
        """Return False if an operator has purged a value that the comparison needs."""
        if self._writes[first].body is None or self._writes[second].body is None:
            return True  # a delete differs from a value even after a purge
        return not (self._records[first].is_purged or self._records[second].is_purged)

    def may_have_been_deleted_unrecorded(self, write_id: VersionId) -> bool:
        """Return True if the node cannot tell whether a write lost or was deleted.

        Suppose that a later write found no row for the key. Either the earlier write had not arrived, and has
        lost, or it was deleted and the tombstone was collected. Only the record of that delete would tell.
        """
        return any(
            _may_lack_records_between(self._records[write_id], self._records[later_id])
            for later_id, later in self._writes.items()
            if later_id > write_id and not later.had_row
        )


def _may_lack_records_between(earlier: Record, later: Record) -> bool:
    """Return True if the record of a delete between two writes may have expired, or never have existed.

    The second case is: ``earlier`` is written, history is switched off, the key is deleted and collected,
    history is switched on, and ``later`` is written. The two records then name different policies.
    """
    may_have_expired = (
        timestamp_ms(later.id.timestamp) - timestamp_ms(earlier.id.timestamp) >= later.retention.keep_ms
    )
    has_policy_changed = earlier.retention.policy_dot != later.retention.policy_dot
    # A write that finds no row notes up to which timestamp versions may have been garbage-collected.
    may_have_been_collected = earlier.id.timestamp <= later.unknown_parents_until
    return may_have_expired or (has_policy_changed and may_have_been_collected)
