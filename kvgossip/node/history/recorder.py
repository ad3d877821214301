"""Adds each PUT or DELETE to the key's version history, in the same commit as the write.

Each *version* of a key is described by a ``Record`` (``model/history/record.py``), which is stored in a row
of its own and identified by a ``VersionId``. When a write B overwrites A, the recorder does three things:

1. It gives the record of A a TTL, the policy's retention period (``keep_ms``). If A has no record, one is
   backfilled from the overwritten entry, so even the first overwrite after history was enabled can be undone.
   A backfilled record is marked ``Source.LATE``, and has a different row from an original (``Source.WRITE``).
2. It stages the record of B, which names A as its parent.
3. If the key now has too many versions, it asks the background cleaner to trim the oldest.

Increments and *touches* (changes of the TTL alone) are recorded only in some cases, as a *snapshot* of the
resulting value (``snapshot_recorder.py``).

A *policy* switches history on for a key prefix. To *stage* a row is to add it to the next commit.
"""

from collections.abc import Callable

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.entry_versions import (
    initial_expiry_ms,
    is_renewal,
    snapshot_of,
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
    record_key,
)
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.history.collected_parent import Ancestry, CollectedParentFinder
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.history.record_rows import HistoryRow, RecordRows
from kvgossip.node.history.snapshot_recorder import SnapshotRecorder
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import NoChange, Rejected, Written
from kvgossip.node.write_path.counter_writes import stage_increment, stage_touch
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import Increment, Touch, Write
from kvgossip.node.write_path.register_writes import stage_write
from kvgossip.node.write_path.staging_area import PrefetchedRows
from kvgossip.store.interface import Store

