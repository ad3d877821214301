"""Adds TTL changes and new counters to a key's version history.

These operations carry no value of their own, so their record is a *snapshot* of the resulting value. Frequent
operations are not recorded, because they would use up the key's limit on versions:

    a *touch* that adds, removes or changes the TTL      recorded
    a touch that only renews it, as a heartbeat does     not recorded
    the increment that creates a counter                 recorded, to show that the key had no value before
    any other increment                                  not recorded

The result of unrecorded operations is saved when the next recorded operation happens. For example, PUT 10,
two increments by 1 and a touch that adds a TTL leave three records: the 10, a snapshot of the 12, and a
snapshot of the 12 with its TTL. The touch saves the last two.

Each snapshot is a row that expires after the retention period (``keep_ms``), and names the versions on which
it builds as its *parents*.
"""

from collections.abc import Callable

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.entry_versions import (
    is_renewal,
    snapshot_of,
    ttl_stamp,
    writes_in,
)
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Parent, Record, Retention, Source, VersionId
from kvgossip.model.ids import Key
from kvgossip.node.history.collected_parent import CollectedParentFinder
from kvgossip.node.history.record_rows import RecordRows
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import Touch


class SnapshotRecorder:
    """Adds snapshots to the commit that contains their operation. They name ``node`` as their author."""

    def __init__(
        self,
        group_commit: GroupCommit,
        collected_parents: CollectedParentFinder,
        effects: EffectQueue,
        *,
        node: str,
        request_cleanup: Callable[[Key], None],
    ) -> None:
        self._group_commit = group_commit
        self._rows = RecordRows(group_commit)
        self._collected_parents = collected_parents
        self._effects = effects
        self._node = node
        self._request_cleanup = request_cleanup

    def record_touch(
        self, touch: Touch, version: VersionId, old: Entry, retention: Retention, now: Now
    ) -> None:
        """Save the states before and after a touch, unless it is a mere renewal.

        The last PUT still supplies the key's value, so the retention period of its record does not start yet.
        """
        assert isinstance(old, LwwRegister | CounterEntry)
        old_value = old.live(now.wall_ms)
        if old_value is None:
            return
        value = old_value._replace(expires_ms=touch.expires_ms)
        # ``ttl_stamp`` is when the old TTL was set, which gives its length for the comparison.
        if is_renewal(old_value, ttl_stamp(old), value, version.stamp):
            return
        expires_ms = stamp_ms(version.stamp) + retention.keep_ms
        # The parents are the last PUT and, if there were increments or touches since, their result.
        earlier = writes_in(old, retention)
        snapshot = snapshot_of(old, now.wall_ms, retention)
        if snapshot is not None:
            # Update or create the record of that result, and expire it at exactly ``expires_ms``.
            self.correct(touch.key, snapshot, expires_ms, now)
            self._rows.start_retention(touch.key, snapshot, expires_ms, expires_ms_max=expires_ms, now=now)
            earlier.append(snapshot)
        parents = tuple(Parent(parent.id, had_value=parent.value is not None) for parent in earlier)
        record = Record(
            version,
            Source.SNAPSHOT,
            value,
            retention,
            self._node,
            parents=parents,
            last_increment_stamp=earlier[
                -1
            ].last_increment_stamp,  # the time of the last increment carries over
        )
        self._save(touch.key, record, expires_ms, now)

    def record_new_counter(self, key: Key, policy: Policy, now: Now) -> None:
        """Save a snapshot of the counter that was just staged."""
        counter = decode_entry(key, self._group_commit.find(key) or b"")
        snapshot = snapshot_of(counter, now.wall_ms, policy.retention)
        if snapshot is None:
            return
        parents = snapshot.parents
        if not parents:
            # GC may have removed the tombstone of an earlier value, so look for the parent in the history.
            # ``is_being_collected=False`` limits that search to committed records.
            parents = self._collected_parents.find(key, snapshot.id, policy, is_being_collected=False).parents
        expires_ms = stamp_ms(snapshot.id.stamp) + policy.retention.keep_ms
        self._save(key, snapshot._replace(node=self._node, parents=parents), expires_ms, now)

    def correct(self, key: Key, snapshot: Record, expires_ms: int, now: Now) -> None:
        """Update the stored snapshot of a live counter if earlier increments have arrived since.

        A snapshot has the ID of its latest change, so a delayed increment alters its value but not its ID.
        """
        is_live = snapshot.value is not None and not snapshot.value.is_expired(now.wall_ms)
        if not snapshot.last_increment_stamp or not is_live:
            return
        stored = self._rows.find_record(key, snapshot.id, Source.SNAPSHOT)
        if stored is not None and not stored.is_purged and stored.value != snapshot.value:
            self._rows.backfill(key, snapshot, expires_ms, now)

    def _save(self, key: Key, snapshot: Record, expires_ms: int, now: Now) -> None:
        # ``backfill`` stores the record, without its value if an operator has purged (erased) that.
        self._rows.backfill(key, snapshot, expires_ms, now)
        self._effects.count("history_records")
        # Unlike a PUT, a snapshot does not know how many records the key has, so the cleaner must count them.
        self._request_cleanup(key)
