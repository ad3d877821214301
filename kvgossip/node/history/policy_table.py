"""The history policies of a node, and the operator's changes: setting a policy, and purging a key.

A *policy* is a replicated row that says how long and how many versions are kept for the keys under a prefix.
The longest matching prefix wins. A purge writes a *purge marker*, a row that erases the values of all older
versions of one key (``model/history/policy.py``). The table holds the committed policies, so a policy applies
on each node from the commit that stores it there.
"""

from collections.abc import Mapping

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.policy import (
    POLICY_ROWS,
    Policies,
    decode_policy,
    encode_policy,
    policy_key,
    purge_key,
)
from kvgossip.model.history.record import record_bounds, version_of
from kvgossip.model.ids import Key, Kind
from kvgossip.node.history.record_rows import RecordRows, as_register
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import NoChange, Rejected, RejectReason, Written
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import Purge, SetPolicy
from kvgossip.node.write_path.pending_batch import PendingBatch
from kvgossip.node.write_path.staging_area import SCAN_BYTES
from kvgossip.store.interface import Store

_POLICY = int(Kind.POLICY)


class PolicyTable:
    """An in-memory copy of the committed history policies, updated after each commit."""

    def __init__(self, store: Store, group_commit: GroupCommit, effects: EffectQueue) -> None:
        self._store = store
        self._group_commit = group_commit
        self._rows = RecordRows(group_commit)
        self._effects = effects
        self.policies = Policies()
        try:
            # ``has_history`` is a persisted flag, which is False until the first history row is stored.
            rows = group_commit.scan(*POLICY_ROWS) if group_commit.formats.has_history else ()
            self._update({key: decode_entry(key, data) for key, data in rows})
        except (CorruptRowError, EncodingError) as error:  # the policies apply again once repaired
            effects.log_corrupt_row(CorruptRowError(str(error)))

    def handle_committed(self, committed: PendingBatch) -> None:
        if self._group_commit.formats.has_history:
            self._update({key: row.entry for key, row in committed.rows.items() if key[0] == _POLICY})

    def stage_change(self, change: SetPolicy | Purge, now: Now) -> Written | NoChange | Rejected:
        """Stage a policy change or a purge marker. Raises ``CorruptRowError``."""
        if isinstance(change, Purge):
            row = self._rows.find(purge_key(change.key))
            # The marker has no content. It purges by its timestamp, which must exceed that of every version.
            entry = self._rows.put(row, Value(b""), now, above=self._newest_stamp(change.key))
        else:
            row, body = self._rows.find(policy_key(change.key)), self._encode_change(change, now)
            if body is None and row.value is None:
                return NoChange()
            entry = self._rows.put(row, None if body is None else Value(body), now)
        if entry is None:  # ``put`` found no later timestamp to write with
            return Rejected(
                RejectReason.STAMPS_EXHAUSTED, "the key has the highest possible timestamp (year 3000)"
            )
        return Written(entry.dot, entry.stamp, etag="", created=row.value is None, context=None)

    def check_invariants(self) -> None:
        assert self._group_commit.formats.has_history or not self.policies.by_prefix, (
            "policies exist without the history marker"
        )

    def _encode_change(self, change: SetPolicy, now: Now) -> bytes | None:
        """Encode the policy row, or return None if the row should be deleted.

        A ``keep_ms`` of 0 disables history. If ``app/`` has history, disabling it for ``app/tmp/`` requires
        an explicit row, because those keys would otherwise inherit the policy of ``app/``.

        The third argument of ``encode_policy`` is the time since which history has been on. It carries over
        from the policy that has applied to the prefix so far (``old``), even one inherited from a shorter
        prefix.
        """
        if not change.keep_ms:
            # ``change.key`` is the prefix. Without its last byte, only shorter prefixes can match.
            is_covered = self.policies.find(Key(change.key[:-1])) is not None
            return encode_policy(0, change.versions_max, now.wall_ms) if is_covered else None
        old = self.policies.find(change.key)
        if old is None:
            return encode_policy(change.keep_ms, change.versions_max, now.wall_ms)
        # If retention grows from a day to a week, versions that were already replaced still expire after a
        # day. The policy stores the shorter period and the time of the change, so that readers can tell how
        # far back the history is complete. Both are 0 if retention has never grown.
        extended_at_ms, previous_keep_ms = old.extended_at_ms, old.previous_keep_ms
        old_keep_ms = old.retention.keep_ms
        if change.keep_ms > old_keep_ms:
            extended_at_ms = now.wall_ms
            previous_keep_ms = min(previous_keep_ms, old_keep_ms) if previous_keep_ms else old_keep_ms
        return encode_policy(
            change.keep_ms, change.versions_max, old.since_ms, extended_at_ms, previous_keep_ms
        )

    def _newest_stamp(self, key: Key) -> Stamp:
        """The latest timestamp of a key and its records, which a fast clock may have put in the future."""
        data = self._group_commit.find(key)
        rows = self._store.scan(*record_bounds(key), rows_max=1, bytes_max=SCAN_BYTES, reverse=True)
        stored = STAMP_ZERO if data is None else decode_entry(key, data).last_stamp
        if not rows:
            return stored
        newest_recorded, _ = version_of(rows[0].key)
        return max(stored, newest_recorded.stamp)

    def _update(self, rows: Mapping[Key, Entry | None]) -> None:
        """Apply changed policy rows to the table. A tombstone or None (a removed row) drops its policy."""
        if not rows:
            return
        policies = [
            policy for prefix, policy in self.policies.by_prefix.items() if policy_key(prefix) not in rows
        ]
        for key, entry in rows.items():
            try:
                policy = None if entry is None else decode_policy(key, as_register(entry))
            except EncodingError as error:
                self._effects.log_corrupt_row(CorruptRowError(str(error)))
                continue
            if policy is not None:
                policies.append(policy)
        self.policies = Policies(policies)
