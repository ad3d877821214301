"""Stages the history record of a PUT or DELETE in the same commit as the write.

A *record* is the row that stores one version of a key, and its *parents* are the versions that it replaced
(``model/history/record.py``). The write also starts the *retention period* of each parent, by giving its
record a TTL of ``keep_ms``. A parent without a record gets a *backfilled* one (``Source.LATE``),
reconstructed from the entry that is being overwritten. Even the first overwrite after history was enabled can
therefore be undone.

If a key's tombstone was garbage-collected, no row identifies the parent of the next write. The parent is then
the newest record whose write this node has seen. However, a write and its record replicate separately, so
this node may collect a tombstone before the record of that delete arrives. ``on_collected`` then backfills
the record, so that the next write can find its parent.

Deletes are not recorded while the disk is full, since a record would use the space that they should free.
"""

from collections.abc import Callable, Iterable

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at, stamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.entry_versions import snapshot_of, value_ends_ms, writes_in
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import (
    Parent,
    Record,
    Source,
    VersionId,
    depth_of,
    record_bounds,
    record_key,
    version_of,
)
from kvgossip.model.ids import Key, Kind
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.history.record_rows import HistoryRow, RecordRows
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import NoChange, Rejected, Written
from kvgossip.node.write_path.group_commit import SCAN_BYTES, GroupCommit, PrefetchedRows
from kvgossip.node.write_path.operations import Write
from kvgossip.node.write_path.register_writes import stage_write
from kvgossip.store.interface import Store

TRIM_BATCH_DIVISOR = 4
"""Old versions are removed in batches, so a key stores up to a quarter more than its limit."""
PARENT_SCAN_ROWS = (1, 8, 64)
"""The sizes of the successive scans for the record of a garbage-collected parent."""


