"""Wraps the write path, so that an operation and its history record go into the same commit.

Each operation is staged as usual. If that changed a key under a policy, a PUT or DELETE gets a record. A
touch that is no mere renewal gets a snapshot, and so does a counter's first increment, to show that the key
had no value before.

Other increments and renewals would use up the version limit, so their result is saved only with the next
recorded operation. For example, PUT 10, two increments by 1 and a touch that adds a TTL leave three records:
the 10, a snapshot of the 12, and a snapshot of the 12 with its TTL. The touch saves the last two.

A failure to record, for example because an old record is corrupt, does not fail the operation. It is logged,
and the result tells the client that the write ``is_unrecorded``.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp, timestamp_at, timestamp_ms
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.entry_versions import (
    initial_expiry_ms,
    is_renewal,
    snapshot_of,
    ttl_set_at,
    value_ends_ms,
    writes_in,
)
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import (
    Parent,
    Record,
    Retention,
    Source,
    VersionId,
    record_bounds,
    record_count_of,
    record_key,
    version_of,
)
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.history.history_rows import HistoryRow, HistoryRows
from kvgossip.replica.history.policy_table import PolicyTable
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.writes.datatypes.counter_writes import stage_increment
from kvgossip.replica.writes.datatypes.routing import stage_write
from kvgossip.replica.writes.datatypes.ttl_writes import stage_touch
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Increment, Touch, Write
from kvgossip.replica.writes.staging_area import SCAN_BYTES, PrefetchedRows
from kvgossip.store.interface import Store

LOGGED_KEY_BYTES_MAX = 80
TRIM_BATCH_DIVISOR = 4
"""Old versions are removed in batches, so a key stores up to a quarter more than its limit."""


class HistoryRecorder:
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
        self._group_commit = group_commit
        self._rows = HistoryRows(group_commit)
        self._collected_parents = CollectedParentFinder(store, group_commit, horizon_state)
        self._request_cleanup = request_cleanup
        self._table = table
        self._effects = effects
        self._node = node

    def stage_write(
        self, write: Write, now: Now, prefetched: PrefetchedRows
    ) -> Written | NoChange | Rejected:
        """Stage a write, and its record if a policy covers the key. Raises ``CorruptRowError``."""
        group_commit = self._group_commit
        policy = self._table.policies.find(write.key)
        old_data = group_commit.find(write.key, prefetched)
        # An absent row with a staged change is one that GC is removing. Test that now, because the write
        # below stages a change too.
        has_staged_removal = old_data is None and group_commit.has_staged(write.key)
        # Every new write takes a dot. A retry is answered with the dot of the original.
        dots_issued_before = group_commit.writer.issued_count
        outcome = stage_write(group_commit, write, now, group_commit.digest_seed, prefetched)
        if policy is None or not isinstance(outcome, Written):
            return outcome
        if group_commit.writer.issued_count == dots_issued_before:
            return outcome  # the retry of an earlier write gets no second record
        if write.value is None and group_commit.disk_full_reason is not None:
            # A record would use the space that this delete should free.
            return self._report_unrecorded(write, outcome, "the disk is full")
        version_id = VersionId(outcome.timestamp, outcome.dot)
        record = Record(version_id, Source.WRITE, write.value, policy.retention, self._node, write.account)
        try:
            old = None if old_data is None else decode_entry(write.key, old_data)
            self._record_write(write.key, record, old, policy, now, has_staged_removal=has_staged_removal)
        except (CorruptRowError, EncodingError) as error:
            return self._report_unrecorded(write, outcome, str(error))
        return outcome

    def stage_touch(self, touch: Touch, now: Now) -> Written | NoChange | Rejected:
        """Like ``stage_write``, for a touch."""
        policy = self._table.policies.find(touch.key)
        old_data = self._group_commit.find(touch.key)
        outcome = stage_touch(self._group_commit, touch, now)
        if policy is None or old_data is None or not isinstance(outcome, Written):
            return outcome
        version_id = VersionId(outcome.timestamp, outcome.dot)
        try:
            self._record_touch(touch, version_id, decode_entry(touch.key, old_data), policy, now)
        except (CorruptRowError, EncodingError) as error:
            return self._report_unrecorded(touch, outcome, str(error))
        return outcome

    def stage_increment(self, increment: Increment, now: Now) -> Written | Rejected:
        """Like ``stage_write``, for an increment. It gets a record only if the key was missing or deleted."""
        group_commit, key = self._group_commit, increment.key
        policy = self._table.policies.find(key)
        old_data = group_commit.find(key)
        has_staged_removal = old_data is None and group_commit.has_staged(key)
        dots_issued_before = group_commit.writer.issued_count
        outcome = stage_increment(group_commit, increment, now, self._effects)
        if policy is None or not isinstance(outcome, Written) or not outcome.created:
            return outcome
        is_retry = group_commit.writer.issued_count == dots_issued_before
        try:
            # Restarting an expired counter is left out, or a rate limiter would use up its versions.
            if not is_retry and (old_data is None or decode_entry(key, old_data).is_tombstone):
                self._record_new_counter(key, policy, now, has_staged_removal=has_staged_removal)
        except (CorruptRowError, EncodingError) as error:
            return self._report_unrecorded(increment, outcome, str(error))
        return outcome

    def _report_unrecorded(self, write: Write | Touch | Increment, outcome: Written, reason: str) -> Written:
        name = name_of(write.key)[:LOGGED_KEY_BYTES_MAX]
        account = write.account if isinstance(write, Write) else ""
        self._effects.count("history_unrecorded")
        self._effects.log("write-unrecorded", key=repr(name), account=account, reason=reason)
        return outcome._replace(is_unrecorded=True)

    # -- PUT and DELETE

    def _record_write(
        self, key: Key, new: Record, old: Entry | None, policy: Policy, now: Now, *, has_staged_removal: bool
    ) -> None:
        """Record the write ``new``, which has just replaced the entry ``old``. When B overwrites A:

        1. A is retired.
        2. The record of B is stored, with A as its parent. If A was incremented or touched after its PUT, the
           snapshot of the result is a second parent.
        3. If the key now has too many records, the background cleaner is asked to trim the oldest.

        ``has_staged_removal`` means that GC's removal of the key's row is not committed yet.
        """
        replaced = self._replaced_writes(key, old, new.retention)
        collected = Ancestry()
        if old is None or (key[0] == Kind.KV and not replaced):
            # The key is absent or consists of increments alone, so GC may have collected a PUT or DELETE.
            collected = self._collected_parents.find(key, new.id, policy, include_staged=has_staged_removal)
        snapshot = snapshot_of(old, now.wall_ms, new.retention)
        record_count = _retire_versions(self._rows, key, replaced, snapshot, now, successor=new)
        new = new._replace(
            parents=collected.parents + _as_parents(replaced, snapshot, now.wall_ms),
            unknown_parents_until=collected.unknown_parents_until,
        )
        if snapshot is None:  # otherwise the value has changed since its PUT, so ``new`` is no mere repeat
            new = new._replace(repeat_of=self._find_repeated(key, new, replaced))
        self._append(key, new, now, old_count=max(collected.record_count, record_count))

    def _replaced_writes(self, key: Key, old: Entry | None, retention: Retention) -> list[Record]:
        """Reconstruct the PUTs and DELETEs in ``old`` that the write just staged has replaced."""
        writes = writes_in(old, retention)
        if not isinstance(old, MvRegister):
            return writes
        # Siblings that have survived the write are concurrent with it, so they are not its parents.
        surviving_dots = decode_entry(key, self._group_commit.find(key) or b"").dots()
        return [write for write in writes if write.id.dot not in surviving_dots]

    def _find_repeated(self, key: Key, new: Record, replaced: list[Record]) -> VersionId | None:
        """If ``new`` is a repeat of its parent, return the first write in that series."""
        if len(new.parents) != 1:
            return None
        parent = new.parents[0].id
        if new.value is None:
            return self._find_repeated_delete(key, parent)
        old_value = replaced[0].value if replaced else None
        if old_value is None or not is_renewal(old_value, parent.timestamp, new.value, new.id.timestamp):
            return None
        stored = self._rows.find_record(key, parent, Source.WRITE)
        return parent if stored is None else stored.repeat_of or parent

    def _find_repeated_delete(self, key: Key, parent: VersionId) -> VersionId | None:
        # An expired value also leaves a tombstone, so only its record shows that the parent was a delete.
        stored = self._rows.find_record(key, parent, Source.WRITE)
        if stored is None or stored.value is not None:
            return None
        return stored.repeat_of or parent

    def _append(self, key: Key, new: Record, now: Now, *, old_count: int) -> None:
        """Steps 2 and 3: store the new record, and have old ones trimmed if necessary."""
        # ``old_count`` comes from a single parent, and so omits the others, such as a concurrent sibling or a
        # snapshot. Add one for each of those, and one for the new record.
        new_count = old_count + max(len(new.parents), 1)
        row = HistoryRow(record_key(key, new.id, Source.WRITE))
        self._rows.put_record(row, new._replace(record_count=new_count), initial_expiry_ms(new), now)
        self._effects.count("history_records")
        if _is_trim_due(old_count, new_count, new.retention.versions_max):
            self._request_cleanup(key)

    # -- touches and increments

    def _record_touch(self, touch: Touch, version: VersionId, old: Entry, policy: Policy, now: Now) -> None:
        """Save the states before and after a touch, unless it is a mere renewal.

        A PUT's record is set to expire when the PUT is replaced. A touch does not replace it, and so leaves
        that record alone.
        """
        assert isinstance(old, LwwRegister | CounterEntry)
        old_value = old.live(now.wall_ms)
        if old_value is None:
            return
        new_value = old_value._replace(expires_ms=touch.expires_ms)
        set_at, retention = ttl_set_at(old), policy.retention
        # Clearing the TTL of a value that has none changes nothing. But if the value is older than its
        # history, only a record can show that there was no TTL to remove.
        needs_proof = not touch.expires_ms and timestamp_ms(set_at) < policy.complete_since_ms(now.wall_ms)
        if is_renewal(old_value, set_at, new_value, version.timestamp) and not needs_proof:
            return
        keep_until_ms = timestamp_ms(version.timestamp) + retention.keep_ms
        parents = writes_in(old, retention)  # the 10 in the module's example
        before_touch = snapshot_of(old, now.wall_ms, retention)  # the 12; None if nothing followed the PUT
        if before_touch is not None:
            # If it is already stored, that copy lacks any older increment that has arrived late from a peer.
            self._rows.update_for_late_increments(touch.key, before_touch, keep_until_ms, now)
            self._rows.save_or_set_expiry(touch.key, before_touch, keep_until_ms, now)
            parents.append(before_touch)
        after_touch = Record(
            version,
            Source.SNAPSHOT,
            new_value,
            retention,
            self._node,
            parents=tuple(Parent(parent.id, had_value=parent.value is not None) for parent in parents),
            # When the value became 12. A point-in-time read must not return the 12 for an earlier time.
            last_increment_timestamp=parents[-1].last_increment_timestamp,
        )
        self._save_snapshot(touch.key, after_touch, keep_until_ms, now)

    def _record_new_counter(self, key: Key, policy: Policy, now: Now, *, has_staged_removal: bool) -> None:
        """Save a snapshot of the counter that was just staged."""
        counter = decode_entry(key, self._group_commit.find(key) or b"")
        snapshot = snapshot_of(counter, now.wall_ms, policy.retention)
        if snapshot is None:
            return
        parents = snapshot.parents
        if not parents:
            # GC may have removed the tombstone of an earlier value, so look for the parent in the history.
            found = self._collected_parents.find(key, snapshot.id, policy, include_staged=has_staged_removal)
            parents = found.parents
        keep_until_ms = timestamp_ms(snapshot.id.timestamp) + policy.retention.keep_ms
        self._save_snapshot(key, snapshot._replace(node=self._node, parents=parents), keep_until_ms, now)

    def _save_snapshot(self, key: Key, snapshot: Record, keep_until_ms: int, now: Now) -> None:
        """Store the snapshot of the operation that was just staged."""
        self._rows.save(key, snapshot, keep_until_ms, now)
        self._effects.count("history_records")
        # Unlike a PUT, a snapshot does not know how many records the key has, so the cleaner must count them.
        self._request_cleanup(key)


def _as_parents(writes: list[Record], snapshot: Record | None, wall_ms: int) -> tuple[Parent, ...]:
    if snapshot is None:
        return tuple([Parent(write.id, had_value=write.is_live(wall_ms)) for write in writes])
    is_live = snapshot.is_live(wall_ms)  # the TTL may have changed since the PUT
    return tuple(Parent(old.id, had_value=is_live and old.value is not None) for old in [*writes, snapshot])


def _is_trim_due(old_count: int, new_count: int, versions_max: int) -> bool:
    """Return True if the key is over its limit, and its count has crossed a multiple of the batch size."""
    batch_size = max(versions_max // TRIM_BATCH_DIVISOR, 1)
    return new_count > versions_max and new_count // batch_size > old_count // batch_size


def _retire_versions(
    rows: HistoryRows, key: Key, writes: list[Record], snapshot: Record | None, now: Now, *, successor: Record
) -> int:
    """Start the retention period of the versions that the write ``successor`` has replaced.

    ``writes`` are the replaced PUTs and DELETEs, and ``snapshot`` the result of any later increments or
    touches. The period counts from the overwrite, or from the value's expiry if that came first. A version
    without a record gets one, so even the first overwrite after history was enabled can be undone.

    Return the approximate number of records of the key, which saves reading these rows again.
    """
    overwritten_ms, keep_ms = timestamp_ms(successor.id.timestamp), successor.retention.keep_ms
    versions = list(writes)
    if snapshot is not None:
        # A stored copy of this snapshot may lack increments that have arrived from peers since.
        rows.update_for_late_increments(key, snapshot, overwritten_ms + keep_ms, now)
        versions.append(snapshot)
    record_count = 0
    for version in versions:
        ended_ms = _visible_until_ms(version, snapshot, overwritten_ms, now)
        row = rows.find_live_row(key, version, now)
        if row is None:
            rows.save(key, version, ended_ms + keep_ms, now)
        else:
            # ``ended_ms`` can be too early. A value that was PUT at 1:00 and expired at 5:00 becomes a
            # tombstone with the PUT's timestamp, so to a write at 6:00 it looks like a DELETE at 1:00. Its
            # record already has the right expiry, 5:00 tomorrow. An expiry between 1:00 tomorrow and 6:00
            # tomorrow is therefore left as it is.
            rows.clamp_expiry(row, now, earliest_ms=ended_ms + keep_ms, latest_ms=overwritten_ms + keep_ms)
        record_count = max(record_count, _running_count(row))
    return record_count


def _visible_until_ms(version: Record, snapshot: Record | None, overwritten_ms: int, now: Now) -> int:
    """Return the time of the overwrite or, if the value was already gone, of its deletion or expiry."""
    final_state = snapshot or version  # the TTL may have changed since the PUT
    if final_state.is_live(now.wall_ms):
        return overwritten_ms
    deleted_or_expired_ms = value_ends_ms(final_state)
    assert deleted_or_expired_ms is not None
    return deleted_or_expired_ms


def _running_count(row: HistoryRow | None) -> int:
    """Each record carries the number of records up to itself. Without a stored one, counting starts at 1."""
    return 1 if row is None or row.value is None else record_count_of(row.value.body)


# -- the parent of a write to a key without a row


PARENT_SCAN_ROWS = (1, 8, 64)
"""The sizes of the successive scans for the parent. After the last one, the search gives up."""


class Ancestry(NamedTuple):
    """What a write has replaced."""

    parents: tuple[Parent, ...] = ()
    unknown_parents_until: Timestamp = TIMESTAMP_ZERO
    """As in ``Record``. It also covers the records that the search gave up on before it reached them."""
    record_count: int = 0
    """The approximate number of records that the key had before the write. It tells when to trim them."""


class CollectedParentFinder:
    """Finds the version that a write replaces when the key has no row.

    If a key is deleted, collected and written again, only its history still shows the delete. Unless that
    becomes the parent, it is taken to have lost to a concurrent write. The search takes the newest record
    whose write this node has applied, because a local write cannot have replaced one that is on its way.
    """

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

    def _vanished_until(self, written: VersionId, policy: Policy) -> Timestamp:
        """Return the timestamp up to which a version may have lost both its tombstone and its record.

        If GC has collected tombstones up to 11:00 and the history is complete since 9:00, that is 9:00. Even
        if the search finds a parent from 8:00, the true parent may be a vanished version from 8:30.
        """
        tombstones_collected_until = self._horizon_state.latest.stable_timestamp
        # Before ``complete_since_ms``, history was disabled or its records may have expired.
        records_missing_until = timestamp_at(policy.complete_since_ms(timestamp_ms(written.timestamp)))
        return min(tombstones_collected_until, records_missing_until)

    def _search_staged(self, start: Key, end: Key) -> Key | None:
        staged = {row_key for row_key in self._group_commit.staged_keys() if start <= row_key < end}
        return self._first_applied(sorted(staged, reverse=True))

    def _search_stored(self, start: Key, end: Key) -> tuple[Key | None, Timestamp | None]:
        """Return the parent's row key, if found, and the timestamp at which the search gave up, if it did."""
        for rows_max in PARENT_SCAN_ROWS:
            rows = self._store.scan(start, end, rows_max=rows_max, bytes_max=SCAN_BYTES, reverse=True)
            found = self._first_applied(row.key for row in rows)
            if found is not None or not rows:
                return found, None
            end = rows[-1].key
        oldest_examined, _ = version_of(end)
        return None, oldest_examined.timestamp

    def _first_applied(self, row_keys: Iterable[Key]) -> Key | None:
        """Return the first of these records that describes a PUT or DELETE which this node has applied."""
        for row_key in row_keys:
            version, source = version_of(row_key)
            is_put_or_delete = source is not Source.SNAPSHOT
            if is_put_or_delete and self._group_commit.has_applied((version.dot,)):
                return row_key
        return None
