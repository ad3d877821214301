"""Checks that no simulated node removes a version from a key's history too early.

Each version is stored in a row of its own, its *record*. A history policy allows two ways to remove one:

* A node may *trim* (delete) it once the later versions fill the version limit. A *repeat*, which writes the
  value that the key already had, can displace only other repeats. With a limit of 2, the writes A, B, C allow
  trimming A, but A, B, B do not.
* A node may let it expire one retention period after the version stopped being current. With a period of an
  hour, a value that was written at 9:00 and replaced at 12:00 must stay until 13:00. The period comes from
  the policy on the node that sets the expiry.
"""

from collections import defaultdict
from collections.abc import Callable

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.history.record import Record, VersionId, key_of, version_of
from kvgossip.model.history.record_encoding import decode_record
from kvgossip.model.ids import Key
from kvgossip.sim.history.lineage import Lineage
from kvgossip.sim.history.policy_log import HISTORY_OFF, PolicyLog, PolicySnapshot
from kvgossip.sim.world.checker import Violation


class RetentionRules:
    """``lineage`` has the clients' writes of each ``kv`` key, and ``fail`` builds the violation to raise."""

    def __init__(self, policies: PolicyLog, lineage: Lineage, fail: Callable[[str], Violation]) -> None:
        self._policies = policies
        self._lineage = lineage
        self._fail = fail
        self._versions: defaultdict[Key, set[VersionId]] = defaultdict(set)
        """For each client key, all versions that ever had a record on any node."""
        # A version can be in both sets. A node that has a value but not its record creates a second record
        # afterwards, which is not marked as a repeat.
        self._repeats: set[VersionId] = set()
        self._non_repeats: set[VersionId] = set()
        self._expiry_times_by_row: defaultdict[Key, set[int]] = defaultdict(set)
        self._trimmed_rows: set[Key] = set()

    def track(self, row_key: Key, row: LwwRegister | None) -> None:
        """Note a record that some node has stored, or has garbage-collected if ``row`` is None."""
        version, _ = version_of(row_key)
        self._versions[key_of(row_key)].add(version)
        if row is not None and row.value is not None:
            if decode_record(row_key, row.value.body).repeat_of is None:
                self._non_repeats.add(version)
            else:
                self._repeats.add(version)

    def is_trimmed_or_expired(self, row_key: Key, now_ms: int) -> bool:
        """Return True if a trim or an expiry that passed the checks below has removed this record."""
        has_expired = any(at_ms <= now_ms for at_ms in self._expiry_times_by_row[row_key])
        return has_expired or row_key in self._trimmed_rows

    def check_trim(self, node: str, row_key: Key) -> None:
        key = key_of(row_key)
        version, _ = version_of(row_key)
        later = {other for other in self._versions[key] if other > version}
        if version not in self._repeats:
            later &= self._non_repeats
        if len(later) < self._policies.lowest_version_limit:
            raise self._fail(f"{node} trims {version} of {key!r}, which has only {len(later)} later ones")
        self._trimmed_rows.add(row_key)

    def check_expiry(
        self,
        node: str,
        row_key: Key,
        record: Record,
        expires_ms: int,
        possible_policies: list[PolicySnapshot],
    ) -> None:
        """Check that a record is kept for at least the shortest retention period that may have applied."""
        if expires_ms in self._expiry_times_by_row[row_key]:
            return  # already checked: purging a record's value rewrites it with the same expiry
        self._expiry_times_by_row[row_key].add(expires_ms)
        key = key_of(row_key)
        superseded_ms = self._superseded_ms(key, record)
        periods_ms = [record.retention.keep_ms, *(policies.keep_ms(key) for policies in possible_policies)]
        shortest_ms = min(period_ms for period_ms in periods_ms if period_ms != HISTORY_OFF)
        if superseded_ms is None or expires_ms < superseded_ms + shortest_ms:
            raise self._fail(
                f"{node} lets {record} expire at {expires_ms}; it was current until {superseded_ms}"
            )

    def _superseded_ms(self, key: Key, record: Record) -> int | None:
        """The earliest time at which a version can have stopped being current; None if it still is.

        A version is current until the next write of its key, or until its TTL passes. In three cases the
        bound is the version's own timestamp: it is a delete, history has been switched off, or it is unknown
        to ``Lineage``, which tracks only the writes of ``kv`` registers.
        """
        written_ms, writes = stamp_ms(record.id.stamp), self._lineage.of_key(key)
        if record.value is None or self._policies.was_ever_disabled or record.id not in writes:
            return written_ms
        times = [stamp_ms(other.stamp) for other in writes if other > record.id]
        times.append(record.value.expires_ms)  # 0 if the value has no TTL
        return min((at_ms for at_ms in times if at_ms != 0), default=None)