class HistoryRecorder:
    """Wraps the write path for the keys that a history policy covers."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        table: PolicyTable,
        effects: EffectQueue,
        *,
        node: str,
        request_cleanup: Callable[[Key], None],
    ) -> None:
        """``node`` names this node in its records. ``request_cleanup`` has a key's oldest records trimmed."""
        self._store = store
        self._group_commit = group_commit
        self._rows = RecordRows(group_commit)
        self._horizon_state = horizon_state
        self._table = table
        self._effects = effects
        self._node = node
        self._request_cleanup = request_cleanup

    def stage_write(
        self, write: Write, now: Now, prefetched: PrefetchedRows
    ) -> Written | NoChange | Rejected:
        """Stage a write, and its record if a policy covers the key. Raises ``CorruptRowError``.

        A write that issues no new dot is the retry of an earlier write, and gets no second record.
        """
        group_commit, policy = self._group_commit, self._table.policies.find(write.key)
        replaced, issued_count = group_commit.find(write.key, prefetched), group_commit.writer.issued_count
        is_being_collected = replaced is None and group_commit.has_staged(write.key)
        outcome = stage_write(group_commit, write, now, group_commit.digest_seed, prefetched)
        if (
            policy is None
            or not isinstance(outcome, Written)
            or group_commit.writer.issued_count == issued_count
        ):
            return outcome
        reason = "the disk is full"
        if write.value is not None or group_commit.disk_full_reason is None:
            version = VersionId(outcome.stamp, outcome.dot)
            record = Record(version, Source.WRITE, write.value, policy.retention, self._node, write.account)
            try:
                self._record(write.key, record, replaced, policy, now, is_being_collected=is_being_collected)
                return outcome
            except (CorruptRowError, EncodingError) as error:
                reason = str(error)
        self._effects.count("history_unrecorded")
        self._effects.log("write-unrecorded", key=repr(write.key[1:81]), account=write.account, reason=reason)
        return outcome._replace(is_unrecorded=True)

    def on_collected(self, key: Key, entry: Entry, now: Now) -> None:
        """Backfill missing records of a row that is being collected. Raises ``CorruptRowError``."""
        policy = self._table.policies.find(key) if key[0] == Kind.KV else None
        if policy is None or self._group_commit.disk_full_reason is not None:
            return
        for backfill in writes_in(entry, policy.retention):
            expires_ms = value_ends_ms(backfill) + policy.retention.keep_ms
            rows = [
                self._rows.find(record_key(key, backfill.id, source))
                for source in (Source.WRITE, Source.LATE)
            ]
            if expires_ms > now.wall_ms and all(row.entry is None for row in rows):
                self._rows.put_record(rows[1], backfill, expires_ms, now)

    def _record(
        self,
        key: Key,
        record: Record,
        replaced: bytes | None,
        policy: Policy,
        now: Now,
        *,
        is_being_collected: bool,
    ) -> None:
        """Stage ``record``, linked to its parents. ``replaced`` is the key's encoded entry before the write.

        If increments or TTL changes have altered the old value since its PUT, the result is recorded too, as
        a *snapshot*. ``depth`` estimates how many records the key has had, so that trimming needs no count.
        ``is_being_collected`` means that GC has just removed the key's old row, and that removal is not
        committed yet.
        """
        retention = record.retention
        old = None if replaced is None else decode_entry(key, replaced)
        versions, snapshot = writes_in(old, retention), snapshot_of(old, now.wall_ms, retention)
        if isinstance(old, MvRegister):
            # Siblings that have survived the write are concurrent with it, so they are not its parents.
            remaining_dots = decode_entry(key, self._group_commit.find(key) or b"").dots()
            versions = [version for version in versions if version.id.dot not in remaining_dots]
        parents: list[Parent] = []
        floor, depth, latest_ms = STAMP_ZERO, 0, stamp_ms(record.id.stamp) + retention.keep_ms
        if not versions and key[0] == Kind.KV:
            found, floor, depth = self._find_collected_parent(
                key, record, policy, is_being_collected=is_being_collected
            )
            parents += found
        for version in versions if snapshot is None else (*versions, snapshot):
            # Retention counts from when the version stopped being visible. For a delete or an expired value
            # (``was_inactive``), that time has already passed. Otherwise it is the time of this write.
            was_inactive = snapshot is None and (
                version.value is None or version.value.is_expired(now.wall_ms)
            )
            stopped_ms = value_ends_ms(version) if was_inactive else stamp_ms(record.id.stamp)
            depth = max(depth, self._supersede(key, version, stopped_ms + retention.keep_ms, latest_ms, now))
            parents.append(Parent(version.id, version.value is not None and not was_inactive))
        # Keep the fields up to ``account``, and fill in ``parents``, ``floor`` and ``depth``.
        record = Record(*record[:6], tuple(parents), floor, depth + max(len(parents), 1))
        # This is 0 for a value without a TTL, whose record does not expire while it is current.
        end_ms = value_ends_ms(record)
        row = HistoryRow(record_key(key, record.id, Source.WRITE))
        self._rows.put_record(row, record, end_ms and end_ms + retention.keep_ms, now)
        self._effects.count("history_records")
        batch = max(retention.versions_max // TRIM_BATCH_DIVISOR, 1)
        # Over the limit, request a trim each time the depth crosses a multiple of ``batch``.
        if record.depth > retention.versions_max and record.depth // batch > depth // batch:
            self._request_cleanup(key)

    def _supersede(self, key: Key, version: Record, expires_ms: int, latest_ms: int, now: Now) -> int:
        """Set the expiry of a replaced version's record, backfilling it if needed. Return its depth.

        ``version`` was reconstructed from the replaced entry, which can make ``expires_ms`` too early.
        Suppose that a value was written at 1:00 and expired at 5:00. GC turns it into a tombstone that still
        has the timestamp 1:00, so the caller counts retention from 1:00. The stored record correctly counts
        from 5:00. A stored record therefore keeps a later expiry, up to ``latest_ms``, which is a full
        retention period after the new write.
        """
        # A reconstructed PUT or DELETE is always marked ``LATE``, but its original record may exist.
        sources = (Source.WRITE, Source.LATE) if version.source is Source.LATE else (version.source,)
        for source in sources:
            row = self._rows.find(record_key(key, version.id, source))
            value = row.value
            if value is not None and not value.is_expired(now.wall_ms):
                expires_ms = max(expires_ms, min(value.expires_ms or latest_ms, latest_ms))
                if value.expires_ms != expires_ms:
                    self._rows.expire_at(row, expires_ms, now)
                return depth_of(value.body)
        if expires_ms > now.wall_ms:
            # There is no live record, so backfill one. Omit the value if an operator has erased (purged) the
            # key's history since that value was written.
            is_purged = version.value_stamp < self._rows.purged_before(key)
            self._rows.put_record(row, version.purged() if is_purged else version, expires_ms, now)
        return 1

    def _find_collected_parent(
        self, key: Key, record: Record, policy: Policy, *, is_being_collected: bool
    ) -> tuple[list[Parent], Stamp, int]:
        """For a write to a key without a row, return its parents, ``Record.floor`` and the parent's depth.

        The *floor* is the timestamp up to which the write may also have replaced versions that this node no
        longer knows, because both their tombstones and their records are gone. If the search gives up early,
        the floor is where it stopped.
        """
        start, end = record_bounds(key)[0], record_key(key, record.id, Source.WRITE)
        complete_since = stamp_at(policy.complete_since_ms(stamp_ms(record.id.stamp)))
        # A version can have vanished only if it is old enough for both: tombstones are collected up to the GC
        # horizon's ``until``, and records may be missing before ``complete_since``.
        floor = min(self._horizon_state.latest.until, complete_since)
        if is_being_collected:  # its backfilled record is not committed yet
            staged = sorted(
                {row_key for row_key in self._group_commit.staged_keys() if start <= row_key < end}
            )
        else:
            staged = []
        # Row keys sort by version, so the greatest is the newest. The empty key stands for "none found".
        best = self._newest_seen(reversed(staged))
        for rows_max in PARENT_SCAN_ROWS:
            rows = self._store.scan(start, end, rows_max=rows_max, bytes_max=SCAN_BYTES, reverse=True)
            found = self._newest_seen(row.key for row in rows)
            if found or not rows:
                best = max(best, found)
                break
            end = rows[-1].key
        else:
            floor = version_of(end)[0].stamp
        if not best:
            return [], floor, 0
        value = self._rows.find(best).value
        depth = 1 if value is None else depth_of(value.body)
        return [Parent(version_of(best)[0], had_value=False)], floor, depth

    def _newest_seen(self, row_keys: Iterable[Key]) -> Key:
        """The first of these records whose write this node has seen; empty if there is none."""
        for row_key in row_keys:
            version, source = version_of(row_key)
            if source is not Source.SNAPSHOT and self._group_commit.has_applied((version.dot,)):
                return row_key
        return Key(b"")
