"""The history policies of a node, and the operator's changes: setting a policy, and purging a key.

The table holds the committed policies, so a policy applies on each node from the commit that stores it there.
"""

from collections.abc import Mapping

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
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
from kvgossip.replica.component import Component
from kvgossip.replica.history.history_rows import HistoryRows, as_register
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.results import NoChange, Rejected, RejectReason, Written
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Purge, SetPolicy
from kvgossip.replica.writes.pending_batch import PendingBatch
from kvgossip.replica.writes.staging_area import SCAN_BYTES
from kvgossip.store.interface import Store

_POLICY = int(Kind.POLICY)


class PolicyTable(Component):
    def __init__(self, store: Store, group_commit: GroupCommit, effects: EffectQueue) -> None:
        self._store = store
        self._group_commit = group_commit
        self._rows = HistoryRows(group_commit)
        self._effects = effects
        self.policies = Policies()
        try:
            rows = group_commit.scan(*POLICY_ROWS) if group_commit.formats.has_history else ()
            self._update({key: decode_entry(key, data) for key, data in rows})
        except (CorruptRowError, EncodingError) as error:  # the policies apply again once repaired
            effects.log_corrupt_row(error)

    def handle_committed(self, committed: PendingBatch) -> None:
        if self._group_commit.formats.has_history:
            self._update({key: row.entry for key, row in committed.rows.items() if key[0] == _POLICY})

    def stage_change(self, change: SetPolicy | Purge, now: Now) -> Written | NoChange | Rejected:
        """Stage a policy change or a purge marker. Raises ``CorruptRowError``."""
        if isinstance(change, Purge):
            row = self._rows.find(purge_key(change.key))
            # The marker has no content. It purges by its timestamp, which must exceed that of every version.
            entry = self._rows.put(row, Value(b""), now, above=self._newest_timestamp(change.key))
        else:
            row, body = self._rows.find(policy_key(change.key)), self._encode_change(change, now)
            if body is None and row.value is None:
                return NoChange()
            entry = self._rows.put(row, None if body is None else Value(body), now)
        if entry is None:  # ``put`` found no later timestamp to write with
            return Rejected(
                RejectReason.STAMPS_EXHAUSTED, "the key has the highest possible timestamp (year 3000)"
            )
        return Written(entry.dot, entry.timestamp, etag="", created=row.value is None, context=None)

    def check_invariants(self) -> None:
        assert self._group_commit.formats.has_history or not self.policies.by_prefix, (
            "policies exist without the history marker"
        )

    def _encode_change(self, change: SetPolicy, now: Now) -> bytes | None:
        """Encode the policy row, or return None if the row should be deleted."""
        prefix, keep_ms, versions_max = change.key, change.keep_ms, change.versions_max
        if not keep_ms:
            # History is switched off. For ``app/tmp/``, that takes an explicit row only if its keys would
            # otherwise inherit the policy of a shorter prefix, such as ``app/``.
            inherited = self.policies.find(Key(prefix[:-1]))
            return None if inherited is None else encode_policy(keep_ms, versions_max, since_ms=now.wall_ms)
        old = self.policies.find(prefix)
        if old is None:
            return encode_policy(keep_ms, versions_max, since_ms=now.wall_ms)
        # History was already on, perhaps through a shorter prefix. Carry over the times that tell readers how
        # far back it is complete. A longer period does not apply to the versions that were already replaced.
        if keep_ms > old.retention.keep_ms:
            old = old.extended_at(now.wall_ms)
        return encode_policy(
            keep_ms,
            versions_max,
            since_ms=old.since_ms,
            extended_at_ms=old.extended_at_ms,
            previous_keep_ms=old.previous_keep_ms,
        )

    def _newest_timestamp(self, key: Key) -> Timestamp:
        """The latest timestamp of a key and its records, which a fast clock may have put in the future."""
        data = self._group_commit.find(key)
        rows = self._store.scan(*record_bounds(key), rows_max=1, bytes_max=SCAN_BYTES, reverse=True)
        stored = TIMESTAMP_ZERO if data is None else decode_entry(key, data).last_timestamp
        if not rows:
            return stored
        newest_recorded, _ = version_of(rows[0].key)
        return max(stored, newest_recorded.timestamp)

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
                self._effects.log_corrupt_row(error)
                continue
            if policy is not None:
                policies.append(policy)
        self.policies = Policies(policies)
