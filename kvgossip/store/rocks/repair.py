"""Repair of a data directory: all rows that can be read move to a new database, the others are named.

A block with a wrong checksum cannot be deleted out of RocksDB: scans stop at it, and a compaction that meets
it ends all writes. So the rows are copied. What is lost is not guessed: the node clock is copied as it is. To
the peers the node just lacks these rows, and the first exchange after its start brings them back.

Rows are read in order. Each *gap*, a range of keys that cannot be read, is skipped; its end is found by
doubling and halving. A key that *hashes* has and the copy lacks is read once more by itself, and is lost if
that fails, too. A row that is newer than a damaged block is never replaced by an older one, because RocksDB
refuses every read that would have to look into the block. Hashes, digests and tree are not copied but
computed at the next start.

A file that cannot be opened at all is left out (``open_past_damage``). If the database still cannot be
opened, or the node's own records (replica id, clock) are in a damaged block, nothing is kept: all files are
set aside, the node begins anew as another replica, and its peers bring the data.

The copy is made in ``REPAIRED`` and replaces the old files, which move to ``DAMAGED``. If this is
interrupted, the next repair or the next opening completes it (``rocks/swap.py``).
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from kvgossip.errors import CorruptRowError, DamagedError, StoreError
from kvgossip.model.ids import Key
from kvgossip.store.rocks.bulk_writer import BulkWriter
from kvgossip.store.rocks.database import Database, open_damaged, open_database
from kvgossip.store.rocks.directory import has_database
from kvgossip.store.rocks.errors import open_error
from kvgossip.store.rocks.files import LOST_LOG
from kvgossip.store.rocks.repair_swap import begin_copy, finish_swap, mark_complete
from kvgossip.store.rocks.schema import FORMAT_KEY, GC_INDEX_END, HASH_BYTES, TREE_PREFIX, Family

STEP_ROWS = 256
LOST_KEYS_LISTED_MAX = 1_000


@dataclass(slots=True)
class RepairResult:
    """What a repair kept and lost. ``lost`` holds the first ``LOST_NAMED_MAX`` keys of ``lost_count``."""

    kept_count: int = 0
    lost_count: int = 0
    lost: list[Key] = field(default_factory=list)
    gap_count: int = 0
    """Places at which rows, or what is computed from them, could not be read."""
    discard_reason: str | None = None
    """Why nothing was kept and the directory no longer holds a database; else None."""


def repair_directory(path: Path) -> RepairResult:
    """Copy what can be read of the database in ``path``. No node may run on it meanwhile.

    Raises ``StoreError`` if ``path`` holds no database of kvgossip, is in use, or cannot be written. It is
    then as it was.
    """
    if not has_database(path):
        raise StoreError(f"{path} holds no database")
    try:
        try:
            return _copy_directory(path, _open_for_repair(path))
        except (DamagedError, CorruptRowError) as error:
            begin_copy(path)
            _swap(path)
            return RepairResult(
                discard_reason=str(error.reason if isinstance(error, DamagedError) else error)
            )
    except OSError as error:
        raise open_error(path, f"{error.strerror}") from None


def _open_for_repair(path: Path) -> Database:
    try:
        return open_database(path)
    except DamagedError:
        return open_damaged(path)


def _copy_directory(path: Path, damaged: Database) -> RepairResult:
    """Raises ``CorruptRowError`` if the records of the node itself cannot be read."""
    try:
        target = begin_copy(path)
        copy = open_database(target)
        try:
            result = _copy(damaged, copy)
            data_loss_reason = damaged.data_loss_reason
            if data_loss_reason is None and result.lost_count:
                data_loss_reason = (
                    f"a repair lost {result.lost_count} {'row' if result.lost_count == 1 else 'rows'}"
                )
            if data_loss_reason is not None:
                (target / LOST_LOG).write_text(data_loss_reason)
        finally:
            copy.close()
    finally:
        damaged.close()
    _swap(path)
    return result


def _swap(path: Path) -> None:
    mark_complete(path)
    finish_swap(path)


def _copy(damaged: Database, copy: Database) -> RepairResult:
    result = RepairResult()
    writer = BulkWriter(copy)
    for name, data in _read_metadata(damaged):
        writer.put(Family.META, name, data)
    for key, data in _read_past_gaps(damaged, Family.ENTRIES, result):
        writer.put(Family.ENTRIES, key, data)
        result.kept_count += 1
    writer.write()
    for position, _ in _read_past_gaps(damaged, Family.HASHES, result):
        _salvage(damaged, copy, writer, Key(position[HASH_BYTES:]), result)
    writer.write()
    copy.sync()
    return result


def _read_metadata(damaged: Database) -> list[tuple[bytes, bytes]]:
    """The records of identity, clock and members. Raises ``CorruptRowError`` unless all can be read."""
    records = []
    progress = RepairResult()
    for name, data in _read_past_gaps(damaged, Family.META, progress, start=GC_INDEX_END):
        if progress.gap_count or name.startswith(TREE_PREFIX):
            break
        records.append((name, data))
        if name == FORMAT_KEY:  # the last of them
            return records
    raise CorruptRowError("the node's own metadata cannot be read")


def _salvage(damaged: Database, copy: Database, writer: BulkWriter, key: Key, result: RepairResult) -> None:
    """Copy the row of ``key`` if the scan has missed it, or note it as lost."""
    if copy.get(Family.ENTRIES, key) is not None:
        return
    try:
        data = damaged.get(Family.ENTRIES, key)
    except Exception:  # of the library, without a class of its own: the row is in a damaged block
        data = None
    if data is not None:
        writer.put(Family.ENTRIES, key, data)
        result.kept_count += 1
    else:
        result.lost_count += 1
        if len(result.lost) < LOST_KEYS_LISTED_MAX:
            result.lost.append(key)


def _read_past_gaps(
    database: Database, family: Family, result: RepairResult, *, start: bytes = b""
) -> Iterator[tuple[bytes, bytes]]:
    """The rows of a family in order of key, without those that cannot be read. Counts the gaps."""
    while True:
        rows, is_intact = _read(database, family, start, STEP_ROWS)
        yield from rows
        if rows:
            start = rows[-1][0] + b"\0"
        if not is_intact:
            result.gap_count += 1
            resume_key = _end_of_gap(database, family, start)
            if resume_key is None:
                return
            start = resume_key
        elif not rows:
            return


def _end_of_gap(database: Database, family: Family, start: bytes) -> bytes | None:
    """The first key behind ``start`` from which rows can be read again; None if there is none."""
    width = len(start) + 8
    low = int.from_bytes(start.ljust(width, b"\0"), "big")
    end = 1 << 8 * width
    step = 1
    while low + step < end and not _is_readable(database, family, (low + step).to_bytes(width, "big")):
        step *= 2
    if low + step >= end:
        return None
    bad, good = low + step // 2, low + step
    while good - bad > 1:
        middle = (bad + good) // 2
        if _is_readable(database, family, middle.to_bytes(width, "big")):
            good = middle
        else:
            bad = middle
    return good.to_bytes(width, "big")


def _is_readable(database: Database, family: Family, key: bytes) -> bool:
    return _read(database, family, key, 1)[1]


def _read(
    database: Database, family: Family, start: bytes, rows_max: int
) -> tuple[list[tuple[bytes, bytes]], bool]:
    """Up to ``rows_max`` rows from ``start`` on, and whether all rows on the way could be read."""
    records: list[tuple[bytes, bytes]] = []
    cursor = database.iterator(family)
    try:
        cursor.seek(start)
        while cursor.valid() and len(records) < rows_max:
            records.append((cursor.key(), cursor.value()))
            cursor.next()
        cursor.status()
    except Exception:  # of the library, without a class of its own: a block that cannot be read
        return records, False
    finally:
        del cursor
    return records, True
