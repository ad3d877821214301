"""Every acknowledged write whose node had version history enabled is in the history of every node.

Suppose that node A accepts a PUT:

1. When A commits the record, it must have the key and value that the client wrote (``on_durable``).
2. When A acknowledges the PUT, the record must already be on its disk (``on_acked``).
3. At the end of the run, every node must have the record (``on_settled``), unless the history's limits
   allowed its removal (``RetentionRules``), or an operator replaced the only disk that stored it.
"""

from collections import defaultdict, deque
from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.history.policy import decode_policy
from kvgossip.model.history.record import (
    Record,
    Source,
    VersionId,
    decode_record,
    key_of,
    record_key,
    version_of,
)
from kvgossip.model.ids import Key, Kind
from tests.simulation.history.lineage import Lineage
from tests.simulation.history.stored_records import policies_on, rows_of_kind
from tests.simulation.world.checker import Checker, NodeState, Violation
from tests.simulation.world.history import ClientWrite, History, WriteOutcome
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch
from tests.simulation.world.oracle.disk_view import DiskView

RECENT_COMMITS = 3
HISTORY_OFF = 0
"""The retention period of a key that has no history."""


class HistoryIsComplete(Checker):
    def __init__(self, client_log: History, oracle: DiskOracle, lineage: Lineage) -> None:
        super().__init__(client_log, oracle)
        self.recorded: list[ClientWrite] = []
        """The acknowledged writes that must have a record."""
        self._client_log = client_log
        self._lineage = lineage
        self._policies = PolicyLog(oracle)
        self._retention = RetentionRules(self._policies, lineage, self.fail)
        self._last_commit: dict[str, DurableBatch] = {}
        self._creating_dot_by_row: dict[Key, Dot] = {}
        self._checked_dots: set[Dot] = set()
        """A node with a replaced disk gets its own changes back from peers. They must not count as new."""

    def on_started(self, node: str) -> None:
        self._policies.record_start(node)

    def on_durable(self, durable: DurableBatch) -> None:
        """Check each change of a record once, on the node that made it."""
        self._last_commit[durable.node] = durable
        possible_policies = self._policies.record_commit(durable)
        record_rows = [(row_key, row) for row_key, row in durable.history_rows if row_key[0] == Kind.RECORD]
        for row_key, row in record_rows:
            self._retention.track(row_key, row)
        for row_key, row in record_rows:
            if row is None:  # garbage-collected
                continue
            # The last dot identifies the row's latest change, which may be a change of its TTL alone.
            dot = row.dots()[-1]
            if dot not in self._checked_dots and self._oracle.is_issued_in(durable, dot):
                self._checked_dots.add(dot)
                self._creating_dot_by_row.setdefault(row_key, row.dot)
                self._check_change(durable.node, row_key, row, possible_policies)

    def on_acked(self, operation: ClientWrite) -> None:
        node = operation.node
        # A deduplicated retry writes nothing, and returns the dot of the first attempt.
        is_retry = not self._oracle.is_issued_in(self._last_commit[node], operation.dot)
        if is_retry or not self._policies.is_certainly_enabled(node, operation.key):
            return
        if not self._oracle.disks[node].has_row(_row_key(operation)):
            raise self.fail(f"{operation} was acknowledged, but its record is not on the disk")
        self.recorded.append(operation)

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            rows = rows_of_kind(self._oracle.disks[state.node], Kind.RECORD)
            for operation in self.recorded:
                row_key = _row_key(operation)
                if row_key not in rows and not self._may_be_missing(operation, row_key):
                    raise self.fail(f"at the end {state.node} has no record of {operation}")

    def _may_be_missing(self, operation: ClientWrite, row_key: Key) -> bool:
        was_lost_with_disk = (
            operation.outcome is WriteOutcome.ERASED
            or self._creating_dot_by_row[row_key] in self._oracle.erased
        )
        return was_lost_with_disk or self._retention.is_trimmed_or_expired(
            row_key, self._client_log.wall_ms()
        )

    def _check_change(
        self, node: str, row_key: Key, row: LwwRegister, possible_policies: list[PolicySnapshot]
    ) -> None:
        """Check a record that ``node`` has created, changed or deleted."""
        if row.value is None:
            self._retention.check_trim(node, row_key)
            return
        record = decode_record(row_key, row.value.body)
        if record.source is Source.WRITE and record.account:
            self._check_content(node, key_of(row_key), record)
        if row.value.expires_ms:
            self._retention.check_expiry(node, row_key, record, row.value.expires_ms, possible_policies)

    def _check_content(self, node: str, key: Key, record: Record) -> None:
        """Check that a record has the key and value that the client wrote."""
        # Each simulated write uses its operation number as its account name.
        operation = self._client_log.operations[int(record.account)]
        expected = record._replace(value=operation.value)
        if record.is_purged:
            expected = expected.purged()
        if operation.key != key or record != expected:
            raise self.fail(f"{node} records {record} for {operation}")
        # A record that claims to repeat an earlier write must have that write's content.
        first = None if record.repeat_of is None else self._lineage.of_key(key).get(record.repeat_of)
        if first is not None and _content(first.operation) != _content(operation):
            raise self.fail(f"{node} records {operation} as a repeat of {first.operation}")