TRIM_BATCH_DIVISOR = 4
"""Old versions are removed in batches, so a key stores up to a quarter more than its limit."""
LOGGED_KEY_BYTES_MAX = 80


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
        self._group_commit = group_commit
        self._rows = RecordRows(group_commit)
        self._collected_parents = CollectedParentFinder(store, group_commit, horizon_state)
        self._snapshots = SnapshotRecorder(
            group_commit, self._collected_parents, effects, node=node, request_cleanup=request_cleanup
        )
        self._table = table
        self._effects = effects
        self._node = node
        self._request_cleanup = request_cleanup

    def stage_write(
        self, write: Write, now: Now, prefetched: PrefetchedRows
    ) -> Written | NoChange | Rejected:
        """Stage a write, and its record if a policy covers the key. Raises ``CorruptRowError``."""
        group_commit = self._group_commit
        policy = self._table.policies.find(write.key)
        old_data = group_commit.find(write.key, prefetched)
        # An absent row with a staged change is one that GC is removing. Test that now, because the write
        # below stages a change too.
        is_being_collected = old_data is None and group_commit.has_staged(write.key)
        # Every new write takes a dot (write ID). A retry is answered with the dot of the original.
        dots_issued_before = group_commit.writer.issued_count
        outcome = stage_write(group_commit, write, now, group_commit.digest_seed, prefetched)
        if policy is None or not isinstance(outcome, Written):
            return outcome
        if group_commit.writer.issued_count == dots_issued_before:
            return outcome  # the retry of an earlier write gets no second record
        if write.value is None and group_commit.disk_full_reason is not None:
            # A record would use the space that this delete should free.
            return self._report_unrecorded(write, outcome, "the disk is full")
        version_id = VersionId(outcome.stamp, outcome.dot)
        record = Record(version_id, Source.WRITE, write.value, policy.retention, self._node, write.account)
        try:
            self._record(write.key, record, old_data, policy, now, is_being_collected=is_being_collected)
        except (CorruptRowError, EncodingError) as error:
            return self._report_unrecorded(write, outcome, str(error))
        return outcome

    def stage_touch(self, touch: Touch, now: Now) -> Written | NoChange | Rejected:
        """Like ``stage_write``, for a change of the TTL of a ``kv`` key."""
        policy = self._table.policies.find(touch.key)
        old_data = self._group_commit.find(touch.key)
        outcome = stage_touch(self._group_commit, touch, now)
        if policy is None or old_data is None or not isinstance(outcome, Written):
            return outcome
        version_id = VersionId(outcome.stamp, outcome.dot)
        try:
            self._snapshots.record_touch(
                touch, version_id, decode_entry(touch.key, old_data), policy.retention, now
            )
        except (CorruptRowError, EncodingError) as error:
            return self._report_unrecorded(touch, outcome, str(error))
        return outcome

    def stage_increment(self, increment: Increment, now: Now) -> Written | Rejected:
        """Like ``stage_write``, for an increment. It gets a record only if the key was missing or deleted."""
        group_commit, key = self._group_commit, increment.key
        policy = self._table.policies.find(key)
        old_data = group_commit.find(key)
        dots_issued_before = group_commit.writer.issued_count
        outcome = stage_increment(group_commit, increment, now, self._effects)
        if policy is None or not isinstance(outcome, Written) or not outcome.created:
            return outcome
        is_retry = group_commit.writer.issued_count == dots_issued_before
        try:
            # Restarting an expired counter is left out, or a rate limiter would use up its versions.
            if not is_retry and (old_data is None or decode_entry(key, old_data).is_tombstone):
                self._snapshots.record_new_counter(key, policy, now)
        except (CorruptRowError, EncodingError) as error:
            return self._report_unrecorded(increment, outcome, str(error))
        return outcome

    def _report_unrecorded(self, write: Write | Touch | Increment, outcome: Written, reason: str) -> Written:
        name = name_of(write.key)[:LOGGED_KEY_BYTES_MAX]
        account = write.account if isinstance(write, Write) else ""
        self._effects.count("history_unrecorded")
        self._effects.log("write-unrecorded", key=repr(name), account=account, reason=reason)
        return outcome._replace(is_unrecorded=True)

    def _record(
        self,
        key: Key,
        record: Record,
        old_data: bytes | None,
        policy: Policy,
        now: Now,
        *,
        is_being_collected: bool,
    ) -> None:
        """Stage ``record``, linked to its parents. ``old_data`` is the key's previous entry, encoded.

        ``is_being_collected`` means that GC's removal of the key's row is not committed yet. GC may have
        staged the parent's record along with it, so the search for the parent must include staged rows.
        """
        retention = record.retention
        old = None if old_data is None else decode_entry(key, old_data)
        replaced = self._replaced_writes(key, old, retention)
        # If the key has no row, or is a ``kv`` counter made of increments alone, no PUT or DELETE is stored.
        # There may have been one that GC has removed, so look for the parent in the history.
        ancestry = Ancestry()
        if old is None or (not replaced and key[0] == Kind.KV):
            ancestry = self._collected_parents.find(
                key, record.id, policy, is_being_collected=is_being_collected
            )
        # If increments or TTL changes have altered the old value since its PUT, their result is kept too.
        snapshot = snapshot_of(old, now.wall_ms, retention)
        if snapshot is not None:
            # If this snapshot is already stored, add any increments that have arrived since.
            self._snapshots.correct(key, snapshot, _retention_end_ms(record), now)
            replaced.append(snapshot)

        # The *depth* estimates how many records the key has had, which saves counting their rows.
        parents, old_depth = list(ancestry.parents), ancestry.record_count
        for version in replaced:
            parent, depth = self._retire(key, version, now, final=snapshot or version, successor=record)
            parents.append(parent)
            old_depth = max(old_depth, depth)
        # Count the new record, plus one for each parent beyond the first, such as a sibling or a snapshot.
        new_depth = old_depth + max(len(parents), 1)

        # ``floor`` is the timestamp up to which the write may have replaced versions that GC has removed.
        record = record._replace(
            parents=tuple(parents),
            unknown_parents_until=ancestry.unknown_parents_until,
            record_count=new_depth,
        )
        record = record._replace(repeat_of=self._find_repeated(key, record, replaced))
        row = HistoryRow(record_key(key, record.id, Source.WRITE))
        self._rows.put_record(row, record, initial_expiry_ms(record), now)
        self._effects.count("history_records")
        if _is_trim_due(old_depth, new_depth, retention.versions_max):
            self._request_cleanup(key)

    def _retire(
        self, key: Key, version: Record, now: Now, *, final: Record, successor: Record
    ) -> tuple[Parent, int]:
        """Start the retention period of a replaced version. Return it as a parent, with its depth.

        * ``version`` is the replaced version, whose record gets a TTL.
        * ``final`` says when its value expires. It is the snapshot if there is one, since that reflects later
          changes of the TTL, and otherwise ``version`` again.
        * ``successor`` is the new write, which supplies the time of the overwrite and the retention period.

        Retention counts from when the value stopped being visible. With a period of one day, a value that
        expired at 5:00 and is overwritten at 6:00 has its record kept until 5:00 tomorrow.
        """
        written_ms = stamp_ms(successor.id.stamp)
        had_ended = final.value is None or final.value.is_expired(now.wall_ms)
        ended_ms = value_ends_ms(final) if had_ended else written_ms
        # The record's expiry is given as a range, because ``ended_ms`` can be too early: GC turns an expired
        # value into a tombstone with the time of its PUT. A stored record still has the right expiry, and
        # keeps it if it is in the range. A backfilled record gets the minimum.
        keep_until_ms_min = ended_ms + successor.retention.keep_ms
        keep_until_ms_max = _retention_end_ms(successor)
        depth = self._rows.start_retention(key, version, keep_until_ms_min, keep_until_ms_max, now)
        return Parent(version.id, had_value=version.value is not None and not had_ended), depth

    def _replaced_writes(self, key: Key, old: Entry | None, retention: Retention) -> list[Record]:
        """Reconstruct the PUTs and DELETEs in ``old`` that the write just staged has replaced."""
        writes = writes_in(old, retention)
        if not isinstance(old, MvRegister):
            return writes
        # Siblings that have survived the write are concurrent with it, so they are not its parents.
        surviving_dots = decode_entry(key, self._group_commit.find(key) or b"").dots()
        return [write for write in writes if write.id.dot not in surviving_dots]

    def _find_repeated(self, key: Key, record: Record, replaced: list[Record]) -> VersionId | None:
        """If ``record`` repeats the only version that it replaces, return the first write of their series.

        A *repeat* writes the same value again, at most renewing its TTL, or deletes a deleted key. Repeats do
        not count toward the limit on versions, so a periodic job cannot evict earlier values.
        """
        if len(record.parents) != 1 or any(version.source is Source.SNAPSHOT for version in replaced):
            return None
        parent = record.parents[0].id
        if record.value is not None:
            old_value = replaced[0].value if replaced else None
            if old_value is None or not is_renewal(old_value, parent.stamp, record.value, record.id.stamp):
                return None
        stored = self._rows.find_record(key, parent, Source.WRITE)
        # An expired value also leaves a tombstone, so only its record shows that the parent was a delete.
        if record.value is None and (stored is None or stored.value is not None):
            return None
        if stored is not None and stored.repeat_of is not None:
            return stored.repeat_of
        return parent


def _retention_end_ms(successor: Record) -> int:
    """Return the time beyond which no version that ``successor`` replaced is kept."""
    return stamp_ms(successor.id.stamp) + successor.retention.keep_ms


def _is_trim_due(old_depth: int, new_depth: int, versions_max: int) -> bool:
    """Return True if the key is over its limit, and its depth has crossed a multiple of the batch size."""
    batch_size = max(versions_max // TRIM_BATCH_DIVISOR, 1)
    return new_depth > versions_max and new_depth // batch_size > old_depth // batch_size
