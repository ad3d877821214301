"""What lies where in RocksDB: the names of records at rest, and a batch as RocksDB takes it.

entries  key                       -> bytes of the entry
hashes   hash (8, big-endian) key  -> digest (16, big-endian) stamp (8, big-endian) [due (8, big-endian)]
meta     "d" due (8) key           -> nothing: this row has to be looked at again then (``model/gc/deadline.py``)
         "m" name                  -> record of the replica
         "t" number (8)            -> record of the tree (``leaves.py``)
         "s" name                  -> record of the store: its format, its garbage, the number of tombstones
"""

from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
from struct import Struct

from rocksdict import ColumnFamily, WriteBatch

from kvgossip.model.encoding.entries import peek_stamp_bytes
from kvgossip.model.gc.deadline import NEVER
from kvgossip.store.interface import Batch, RowChange, RowSummary, TreePlace
from kvgossip.store.merkle_leaves import HEADER

STORE_FORMAT = b"4"
TYPES_FORMAT = b"5"
"""That of a database in which there were numbers that clients add to, renewals, sets or maps. Release 0.2.0
does not open it."""
TYPES_RECORD = "types"
"""The replica's record that says so."""
HISTORY_FORMAT = b"6"
"""That of a database that has held history. Release 0.3.0 does not open it."""
HISTORY_RECORD = "history"
FORMATS = (b"2", b"3", STORE_FORMAT, TYPES_FORMAT, HISTORY_FORMAT)
"""Those that this release opens. Release 0.1.0 wrote 2. Marks have dues from 4 on. The first batch raises an
earlier format."""
FORMAT_NAME = b"sformat"
GARBAGE_NAME = b"sgarbage"
TOMBSTONES_NAME = b"stombstones"

HASH_BYTES = 8
DIGEST_BYTES = 16
MARK = Struct(">16sQ")
"""Digest and stamp. A due may follow."""
_MARK_WITH_DUE = Struct(">16sQQ")
_COUNT = Struct(">Q")
_new = tuple.__new__
DUE_PREFIX = b"d"
DUES_END = b"e"
"""Dues are computed from the rows, like the tree. All other records come behind them."""
TREE_PREFIX = b"t"
_TREE_END = b"u"
_META_PREFIX = b"m"
_PLACES_END = b"\xff" * (HASH_BYTES + 1)  # no kind of key starts with 255

ROW_BYTES_MAX = 2_600
"""What a row takes besides its data: its key twice, hash, mark, page of the tree, framing."""


class Family(StrEnum):
    """The column families, by their names at rest."""

    ENTRIES = "entries"
    HASHES = "hashes"
    META = "meta"


Handles = Mapping[Family, ColumnFamily]


def place_name(place: TreePlace) -> bytes:
    hash_, key = place
    return hash_.to_bytes(HASH_BYTES, "big") + key


def meta_name(name: str) -> bytes:
    return _META_PREFIX + name.encode()


def due_name(due: int, key: bytes = b"") -> bytes:
    return DUE_PREFIX + due.to_bytes(8, "big") + key


def encode_count(count: int) -> bytes:
    return _COUNT.pack(count)


def decode_count(data: bytes | None) -> int:
    count: int = 0 if data is None else _COUNT.unpack(data)[0]
    return count


def decode_mark(data: bytes) -> RowSummary:
    if len(data) == MARK.size:
        digest, stamp = MARK.unpack(data)
        return _new(RowSummary, (int.from_bytes(digest), stamp, NEVER))
    digest, stamp, due = _MARK_WITH_DUE.unpack(data)
    return _new(RowSummary, (int.from_bytes(digest), stamp, due))


def batch_bytes_max(batch: Batch) -> int:
    """An upper limit of the bytes by which ``batch`` makes the log grow."""
    meta_bytes = sum(len(data) for data in batch.meta.values() if data is not None)
    data_bytes = sum(
        [len(data) for change in batch.changes if (data := change.data) and not change.keeps_data]
    )
    return meta_bytes + data_bytes + ROW_BYTES_MAX * len(batch.changes)


def encode_batch(
    batch: Batch, format_: bytes | None, handles: Handles, garbage: bytes | None = None
) -> WriteBatch:
    """``format_``: that of the database before; None for a new one. ``garbage``: the record of it, if it has
    changed."""
    entries, meta = handles[Family.ENTRIES], handles[Family.META]
    records = encode_places(batch.changes, batch.leaves, handles)
    for change in batch.changes:
        if (data := change.data) is None:
            records.delete(change.key, entries)
        elif not change.keeps_data:
            records.put(change.key, data, entries)
    if format_ != (after := format_after(format_, batch.meta)):
        records.put(FORMAT_NAME, after, meta)
    records.put(TOMBSTONES_NAME, encode_count(batch.tombstone_count), meta)
    if garbage is not None:
        records.put(GARBAGE_NAME, garbage, meta)
    for name, data in batch.meta.items():
        if data is None:
            records.delete(meta_name(name), meta)
        else:
            records.put(meta_name(name), data, meta)
    return records


def encode_places(changes: Iterable[RowChange], leaves: Mapping[int, bytes], handles: Handles) -> WriteBatch:
    """The records that are computed from rows: *hashes*, dues and the tree."""
    hashes, meta = handles[Family.HASHES], handles[Family.META]
    records = WriteBatch(raw_mode=True)
    for change in changes:
        key, digest, data, due, old_due = change.key, change.digest, change.data, change.due, change.old_due
        place = change.hash.to_bytes(HASH_BYTES, "big") + key  # ``place_name``
        if data is None or digest is None:
            records.delete(place, hashes)
        else:
            mark = digest.to_bytes(DIGEST_BYTES) + peek_stamp_bytes(key, data)
            records.put(place, mark + due.to_bytes(8) if due else mark, hashes)
        if old_due != due:
            if old_due:
                records.delete(due_name(old_due, key), meta)
            if due:
                records.put(due_name(due, key), b"", meta)
    for number, page in leaves.items():
        name = TREE_PREFIX + number.to_bytes(8, "big")
        if page:
            records.put(name, page, meta)
        else:
            records.delete(name, meta)
    return records


def encode_clearing(handles: Handles) -> WriteBatch:
    """A batch that removes all records that are computed from rows."""
    hashes, meta = handles[Family.HASHES], handles[Family.META]
    records = WriteBatch(raw_mode=True)
    records.delete_range(b"", _PLACES_END, hashes)
    records.delete_range(TREE_PREFIX, _TREE_END, meta)
    records.delete_range(DUE_PREFIX, DUES_END, meta)
    return records


def format_after(format_: bytes | None, names: Collection[str]) -> bytes:
    """The format of a database that had ``format_``, once the records ``names`` are in it."""
    if format_ == HISTORY_FORMAT or HISTORY_RECORD in names:
        return HISTORY_FORMAT
    return TYPES_FORMAT if format_ == TYPES_FORMAT or TYPES_RECORD in names else STORE_FORMAT


def encode_header(
    leaves: Mapping[int, bytes], tombstone_count: int, format_: bytes, handles: Handles
) -> WriteBatch:
    """The header of the tree and the disk format, which make the computed records valid."""
    records = encode_places((), {HEADER: leaves[HEADER]}, handles)
    records.put(FORMAT_NAME, format_, handles[Family.META])
    records.put(TOMBSTONES_NAME, encode_count(tombstone_count), handles[Family.META])
    return records
