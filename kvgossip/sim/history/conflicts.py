"""The version history never falsely reports a lost write, and eventually reports all of them.

A ``kv`` write is *lost* if last-write-wins discarded it in favor of a concurrent write, the *winner*. The
*parent* of a write is the version that it replaced on its node, and its *ancestry* is the chain of parents.
The newest write has the *winning ancestry*. For example, if B and then C both replace A on different nodes, B
has lost to C. The true parents come from ``sim/history/lineage.py``.

Every read of a history is checked for false reports. A report is valid only if the named winner is later and
has a different value, and the loser is an ancestor of neither the winner nor the newest listed write.

At the end, a write must be reported as lost if and only if it is not the newest, no write has replaced it,
and the first later write in the winning ancestry has a different value. The history stores one *record* per
write, and old records are removed. A write is therefore checked only if it and all later writes still have
their records. ``_is_hidden_by_purge`` and ``_may_be_unknown`` describe two further exceptions.
"""

from collections.abc import Sequence

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.ids import Key
from kvgossip.node.history.reader import Version
from kvgossip.node.history.version_state import VersionState
from kvgossip.sim.history.lineage import Lineage, TracedWrite
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.history import History

TrueWrites = dict[VersionId, TracedWrite]
ReportedVersions = dict[VersionId, Version]


class ConflictsAreExact(Checker):
    def __init__(self, history: History, oracle: DiskOracle, lineage: Lineage) -> None:
        super().__init__(history, oracle)
        self.lost: set[VersionId] = set()
        """The writes that the final check confirmed as lost."""
        self._lineage = lineage

    def on_history(self, node: str, key: Key, versions: Sequence[Version], *, is_final: bool) -> None:
        writes = self._lineage.of_key(key)
        by_dot = {listed.record.id.dot: listed for listed in versions}
        for version in versions:
            if version.state is VersionState.LOST:
                assert version.lost_to is not None
                loser, winner = version.record.id, by_dot[version.lost_to].record.id
                # ``Source.WRITE`` marks a record that was committed with its write. Other records were
                # reconstructed later from a stored value, and do not count as listed writes.
                newest = max(listed.record.id for listed in versions if listed.record.source is Source.WRITE)
                ancestors = {*self._lineage.ancestry_of(key, winner), *self._lineage.ancestry_of(key, newest)}
                is_same = _body(writes[loser]) == _body(writes[winner])
                if winner < loser or loser in ancestors or is_same:
                    raise self.fail(
                        f"{node} says that {writes[loser].operation} lost to {writes[winner].operation}"
                    )
        if is_final:
            self._check_exact(node, key, versions)

    def _check_exact(self, node: str, key: Key, versions: Sequence[Version]) -> None:
        """Check that the final history reports exactly the lost writes as lost."""
        writes = {
            version: write
            for version, write in self._lineage.of_key(key).items()
            if self._oracle.was_durable(version.dot)
        }
        reported = {listed.record.id: listed for listed in versions if listed.record.source is Source.WRITE}
        # The timestamp of the newest write without a history record. Only later writes can be judged.
        boundary = max((version.stamp for version in writes if version not in reported), default=0)
        winning_ancestry = list(self._lineage.ancestry_of(key, max(writes, default=None)))
        replaced = {write.parent for write in writes.values()}
        for version in [version for version in writes if version.stamp > boundary]:
            winner = min((other for other in winning_ancestry if other > version), default=None)
            has_lost = False
            if winner is not None and version not in replaced:
                if _is_hidden_by_purge((version, winner), writes, reported):
                    continue
                has_lost = _body(writes[version]) != _body(writes[winner])
            state = reported[version].state
            if state is VersionState.UNKNOWN and _may_be_unknown(version, writes, reported):
                continue
            if has_lost != (state is VersionState.LOST):
                raise self.fail(
                    f"{node} shows {writes[version].operation} as {state.value}; lost: {has_lost}"
                )
            if has_lost:
                self.lost.add(version)


def _is_hidden_by_purge(rivals: Sequence[VersionId], writes: TrueWrites, reported: ReportedVersions) -> bool:
    """Return True if a node cannot compare the values of two writes, because a purge has erased one."""
    if any(_body(writes[version]) is None for version in rivals):
        return False  # a delete differs from a value even after a purge
    return any(reported[version].record.is_purged for version in rivals)


def _may_be_unknown(version: VersionId, writes: TrueWrites, reported: ReportedVersions) -> bool:
    """Return True if a node cannot tell whether ``version`` was deleted or lost.

    That happens if a later write found no row for the key, for example after tombstone GC, and records
    between the two writes may be missing.
    """
    later_without_row = [other for other, write in writes.items() if other > version and not write.had_row]
    return any(_may_have_gap(reported[version].record, reported[other].record) for other in later_without_row)


def _may_have_gap(earlier: Record, later: Record) -> bool:
    """Return True if records between these two may be missing, through expiry or a policy change.

    ``keep_ms`` is the retention period, and ``policy_dot`` identifies the history policy that applied to a
    record. A write that finds no row sets ``unknown_parents_until``: versions up to that timestamp may have
    been deleted and garbage-collected before the write.
    """
    is_expired = stamp_ms(later.id.stamp) - later.retention.keep_ms >= stamp_ms(earlier.id.stamp)
    is_changed = (
        earlier.retention.policy_dot != later.retention.policy_dot
        and earlier.id.stamp <= later.unknown_parents_until
    )
    return is_expired or is_changed


def _body(write: TracedWrite) -> bytes | None:
    return None if write.operation.value is None else write.operation.value.body
