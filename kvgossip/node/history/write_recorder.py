"""Adds a PUT or DELETE to the key's version history, in the same commit as the write.

Each version of a key is described by a ``Record``, in a row of its own. When a write B overwrites A:

1. A is *retired*: its record is set to expire after the retention period (``retirement.py``).
2. The record of B is stored. It names A as its *parent*.
3. If the key now has too many records, the background cleaner is asked to trim the oldest. Each record
   carries an approximate running ``record_count``, which saves counting rows.

Parents are found in the overwritten entry or, if GC has already collected A, in the history. If the history
is incomplete, B's record notes up to what time it may have unknown parents (``unknown_parents_until``).

If A was incremented or given another TTL after its PUT, the resulting value is a further version, a
*snapshot*. B then has both as parents.
"""

from collections.abc import Callable

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.entry_versions import initial_expiry_ms, writes_in
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Parent, Record, Retention, Source, VersionId, record_key
from kvgossip.model.history.renewal import is_renewal
from kvgossip.model.history.snapshot import snapshot_of
from kvgossip.model.ids import Key, Kind
from kvgossip.node.history.collected_parent import Ancestry, CollectedParentFinder
from kvgossip.node.history.history_rows import HistoryRow
from kvgossip.node.history.record_rows import RecordRows
from kvgossip.node.history.retirement import retire_versions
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

        ``has_staged_removal`` means that GC's removal of the key's row is not committed yet. GC may have
        saved the parent's record along with it, so the search must then include uncommitted records.
        """
        replaced = self._replaced_writes(key, old, new.retention)
        collected = Ancestry()
        if old is None or (key[0] == Kind.KV and not replaced):
            # The key is absent or consists of increments alone, so GC may have collected a PUT or DELETE.
            collected = self._collected_parents.find(key, new.id, policy, include_staged=has_staged_removal)
        snapshot = snapshot_of(old, now.wall_ms, new.retention)
        record_count = retire_versions(self._records, key, replaced, snapshot, now, successor=new)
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
        # ``old_count`` comes from a single parent, and so omits the others, such as a concurrent sibling or a
        # snapshot. Add one for each of those, and one for the new record.
        new_count = old_count + max(len(new.parents), 1)
        row = HistoryRow(record_key(key, new.id, Source.WRITE))
        self._records.put(row, new._replace(record_count=new_count), initial_expiry_ms(new), now)
        self._effects.count("history_records")
        if _is_trim_due(old_count, new_count, new.retention.versions_max):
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
