"""Reads version-history rows from the disk oracle's view of a disk.

The disk oracle (``sim/world/disk_oracle.py``) is the simulator's own copy of what is durable. Each version of
a key is stored as a *record* in a row of its own (``model/history/record.py``).
"""

from collections import defaultdict
from typing import NamedTuple

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.history.record import Record, decode_record, key_of
from kvgossip.model.ids import Key, Kind
from kvgossip.sim.world.disk_view import DiskView


class StoredRecord(NamedTuple):
    record: Record
    expires_ms: int


def rows_of_kind(disk: DiskView, kind: Kind) -> dict[Key, LwwRegister]:
    """Return the rows of one kind, excluding tombstones."""
    kind_byte = int(kind)
    rows = disk.non_registers.items()
    return {
        key: row for key, row in rows if key[0] == kind_byte and isinstance(row, LwwRegister) and row.value
    }


def records_on(disk: DiskView) -> dict[Key, list[StoredRecord]]:
    """Return each key's history records, newest first, excluding deleted ones."""
    records: defaultdict[Key, list[StoredRecord]] = defaultdict(list)
    for row_key, row in sorted(rows_of_kind(disk, Kind.RECORD).items(), reverse=True):
        assert row.value is not None
        record = decode_record(row_key, row.value.body)
        records[key_of(row_key)].append(StoredRecord(record, row.value.expires_ms))
    return records
