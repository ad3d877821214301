"""Adds a PUT or DELETE to the key's version history, in the same commit as the write.

Each version of a key is described by a ``Record``, in a row of its own. When a write B overwrites A:

1. The record of A gets a TTL, the retention period (``keep_ms``). If A has no record, one is made from the
   overwritten entry, so even the first overwrite after history was enabled can be undone.
2. The record of B is stored. It names A as its *parent*.
3. If the key now has too many records, the background cleaner is asked to trim the oldest. Each record
   carries an approximate running ``record_count``, which saves counting rows.

If A was incremented or given another TTL after its PUT, the resulting value is a further version, a
*snapshot*. B then replaces both.
"""

from collections.abc import Callable

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.entry_versions import initial_expiry_ms, value_ends_ms, writes_in
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Parent, Record, Retention, Source, VersionId, record_key
from kvgossip.model.history.record_encoding import record_count_of
from kvgossip.model.history.renewal import is_renewal
from kvgossip.model.history.snapshot import snapshot_of
from kvgossip.model.ids import Key, Kind
from kvgossip.node.history.collected_parent import Ancestry, CollectedParentFinder
from kvgossip.node.history.history_rows import HistoryRow
from kvgossip.node.history.record_rows import RecordRows
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit

TRIM_BATCH_DIVISOR = 4
"""Old versions are removed in batches, so a key stores up to a quarter more than its limit."""


