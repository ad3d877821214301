"""Checks the invariants that rely on the background cleanup of the version history.

The simulator gives a healed cluster time to clean up, and polls ``find_leftovers`` to see when it is done.
"""

from collections.abc import Iterator, Sequence

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.history.policy import Policies, purge_key
from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.ids import Key
from kvgossip.replica.history.reader import Version
from tests.simulation.history.stored_records import policies_on, records_on
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch


class CleanupChecker(Checker):
    def find_leftovers(self, node: str) -> Iterator[str]:
        """Describe each record on the disk of ``node`` that the cleanup has yet to deal with."""
        raise NotImplementedError

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            for leftover in self.find_leftovers(state.node):
                raise self.fail(f"at the end {state.node} still has {leftover}")


class HistoryIsBounded(CleanupChecker):
    """The history eventually respects its limits on age and on the number of versions.

    A replaced version must have an expiry time, and must fit within the policy's ``versions_max``. The
    current version is exempt, but it too must expire once its key has no policy. A record is skipped if its
    write or its policy was lost, because an operator replaced the only disk with it.
    """

    def find_leftovers(self, node: str) -> Iterator[str]:
        disk, lost_with_disk = self._oracle.disks[node], self._oracle.erased
        policies = Policies(policies_on(disk))
        for key, newest_first in records_on(disk).items():
            if newest_first[0].record.retention.policy_dot in lost_with_disk:
                continue
            policy = policies.find(key)
            ranks = _rank_versions([record for record, _ in newest_first])
            for record, expires_ms in newest_first:
                is_replaced = record.id.dot not in lost_with_disk and self._is_replaced(node, key, record)
                if not expires_ms and (is_replaced or policy is None):
                    yield f"{record} of {key!r}, which never expires"
                if is_replaced and policy is not None and ranks[record.id] > policy.retention.versions_max:
                    yield f"{ranks[record.id]} versions of {key!r} under {policy}"

    def _is_replaced(self, node: str, key: Key, record: Record) -> bool:
        """Return True if ``node`` must treat this version as no longer current."""
        register = self._oracle.logical_row(node, key)
        if isinstance(register, LwwRegister):
            current = VersionId(register.timestamp, register.dot)
            return current > record.id and not self._has_missed_delete(node, key)
        if isinstance(register, MvRegister):
            return register.version_vector.covers(record.id.dot) and record.id.dot not in register.dots()
        # The key is a counter, whose sum is saved in a snapshot record when a write replaces it.
        return record.source is Source.SNAPSHOT

    def _has_missed_delete(self, node: str, key: Key) -> bool:
        """Return True if ``node`` still stores a row that a garbage-collected tombstone would replace.

        For example, the other nodes deleted the key and collected the tombstone while this one was away.
        """
        stored = self._oracle.disks[node].rows.get(key)
        return stored is not None and stored != self._oracle.logical_row(node, key)


def _rank_versions(newest_first: Sequence[Record]) -> dict[VersionId, int]:
    """Return for each version the lowest ``versions_max`` under which it may be kept.

    Repeats do not count against other versions. After one A and four Bs::

        version  rank
        B4       1     the last repeat is ranked like an original, so it stays as long as B1
        B3       2     any other repeat is ranked by its position in this list
        B2       3
        B1       1     an original (any version but a repeat) ranks behind newer originals only
        A        2
    """
    original_of = {record.id: record.repeat_of for record in newest_first if record.repeat_of is not None}
    last_repeat_of = {original: repeat for repeat, original in sorted(original_of.items())}
    # A version has two records if a node that lacked the first one backfilled another. Count it once.
    versions = dict.fromkeys(record.id for record in newest_first)
    originals = [version for version in versions if version not in original_of]
    positions = {version: position for position, version in enumerate(versions, start=1)}
    ranks = dict(positions)
    for version in (*originals, *last_repeat_of.values()):
        newer_originals = [original for original in originals if positions[original] < positions[version]]
        ranks[version] = len(newer_originals) + 1
    return ranks


class PurgedValuesStayGone(CleanupChecker):
    """Reads hide a purged value once their node has the marker, and the cleanup erases it from every disk."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._unreported: dict[str, set[Key]] = {}
        """The history rows of each node's last durable batch.

        The disk reports a commit slightly after it is durable, so reads may not yet reflect a purge marker in
        this batch.
        """

    def on_durable(self, durable: DurableBatch) -> None:
        self._unreported[durable.node] = {row_key for row_key, _ in durable.history_rows}

    def on_history(self, node: str, key: Key, versions: Sequence[Version], *, is_final: bool) -> None:
        if purge_key(key) not in self._unreported.get(node, ()):
            for version in versions:
                if _is_exposed(version.record, self._purged_before(node, key)):
                    raise self.fail(f"{node} shows {version.record} of {key!r} after a purge")

    def find_leftovers(self, node: str) -> Iterator[str]:
        for key, stored in records_on(self._oracle.disks[node]).items():
            before = self._purged_before(node, key)
            yield from (
                f"{record} of {key!r} after a purge" for record, _ in stored if _is_exposed(record, before)
            )

    def _purged_before(self, node: str, key: Key) -> Timestamp:
        marker = self._oracle.disks[node].non_registers.get(purge_key(key))
        return TIMESTAMP_ZERO if marker is None else marker.timestamp


def _is_exposed(record: Record, purged_before: Timestamp) -> bool:
    """Return True if ``record`` still has a value that the purge at ``purged_before`` should erase."""
    # ``value_timestamp`` is the time of the PUT that wrote the bytes, even if the record is of a later
    # change.
    return record.value_timestamp < purged_before and record.value is not None and bool(record.value.body)
