"""Tracks the true parent of every ``kv`` write, as ground truth for the conflict checker.

The parent is read from the node's private state, including writes that are not committed yet, and never from
the history records under test.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.record import VersionId
from kvgossip.model.ids import Key, Kind
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import Ticket, WriteOutcomes, Written
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Write
from tests.simulation.world.history import ClientWrite, WriteOutcome


class TracedWrite(NamedTuple):
    """A write and its parent.

    If the node had no row for the key, the parent is the latest earlier write of the key that the node had
    applied, if any.
    """

    operation: ClientWrite
    parent: VersionId | None
    had_row: bool
    """False if the node had no row for the key, for example because its tombstone was collected."""

    @property
    def body(self) -> bytes | None:
        """The bytes that were written, or None for a delete."""
        return None if self.operation.value is None else self.operation.value.body


class Lineage:
    def __init__(self) -> None:
        self._writes: defaultdict[Key, dict[VersionId, TracedWrite]] = defaultdict(dict)

    def write(
        self, replica: Replica, operations: Sequence[ClientWrite], writes: Sequence[Write], now: Now
    ) -> Ticket:
        """Submit writes and record their parents. This replaces ``Requests.submit``.

        Each write carries its operation number in place of an account name. The node copies that field into
        the history record, which lets checkers match records to operations.
        """
        group_commit = replica.group_commit
        applied = group_commit.clock
        current = _current_versions(group_commit, writes)
        tagged = [
            write._replace(account=str(operation.number))
            for write, operation in zip(writes, operations, strict=True)
        ]
        ticket = replica.write(tagged, now)
        # The response comes only after the commit, but the dots are needed now. Read them from the
        # uncommitted batch, whose last result belongs to this request unless it was rejected outright.
        last_result_by_ticket = dict(group_commit._open_batch.results[-1:])
        result = last_result_by_ticket.get(ticket)
        outcomes = result.per_change if isinstance(result, WriteOutcomes) else ()
        for operation, outcome in zip(operations, outcomes, strict=False):
            key = operation.key
            if isinstance(outcome, Written) and key[0] == Kind.KV:
                version = VersionId(outcome.timestamp, outcome.dot)
                had_row = key in current
                parent = current[key] if had_row else self._last_applied_before(key, version, applied)
                self._writes[key][version] = TracedWrite(operation, parent, had_row)
                current[key] = version
        return ticket

    def of_key(self, key: Key) -> dict[VersionId, TracedWrite]:
        """Return the writes of a key that were not rejected, whether or not they became durable."""
        writes = self._writes[key].items()
        return {
            version: write
            for version, write in writes
            if write.operation.outcome is not WriteOutcome.REJECTED
        }

    def ancestry_of(self, key: Key, version: VersionId | None) -> Iterator[VersionId]:
        """A write and its ancestors, latest first."""
        while version is not None:
            yield version
            version = self._writes[key][version].parent

    def _last_applied_before(self, key: Key, version: VersionId, applied: NodeClock) -> VersionId | None:
        earlier = [other for other in self.of_key(key) if other < version and applied.covers(other.dot)]
        return max(earlier, default=None)


def _current_versions(group_commit: GroupCommit, writes: Sequence[Write]) -> dict[Key, VersionId]:
    """Return the node's version of each ``kv`` key in ``writes`` for which it has a row."""
    current = {}
    for write in writes:
        data = group_commit.find(write.key) if write.key[0] == Kind.KV else None
        if data is not None:
            entry = decode_entry(write.key, data)
            assert isinstance(entry, LwwRegister)
            current[write.key] = VersionId(entry.timestamp, entry.dot)
    return current
