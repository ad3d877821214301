"""Finds the version that a write replaces when the key has no row.

Each history record names its *parent*, the version that its write replaced. A version that is neither current
nor a parent is taken to have lost to a concurrent write.

The parent is normally read from the key's row. But suppose that a key is deleted, GC removes the tombstone,
and a client writes the key again. The delete is the parent, and only the key's history still shows it.

The search takes the newest record whose write this node has applied. Records replicate separately from their
writes, so a record can arrive first. A local write cannot have replaced a write that is still on its way.
"""

from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at, stamp_ms
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Parent, Source, VersionId, record_bounds, record_key, version_of
from kvgossip.model.history.record_encoding import record_count_of
from kvgossip.model.ids import Key
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.history.history_rows import HistoryRows
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.staging_area import SCAN_BYTES
from kvgossip.store.interface import Store

PARENT_SCAN_ROWS = (1, 8, 64)
"""The sizes of the successive scans for the parent. After the last one, the search gives up."""


class Ancestry(NamedTuple):
    """What a write has replaced."""

    parents: tuple[Parent, ...] = ()
    unknown_parents_until: Stamp = STAMP_ZERO
    """The write may have further, unknown parents up to this timestamp.

    Either their tombstones and records are both gone, or the search gave up before it reached them. Versions
    that old must not be reported as having lost to a concurrent write.
    """
    record_count: int = 0
    """The approximate number of records that the key had before the write. It tells when to trim them."""


class CollectedParentFinder:
    def __init__(self, store: Store, group_commit: GroupCommit, horizon_state: GcHorizonState) -> None:
        self._store = store
        self._group_commit = group_commit
        self._rows = HistoryRows(group_commit)
        self._horizon_state = horizon_state

    def find(self, key: Key, written: VersionId, policy: Policy, *, include_staged: bool) -> Ancestry:
        """Search the records of ``key`` backwards from the new version ``written``.

        Pass ``include_staged`` if GC has removed the key's row in the uncommitted batch. GC saves a missing
        record as it removes a row, so the parent's record may be in that batch too.
        """
        start, _ = record_bounds(key)
        end = record_key(key, written, Source.WRITE)
        staged = self._search_staged(start, end) if include_staged else None
        stored, gave_up_at = self._search_stored(start, end)
        unknown_until = self._vanished_until(written, policy) if gave_up_at is None else gave_up_at
        candidates = [row_key for row_key in (staged, stored) if row_key is not None]
        if not candidates:
            return Ancestry(unknown_parents_until=unknown_until)
        newest = max(candidates)  # row keys sort by version
        stored_record = self._rows.find(newest).value
        # If the record has itself become a tombstone, its count is lost, and counting restarts with it.
        record_count = 1 if stored_record is None else record_count_of(stored_record.body)
        version, _ = version_of(newest)
        parent = Parent(version, had_value=False)  # it was deleted or expired, or GC would have kept it
        return Ancestry((parent,), unknown_until, record_count)

    def _vanished_until(self, written: VersionId, policy: Policy) -> Stamp:
        """Return the timestamp up to which a version may have lost both its tombstone and its record.

        If GC has collected tombstones up to 11:00 and the history is complete since 9:00, that is 9:00. Even
        if the search finds a parent from 8:00, the true parent may be a vanished version from 8:30.
        """
        tombstones_collected_until = self._horizon_state.latest.stable_stamp
        # Before ``complete_since_ms``, history was disabled or its records may have expired.
        records_missing_until = stamp_at(policy.complete_since_ms(stamp_ms(written.stamp)))
        return min(tombstones_collected_until, records_missing_until)

    def _search_staged(self, start: Key, end: Key) -> Key | None:
        staged = {row_key for row_key in self._group_commit.staged_keys() if start <= row_key < end}
        return self._first_applied(sorted(staged, reverse=True))

    def _search_stored(self, start: Key, end: Key) -> tuple[Key | None, Stamp | None]:
        """Return the parent's row key, if found, and the timestamp at which the search gave up, if it did."""
        for rows_max in PARENT_SCAN_ROWS:
            rows = self._store.scan(start, end, rows_max=rows_max, bytes_max=SCAN_BYTES, reverse=True)
            found = self._first_applied(row.key for row in rows)
            if found is not None or not rows:
                return found, None
            end = rows[-1].key
        oldest_examined, _ = version_of(end)
        return None, oldest_examined.stamp

    def _first_applied(self, row_keys: Iterable[Key]) -> Key | None:
        """Return the first of these records that describes a PUT or DELETE which this node has applied."""
        for row_key in row_keys:
            version, source = version_of(row_key)
            is_put_or_delete = source is not Source.SNAPSHOT  # a snapshot records increments or TTL changes
            if is_put_or_delete and self._group_commit.has_applied((version.dot,)):
                return row_key
        return None
