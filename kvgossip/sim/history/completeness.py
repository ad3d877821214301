"""Every acknowledged write whose node had version history enabled is in the history of every node.

The history keeps each version of a key in a replicated row, its *record*. Suppose that node A accepts a PUT:

1. When A commits the record, it must have the key and value that the client wrote (``on_durable``).
2. When A acknowledges the PUT, the record must already be on its disk (``on_acked``).
3. At the end of the run, every node must have the record (``on_settled``), unless the history's limits
   allowed its removal (``retention.py``), or an operator replaced the only disk that stored it.

Disks are read through the ``DiskOracle``, the simulator's own copy of what each node has committed.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.history.record import Record, Source, VersionId, key_of, record_key
from kvgossip.model.history.record_encoding import decode_record
from kvgossip.model.ids import Key, Kind
from kvgossip.sim.history.lineage import Lineage
from kvgossip.sim.history.policy_log import PolicyLog, PolicySnapshot
from kvgossip.sim.history.retention import RetentionRules
from kvgossip.sim.history.stored_records import rows_of_kind
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.history import ClientWrite, History, WriteOutcome
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle, DurableBatch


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
        """Check the final state, after the faults have ended and the nodes have converged."""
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
        # ``Source.WRITE`` marks a record that was committed with its write, not created afterwards.
        if record.source is Source.WRITE and record.account:
            self._check_content(node, key_of(row_key), record)
        if row.value.expires_ms:
            self._retention.check_expiry(node, row_key, record, row.value.expires_ms, possible_policies)

    def _check_content(self, node: str, key: Key, record: Record) -> None:
        """Check that a record has the key and value that the client wrote."""
        # Each simulated write uses its operation number as its account name.
        operation = self._client_log.operations[int(record.account)]
        expected = record._replace(value=operation.value)
        if record.is_purged:  # an operator has had the value emptied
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
    return record_key(operation.key, VersionId(operation.stamp, operation.dot), Source.WRITE)