def _content(operation: ClientWrite) -> tuple[bytes, str] | None:
    return None if operation.value is None else (operation.value.body, operation.value.content_type)


def _row_key(operation: ClientWrite) -> Key:
    return record_key(operation.key, VersionId(operation.timestamp, operation.dot), Source.WRITE)


class PolicySnapshot:
    def __init__(self, disk: DiskView) -> None:
        self._keep_ms_by_prefix = {policy.prefix: policy.retention.keep_ms for policy in policies_on(disk)}

    def keep_ms(self, key: Key) -> int:
        """Return the retention period of the longest prefix that matches ``key``."""
        prefixes = [prefix for prefix in self._keep_ms_by_prefix if key.startswith(prefix)]
        return self._keep_ms_by_prefix[max(prefixes, key=len)] if prefixes else HISTORY_OFF


class PolicyLog:
    """Tracks which policies each node may have applied to a write.

    The checkers see only commits, but a node may accept a write two commits before the write is durable. If
    the retention changed from a day to a minute within those commits, either may have applied.
    """

    def __init__(self, oracle: DiskOracle) -> None:
        self.lowest_version_limit = 1 << 32
        """The lowest limit of any policy so far, on any node."""
        self.was_ever_disabled = False
        self._oracle = oracle
        self._recent: dict[str, deque[PolicySnapshot]] = {}
        """The policies of each node, as of each of its recent commits."""

    def record_start(self, node: str) -> None:
        snapshot = PolicySnapshot(self._oracle.disks[node])
        self._recent[node] = deque([snapshot] * RECENT_COMMITS, maxlen=RECENT_COMMITS)

    def record_commit(self, durable: DurableBatch) -> list[PolicySnapshot]:
        """Record a commit, and return the policies that may have applied to its rows."""
        changed = [(row_key, row) for row_key, row in durable.history_rows if row_key[0] == Kind.POLICY]
        for row_key, row in changed:
            policy = None if row is None else decode_policy(row_key, row)
            if policy is None or policy.retention.keep_ms == HISTORY_OFF:
                self.was_ever_disabled = True
            else:
                self.lowest_version_limit = min(self.lowest_version_limit, policy.retention.versions_max)
        recent = self._recent.get(durable.node, deque())  # empty until the node has started
        current = recent[-1] if recent and not changed else PolicySnapshot(self._oracle.disks[durable.node])
        possible = [*recent, current]
        recent.append(current)
        return possible

    def is_certainly_enabled(self, node: str, key: Key) -> bool:
        """Return True if history was on for ``key`` in all recent commits of ``node``."""
        return all(snapshot.keep_ms(key) != HISTORY_OFF for snapshot in self._recent[node])


class RetentionRules:
    """Checks that no node removes a record too early. ``fail`` builds the violation to raise.

    * A node may *trim* (delete) a record once the later versions fill the version limit. A repeat can
      displace only other repeats. With a limit of 2, the writes A, B, C allow trimming A, but A, B, B do not.
    * A node may let it expire one retention period after the version stopped being current. With a period of
      an hour, a value that was written at 9:00 and replaced at 12:00 must stay until 13:00. The period comes
      from the policy on the node that sets the expiry.
    """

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
        written_ms, writes = timestamp_ms(record.id.timestamp), self._lineage.of_key(key)
        if record.value is None or self._policies.was_ever_disabled or record.id not in writes:
            return written_ms
        times = [timestamp_ms(other.timestamp) for other in writes if other > record.id]
        times.append(record.value.expires_ms)  # 0 if the value has no TTL
        return min((at_ms for at_ms in times if at_ms != 0), default=None)
