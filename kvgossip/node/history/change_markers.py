"""Remembers when data without a version history last changed, as GC removes the rows that showed it.

A revert restores the keys under a prefix to an earlier time, and must report those that have changed but that
it cannot restore, such as sets and maps. If the set ``config/admins`` is deleted, its tombstones are gone
within minutes. GC therefore leaves a *change marker*: a row with the time of the delete, which is kept for
the retention period of the history policy on ``config/``. Its format is in
``model/history/change_marker.py``.
"""

from kvgossip.config import KEY_BYTES_MAX, STAMP_MS_MAX
from kvgossip.model.history.change_marker import decode_marker, encode_marker, marker_key
from kvgossip.model.ids import COLLECTIONS, Key, Kind, collection_of, is_element, name_of
from kvgossip.node.history.history_rows import HistoryRows
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit


class ChangeMarkers:
    def __init__(self, group_commit: GroupCommit, table: PolicyTable) -> None:
        self._rows = HistoryRows(group_commit)
        self._table = table

    def is_needed_for(self, row_key: Key) -> bool:
        """True for sets and maps, which never have a history, and for multi-value keys that have none."""
        kind = row_key[0]
        return kind in COLLECTIONS or (kind == Kind.MV and self._table.policies.find(row_key) is None)

    def mark(self, row_key: Key, changed_ms: int, now: Now) -> None:
        """Advance the marker of the key to which a row belongs, if a policy covers that key's name."""
        key = collection_of(row_key) if is_element(row_key) else row_key
        keep_ms = self._longest_retention_ms(name_of(key))
        if keep_ms is None or len(key) > KEY_BYTES_MAX:  # the whole key must fit in the marker's name
            return
        expires_ms = min(changed_ms + keep_ms, STAMP_MS_MAX)
        row = self._rows.find(marker_key(key))
        if expires_ms > now.wall_ms and changed_ms > decode_marker(row.value):
            self._rows.put(row, encode_marker(changed_ms, expires_ms=expires_ms), now)

    def _longest_retention_ms(self, name: bytes) -> int | None:
        """A name may have one policy for plain (KV) keys and another for multi-value (MV) keys."""
        policies = [self._table.policies.find(Key(bytes([kind]) + name)) for kind in (Kind.KV, Kind.MV)]
        return max((policy.retention.keep_ms for policy in policies if policy is not None), default=None)
