"""Offline repair: builds a new database from what is readable in a damaged one.

The rows and the node clock are copied unchanged, and derived data is computed anew. To its peers the node
simply lacks the lost rows, and its first anti-entropy exchange restores them.

Rows are read from their table in order of rowid, which needs no index. Each *gap*, an unreadable range, is
skipped by exponential and binary search. The table *hashes* lists every key again, and so reveals what a gap
contained. A key that it lists and the copy lacks is retried with a point read, and is lost if that fails too.
Rows below a damaged interior page are taken directly from the file, if *hashes* confirms their digests.

If the schema or the node's metadata (replica ID, node clock) is unreadable, all files are set aside. The node
then starts as a new replica and bootstraps from its peers.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from shutil import rmtree
from typing import Any, BinaryIO
from zlib import crc32

import msgpack

from kvgossip.durable_sync import sync_durably
from kvgossip.errors import CorruptRowError, StoreError
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.ids import Key
from kvgossip.store.directory.checks import check_not_restoring, has_database, open_error
from kvgossip.store.directory.files import DATABASE, LOST_LOG, REPAIRED, sync_directory
from kvgossip.store.directory.ownership import keeping_owner
from kvgossip.store.directory.swap import begin_copy, finish_swap, mark_complete
from kvgossip.store.merkle_leaves import HEADER_RECORD, TreeHeader, seed_check
from kvgossip.store.sqlite.bulk_load import BulkLoader, DigestSeed, loading
from kvgossip.store.sqlite.checksums import SUMS, PageChecksums
from kvgossip.store.sqlite.journal import FILES, Journal
from kvgossip.store.sqlite.live_files import LockedDirectory
from kvgossip.store.sqlite.migration import is_old, migrate
from kvgossip.store.sqlite.tables import APPLICATION_ID, FORMAT, PAGE_BYTES, SIGN, State, summary_crc
from kvgossip.store.sqlite.view import KEY_END, checked

LOST_KEYS_LISTED_MAX = 1_000
_UNREADABLE = (sqlite3.DatabaseError, MemoryError, UnicodeDecodeError)
"""Damage can make a value seem huge, and put any bytes in an error message."""
_INTEGER_MIN, _INTEGER_END = -(1 << 63), 1 << 63

_TABLE_LEAF = 13
_LOCAL_BYTES_MAX = PAGE_BYTES - 35
_LOCAL_BYTES_MIN = (PAGE_BYTES - 12) * 32 // 255 - 23
_RECORD_BYTES_MAX = 64 << 20
_INTEGER_BYTES = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 8: 0, 9: 0}
"""By serial type. The types 8 and 9 stand for the values 0 and 1."""


@dataclass(slots=True)
class RepairResult:
    """The rows that a repair kept and lost. ``lost`` lists at most ``LOST_KEYS_LISTED_MAX`` keys."""

    kept_count: int = 0
    lost_count: int = 0
    lost: list[Key] = field(default_factory=list)
    gap_count: int = 0
    """The number of unreadable ranges, in the rows, their indexes and the journal."""
    is_count_exact: bool = True
    """False if ``lost_count`` may be too low."""
    discard_reason: str | None = None
    """If set, the reason why nothing was kept. The directory then no longer contains a database."""


def repair_directory(path: Path, digest_seed: DigestSeed = 0) -> RepairResult:
    """Rebuild the database in ``path`` from its readable rows. No node may be using it.

    Raises ``StoreError`` and leaves the directory unchanged if it has no database of this release, is in use,
    or is not writable.
    """
    try:
        with keeping_owner(path), ExitStack() as stack:
            check_not_restoring(path)
            if not is_old(path):
                migrate(path, digest_seed)  # finishes an interrupted conversion
            if path.is_dir():
                stack.enter_context(closing(LockedDirectory(path)))
                finish_swap(path)
            _check_repairable(path)
            try:
                with keeping_owner(path):  # so that the node's user can finish a swap that root began
                    result = _copy(path, digest_seed)
            except BaseException:
                rmtree(path / REPAIRED, ignore_errors=True)
                raise
            mark_complete(path)
            finish_swap(path)
    except OSError as error:
        raise open_error(path, error) from None
    return result


def find_entries(path: Path) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and entries in the pages of a file, without following its B-trees. Raises ``OSError``.

    One damaged interior page hides all leaves below it from SQLite. An entry that is found here has a valid
    checksum, but may be outdated.

    Source: "Database File Format", sections 1.6 and 2.1, sqlite.org.
    """
    with path.open("rb") as file:
        for number in range(2, path.stat().st_size // PAGE_BYTES + 1):
            page = _read_page(file, number)
            cell_count = min(int.from_bytes(page[3:5]), PAGE_BYTES // 4) if page[0] == _TABLE_LEAF else 0
            for at in range(8, 8 + 2 * cell_count, 2):
                with suppress(LookupError, ValueError):
                    yield _decode_entry(_read_record(file, page, int.from_bytes(page[at : at + 2])))


def _check_repairable(path: Path) -> None:
    if is_old(path):
        raise StoreError(
            f"{path} is from an earlier release, whose files this version only converts: repair it with"
            " kvgossip 0.16.0, or start with an empty directory, which is then filled from the peers"
        )
    if not has_database(path):
        raise StoreError(f"{path} holds no database")
    for file in filter(Path.is_file, path.glob(f"{DATABASE}*")):
        file.open("rb").close()  # a lack of permission is no damage


def _copy(path: Path, digest_seed: DigestSeed) -> RepairResult:
    sums = (path / SUMS).read_bytes() if (path / SUMS).exists() else b""
    has_damaged_pages = PageChecksums(sums).find_damage(path) is not None
    target = begin_copy(path)
    uri = f"{(path / DATABASE).absolute().as_uri()}?mode=ro"
    with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as connection:
        try:
            if not has_damaged_pages or not sums:
                _check_format(path, connection)
            damaged = _DamagedDatabase(path, connection)
        except (*_UNREADABLE, CorruptRowError) as error:
            _raise_unless_damage(path, error)
            return RepairResult(discard_reason=f"the node's own metadata cannot be read: {error}")
        with loading(target, damaged.records, digest_seed) as copy:
            damaged.salvage(copy)
    result, header = damaged.result, damaged.header
    # A damaged page may have hidden the journal's commits, and then the rest agrees with the old tree.
    is_whole = not has_damaged_pages and header is not None and header.row_count == result.kept_count
    if header is not None:  # it also counts the rows whose keys are unknown
        result.lost_count = max(result.lost_count, header.row_count - result.kept_count)
        is_whole &= (
            header.seed_check != seed_check(copy.store.digest_seed) or header.sum == copy.store.tree.root.sum
        )
    result.is_count_exact = not damaged.has_lost_commits and (header is not None or not result.gap_count)
    if result.lost_count:
        _mark_loss(target, f"a repair lost {result.lost_count} {'row' if result.lost_count == 1 else 'rows'}")
    elif damaged.has_lost_commits or (path / LOST_LOG).exists() or not is_whole:
        _mark_loss(target, "files were damaged, and recent commits may be missing")
    return result


def _check_format(path: Path, connection: sqlite3.Connection) -> None:
    [found] = connection.execute("SELECT * FROM pragma_application_id, pragma_user_version")
    if found not in ((APPLICATION_ID, FORMAT), (0, 0)):  # an emptied file has zeros
        raise StoreError(f"{path / DATABASE} is not in disk format {FORMAT}: use the version that wrote it")


def _mark_loss(path: Path, reason: str) -> None:
    """Make the node take a new writer ID at its next start."""
    with (path / LOST_LOG).open("w") as file:
        file.write(reason)
        file.flush()
        sync_durably(file.fileno())
    sync_directory(path)


def _raise_unless_damage(path: Path, error: BaseException) -> None:
    """Raise ``StoreError`` if another attempt could succeed, so that no intact data is set aside."""
    name = getattr(error, "sqlite_errorname", "")
    if name.startswith(
        ("SQLITE_CANTOPEN", "SQLITE_BUSY", "SQLITE_FULL", "SQLITE_IOERR_SHM", "SQLITE_READONLY")
    ):
        raise StoreError(f"the data directory {path} cannot be used: {error}") from None


class _DamagedDatabase:
    def __init__(self, path: Path, connection: sqlite3.Connection) -> None:
        """Read the metadata and the journal. Raises ``CorruptRowError`` or one of ``_UNREADABLE``."""
        self._connection, self._file = connection, path / DATABASE
        self.result = RepairResult()
        connection.text_factory = bytes
        # With a writable schema, SQLite accepts a file that is shorter than its header says.
        connection.executescript("PRAGMA writable_schema = ON; PRAGMA cell_size_check = ON; BEGIN")
        self.records = self._read_records()
        page = self._read_one("SELECT page FROM tree WHERE number = ?", HEADER_RECORD)
        self.header = TreeHeader.decode(page[0]) if page and type(page[0]) is bytes else None
        self._recent: dict[bytes, bytes | None] = {}
        self.has_lost_commits = not self._replay_journal(path)
        self.result.gap_count += self.has_lost_commits

    def salvage(self, copy: BulkLoader) -> None:
        for key, data in self._recent.items():
            if data is not None:
                self._keep(copy, key, data)
        for _, key, crc, data in self._read_past_gaps("rowid", "key, crc, data FROM entries"):
            if key == KEY_END:  # left by an interrupted compaction
                continue
            try:
                checked(key, crc, data)
            except CorruptRowError:
                self.result.gap_count += 1
                continue
            if key not in self._recent and key not in copy:
                self._keep(copy, key, data)
        if self.result.gap_count:
            for key, data in find_entries(self._file):
                if key not in self._recent and key not in copy and self._is_current(copy, Key(key), data):
                    self._keep(copy, key, data)
        lost: dict[Key, None] = {}
        for key in self._listed_keys():
            if key in self._recent or key in lost or key in copy:
                continue
            if not self._retry(copy, key):
                self.result.lost_count += 1
                if len(lost) < LOST_KEYS_LISTED_MAX:
                    lost[Key(key)] = None
        self.result.lost = sorted(lost)

    def _is_current(self, copy: BulkLoader, key: Key, data: bytes) -> bool:
        """Return True if *hashes* lists exactly this version."""
        seed = copy.store.digest_seed
        query = "SELECT summary FROM hashes WHERE hash = ? AND key = ?"
        row = self._read_one(query, key_hash(seed, key) - SIGN, key)
        return bool(
            row and type(row[0]) is bytes and row[0][:16] == entry_digest(seed, key, data).to_bytes(16)
        )

    def _listed_keys(self) -> Iterator[bytes]:
        for hash_, key, summary, deadline, crc in self._read_past_gaps(
            "hash", "key, summary, deadline, crc FROM hashes"
        ):
            try:
                expected = summary_crc(hash_ + SIGN, key, summary, 0 if deadline is None else deadline + SIGN)
            except TypeError, AttributeError:  # damage can change the type of a column
                expected = None
            if expected is not None and crc == expected:
                yield key
            else:
                self.result.gap_count += 1

    def _keep(self, copy: BulkLoader, key: bytes, data: bytes) -> None:
        copy.add(key, data)
        self.result.kept_count += 1

    def _retry(self, copy: BulkLoader, key: bytes) -> bool:
        with suppress(CorruptRowError):
            if row := self._read_one("SELECT crc, data FROM entries WHERE key = ?", key):
                self._keep(copy, key, checked(key, *row))
                return True
        return False

    def _read_records(self) -> dict[str, bytes]:
        stored = self._connection.execute("SELECT name, crc, data FROM meta NOT INDEXED").fetchall()
        records = {name: checked(name, crc, data) for name, crc, data in stored}
        with suppress(*_UNREADABLE):  # the index reveals a record that has vanished from the table
            if len(self._connection.execute("SELECT name FROM meta ORDER BY name").fetchall()) > len(records):
                raise CorruptRowError("a record is missing")
        return {name.decode(): data for name, data in records.items()}

    def _replay_journal(self, path: Path) -> bool:
        """Return False if it lacks commits."""
        row = self._read_one("SELECT * FROM state LIMIT ?", 1) or ()
        if len(row) != len(State._fields) or not all(type(n) is int and n >= 0 for n in row):
            return False
        state = State(*row)
        is_missing = not state.is_closed and not all((path / name).exists() for name in FILES)
        if is_missing:  # ``Journal`` creates the files, so a failed repair would hide this from the node
            _mark_loss(path, "a file of the journal was missing")
        with closing(Journal(path, state.salt)) as journal:
            for payload in journal.recover(state.sequence):
                self._replay(payload)
            return not (is_missing or journal.has_lost_records or journal.sequence < state.begun)

    def _replay(self, payload: memoryview) -> None:
        rows, records, leaves, _ = msgpack.unpackb(payload, use_list=False, strict_map_key=False)
        self._recent.update({row[0]: row[4] for row in rows})
        self.records = {name: data for name, data in (self.records | records).items() if data is not None}
        if HEADER_RECORD in leaves:
            self.header = TreeHeader.decode(leaves[HEADER_RECORD])

    def _read_one(self, statement: str, *arguments: object) -> tuple[Any, ...] | None:
        """Return the first row, an empty tuple if there is none, or None if it is unreadable."""
        try:
            return self._connection.execute(statement, arguments).fetchone() or ()
        except _UNREADABLE:
            return None

    def _read_past_gaps(self, position: str, source: str) -> Iterator[tuple[Any, ...]]:
        """Yield the readable rows in order of the integer column ``position``, and count the gaps."""
        statement = f"SELECT {position}, {source} WHERE {position} >= ? ORDER BY {position}"
        start = _INTEGER_MIN
        while start < _INTEGER_END:
            with suppress(*_UNREADABLE):
                for row in self._connection.execute(statement, (start,)):
                    yield row
                    if type(row[0]) is int:
                        start = max(start, row[0] + 1)
                return
            # A cursor reads one row ahead, so it has withheld the last intact one.
            while start < _INTEGER_END and (row := self._read_one(f"{statement} LIMIT 1", start)):
                yield row
                if type(row[0]) is not int or row[0] < start:
                    break
                start = row[0] + 1
            self.result.gap_count += 1
            start = self._find_gap_end(f"{statement} LIMIT 1", start)

    def _find_gap_end(self, statement: str, start: int) -> int:
        """Return a position after ``start`` at which reading succeeds again."""

        def is_readable(position: int) -> bool:
            return position >= _INTEGER_END or self._read_one(statement, position) is not None

        step = 1
        while not is_readable(start + step):
            step *= 2
        bad, good = start + step // 2, start + step
        while good - bad > 1:
            middle = (bad + good) // 2
            bad, good = (bad, middle) if is_readable(middle) else (middle, good)
        return good


def _read_page(file: BinaryIO, number: int) -> bytes:
    file.seek((number - 1) * PAGE_BYTES)
    return file.read(PAGE_BYTES)


def _read_record(file: BinaryIO, page: bytes, at: int) -> bytes:
    size, at = _read_varint(page, at)
    _rowid, at = _read_varint(page, at)
    if size <= _LOCAL_BYTES_MAX:
        return page[at : at + size]
    local = _LOCAL_BYTES_MIN + (size - _LOCAL_BYTES_MIN) % (PAGE_BYTES - 4)
    local = local if local <= _LOCAL_BYTES_MAX else _LOCAL_BYTES_MIN
    record, following = bytearray(page[at : at + local]), page[at + local : at + local + 4]
    while len(record) < min(size, _RECORD_BYTES_MAX) and any(following):
        overflow = _read_page(file, int.from_bytes(following))
        following = overflow[:4]
        record += overflow[4:]
    return bytes(record[:size])


def _decode_entry(record: bytes) -> tuple[bytes, bytes]:
    start, at = _read_varint(record, 0)
    key_type, at = _read_varint(record, at)
    crc_type = record[at]
    key_end = start + (key_type - 12) // 2
    crc_end = key_end + _INTEGER_BYTES[crc_type]
    key, data = record[start:key_end], record[crc_end:]
    if crc32(data, crc32(key)) != (int.from_bytes(record[key_end:crc_end]) or int(crc_type == 9)):
        raise ValueError("no intact entry")
    return key, data


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    number = 0
    while data[at] & 128:
        number, at = number << 7 | data[at] & 127, at + 1
    return number << 7 | data[at], at + 1
