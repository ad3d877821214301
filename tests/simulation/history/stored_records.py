"""Reads the version history on a node's disk from the disk oracle, not from the node under test."""

from collections import defaultdict
from typing import NamedTuple

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.history.policy import Policy, decode_policy
from kvgossip.model.history.record import Record, decode_record, key_of
from kvgossip.model.ids import Key, Kind
from tests.simulation.world.oracle.disk_view import DiskView


class StoredRecord(NamedTuple):
    record: Record
    expires_ms: int
    """When the record expires from the history, or 0 for never."""


def rows_of_kind(disk: DiskView, kind: Kind) -> dict[Key, LwwRegister]:
    """Return the history rows of one kind, such as records or policies, excluding tombstones."""
    kind_byte = int(kind)
    # History rows count as ``non_registers``, although they are stored as LWW registers.
    return {
        row_key: row
        for row_key, row in disk.non_registers.items()
        if row_key[0] == kind_byte and isinstance(row, LwwRegister) and row.value is not None
    }


def policies_on(disk: DiskView) -> list[Policy]:
    policies = [decode_policy(row_key, row) for row_key, row in rows_of_kind(disk, Kind.POLICY).items()]
    return [policy for policy in policies if policy is not None]


def records_on(disk: DiskView) -> dict[Key, list[StoredRecord]]:
    """Return each key's history records, newest first, excluding deleted ones."""
    records: defaultdict[Key, list[StoredRecord]] = defaultdict(list)
    # The row keys of one client key sort by version.
    for row_key, row in sorted(rows_of_kind(disk, Kind.RECORD).items(), reverse=True):
        assert row.value is not None
        record = decode_record(row_key, row.value.body)
        records[key_of(row_key)].append(StoredRecord(record, row.value.expires_ms))
    return records