class WriteRecorder:
    def __init__(
        self,
        group_commit: GroupCommit,
        collected_parents: CollectedParentFinder,
        effects: EffectQueue,
        *,
        request_cleanup: Callable[[Key], None],
    ) -> None:
        self._group_commit = group_commit
        self._records = RecordRows(group_commit)
        self._collected_parents = collected_parents
        self._effects = effects
        self._request_cleanup = request_cleanup

    def record(
        self, key: Key, new: Record, old: Entry | None, policy: Policy, now: Now, *, has_staged_removal: bool
    ) -> None:
        """Record the write ``new``, which has just replaced the entry ``old``.

        ``has_staged_removal`` means that GC has removed the key's row, but that this is not committed yet.
        """
        replaced = self._replaced_writes(key, old, new.retention)
        has_only_increments = key[0] == Kind.KV and not replaced
        ancestry = Ancestry()
        if old is None or has_only_increments:
            # GC may have removed an earlier PUT or DELETE, so look for the parent in the history.
            ancestry = self._collected_parents.find(key, new.id, policy, include_staged=has_staged_removal)
        snapshot = snapshot_of(old, now.wall_ms, new.retention)
        retired_parents, retired_count = self._retire(key, replaced, snapshot, now, new=new)
        parents = list(ancestry.parents) + retired_parents
        new = new._replace(parents=tuple(parents), unknown_parents_until=ancestry.unknown_parents_until)
        if snapshot is None:  # otherwise the value has changed since its PUT, so ``new`` is no mere repeat
            new = new._replace(repeat_of=self._find_repeated(key, new, replaced))
        self._append(key, new, now, old_count=max(ancestry.record_count, retired_count))

    def _replaced_writes(self, key: Key, old: Entry | None, retention: Retention) -> list[Record]:
        """Reconstruct the PUTs and DELETEs in ``old`` that the write just staged has replaced."""
        writes = writes_in(old, retention)
        if not isinstance(old, MvRegister):
            return writes
        # Siblings that have survived the write are concurrent with it, so they are not its parents.
        surviving_dots = decode_entry(key, self._group_commit.find(key) or b"").dots()
        return [write for write in writes if write.id.dot not in surviving_dots]

    def _retire(
        self, key: Key, writes: list[Record], snapshot: Record | None, now: Now, *, new: Record
    ) -> tuple[list[Parent], int]:
        """Step 1: give the replaced versions a TTL. Return them as parents, and their highest record count.

        Retention counts from when a value stopped being visible: its overwrite, or an earlier expiry.
        """
        versions = list(writes)
        if snapshot is not None:
            self._records.update_for_late_increments(key, snapshot, _retention_end_ms(new), now)
            versions.append(snapshot)
        parents, old_count = [], 0
        for version in versions:
            last_state = snapshot or version  # a snapshot has the value's latest TTL
            was_live = last_state.is_live(now.wall_ms)
            ended_ms = stamp_ms(new.id.stamp) if was_live else value_ends_ms(last_state)
            stored = self._start_retention(key, version, now, ended_ms=ended_ms, successor=new)
            parents.append(Parent(version.id, had_value=was_live and version.value is not None))
            old_count = max(old_count, 1 if stored is None else record_count_of(stored.body))
        return parents, old_count

    def _start_retention(
        self, key: Key, version: Record, now: Now, *, ended_ms: int, successor: Record
    ) -> Value | None:
        """Keep a replaced version for one period from ``ended_ms``. Return its existing record, if any."""
        keep_until_ms = ended_ms + successor.retention.keep_ms
        row = self._records.find_live_row(key, version, now)
        if row is None:
            self._records.save(key, version, keep_until_ms, now)
            return None
        # Suppose that a value is written at 1:00, expires at 5:00 and is overwritten at 6:00. By then GC has
        # left only a tombstone dated 1:00, so ``ended_ms`` is too early. The stored record correctly counts
        # its period from 5:00, so any period that starts between 1:00 and 6:00 is left as it is.
        self._records.clamp_expiry(
            row, now, earliest_ms=keep_until_ms, latest_ms=_retention_end_ms(successor)
        )
        return row.value

    def _find_repeated(self, key: Key, new: Record, replaced: list[Record]) -> VersionId | None:
        """If ``new`` only repeats its parent, return the first write in that run of equal writes.

        Repeats do not count toward the limit on versions, so a periodic job cannot evict earlier values.
        """
        if len(new.parents) != 1:
            return None
        parent = new.parents[0].id
        if new.value is None:
            return self._find_repeated_delete(key, parent)
        # A PUT is a repeat if it writes the same value, and at most renews the TTL.
        old_value = replaced[0].value if replaced else None
        if old_value is None or not is_renewal(old_value, parent.stamp, new.value, new.id.stamp):
            return None
        stored = self._records.find(key, parent, Source.WRITE)
        return parent if stored is None else stored.repeat_of or parent

    def _find_repeated_delete(self, key: Key, parent: VersionId) -> VersionId | None:
        # An expired value also leaves a tombstone, so only its record shows that the parent was a delete.
        stored = self._records.find(key, parent, Source.WRITE)
        if stored is None or stored.value is not None:
            return None
        return stored.repeat_of or parent

    def _append(self, key: Key, new: Record, now: Now, *, old_count: int) -> None:
        """Steps 2 and 3: store the new record, and have old ones trimmed if necessary."""
        # Count the new record, plus one for each parent beyond the first, such as a sibling or a snapshot.
        new_count = old_count + max(len(new.parents), 1)
        row = HistoryRow(record_key(key, new.id, Source.WRITE))
        self._records.put(row, new._replace(record_count=new_count), initial_expiry_ms(new), now)
        self._effects.count("history_records")
        if _is_trim_due(old_count, new_count, new.retention.versions_max):
            self._request_cleanup(key)


def _retention_end_ms(successor: Record) -> int:
    """Return the time beyond which no version that ``successor`` replaced is kept."""
    return stamp_ms(successor.id.stamp) + successor.retention.keep_ms


def _is_trim_due(old_count: int, new_count: int, versions_max: int) -> bool:
    """Return True if the key is over its limit, and its count has crossed a multiple of the batch size."""
    batch_size = max(versions_max // TRIM_BATCH_DIVISOR, 1)
    return new_count > versions_max and new_count // batch_size > old_count // batch_size
