"""Decides whether a node's version history has enough evidence to tell that a write lost a conflict.

The history stores one *record* per write, with its value and the version that it replaced. A node concludes
that a write lost if no later record names it as replaced, and the winning write has another value. The
checker (``conflicts.py``) cannot demand that conclusion where records or values are gone.
"""

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.history.record import Record, VersionId
from kvgossip.node.history.reader import Version
from kvgossip.sim.history.lineage import TracedWrite


class ConflictEvidence:
    """Compares all durable ``writes`` of one key with the versions that a node has ``reported``."""

    def __init__(self, writes: dict[VersionId, TracedWrite], reported: dict[VersionId, Version]) -> None:
        self._writes = writes
        self._records = {write_id: version.record for write_id, version in reported.items()}

    def fully_recorded_writes(self) -> list[VersionId]:
        """Return the writes after the last one without a record, which may have replaced any earlier one."""
        unrecorded = self._writes.keys() - self._records.keys()
        last_unrecorded_stamp = max((write_id.stamp for write_id in unrecorded), default=0)
        return [write_id for write_id in self._writes if write_id.stamp > last_unrecorded_stamp]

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
    may_have_expired = stamp_ms(later.id.stamp) - stamp_ms(earlier.id.stamp) >= later.retention.keep_ms
    has_policy_changed = earlier.retention.policy_dot != later.retention.policy_dot
    # A write that finds no row notes up to which timestamp versions may have been garbage-collected.
    may_have_been_collected = earlier.id.stamp <= later.unknown_parents_until
    return may_have_expired or (has_policy_changed and may_have_been_collected)
