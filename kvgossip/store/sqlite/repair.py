"""Offline repair: builds a new database from what is readable in a damaged one.

Intact rows and metadata are copied unchanged, and derived data is computed anew. To its peers the node
simply lacks the lost rows, and its first anti-entropy exchange restores them.

Rows are read from their table in order of rowid, which needs no index. Each *gap*, an unreadable range, is
skipped by exponential and binary search. The table *hashes* lists every key again, and so reveals what a gap
contained. A key that it lists and the copy lacks is retried with a point read, and is lost if that fails too.

What SQLite cannot reach is taken directly from the pages (``page_scan``): metadata records, and each row with
a valid checksum, unless *hashes* shows that it is outdated. That works even without the file's header.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from pathlib import Path
from shutil import rmtree
from typing import Any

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
from kvgossip.store.sqlite.page_scan import find_rows
from kvgossip.store.sqlite.tables import APPLICATION_ID, FORMAT, SIGN, State, summary_crc
from kvgossip.store.sqlite.view import KEY_END, checked

type MendRecords = Callable[[dict[str, bytes]], dict[str, bytes]]
"""Makes the metadata safe to start from, if some of its records may be lost."""

LOST_KEYS_LISTED_MAX = 1_000
_UNREADABLE = (sqlite3.DatabaseError, MemoryError, UnicodeDecodeError)
"""Damage can make a value seem huge, and put any bytes in an error message."""
_INTEGER_MIN, _INTEGER_END = -(1 << 63), 1 << 63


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
    may_lack_records: bool = False
    """True if the node's own metadata could be read only in part, or only from the pages."""


def repair_directory(path: Path, digest_seed: DigestSeed = 0, mend: MendRecords = dict) -> RepairResult:
    """Rebuild the database in ``path`` from its readable rows. No node may be using it.

    Raises ``StoreError`` and leaves the directory unchanged if it has no database of this release, is in use,
    is not writable, or has lost all its rows.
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
                    result = _copy(path, digest_seed, mend)
            except BaseException:
                rmtree(path / REPAIRED, ignore_errors=True)
                raise
            mark_complete(path)
            finish_swap(path)
    except OSError as error:
        raise open_error(path, error) from None
    return result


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


def _copy(path: Path, digest_seed: DigestSeed, mend: MendRecords) -> RepairResult:
    sums = (path / SUMS).read_bytes() if (path / SUMS).exists() else b""
    checksums = PageChecksums(sums)
    has_damaged_pages = checksums.find_damage(path) is not None
    target = begin_copy(path)
    # SQLite ignores the WAL of an immutable database.
    uri = f"{(path / DATABASE).absolute().as_uri()}?mode=ro&immutable={checksums.has_surplus_wal:d}"
    with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as connection:
        try:
            if not has_damaged_pages or not sums:
                _check_format(path, connection)
        except _UNREADABLE as error:
            _raise_unless_damage(path, error)
        pages = _changed_pages(path, sums) if has_damaged_pages else []
        damaged = _DamagedDatabase(path, connection, checksums.frames, pages)
        result, header = damaged.result, damaged.header
        records = mend(damaged.records) if result.may_lack_records else damaged.records
        with loading(target, records, digest_seed) as copy:
            damaged.salvage(copy)
    if not result.kept_count and (result.lost_count or (header.row_count if header else result.gap_count)):
        raise StoreError(
            f"no row of {path / DATABASE} is readable, so nothing was changed: restore a backup or, to copy"
            f" the data from the peers, move {DATABASE}* and journal.* out of {path} and start the node"
        )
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
    elif damaged.has_lost_commits or result.may_lack_records or (path / LOST_LOG).exists() or not is_whole:
        _mark_loss(target, "files were damaged, and recent commits may be missing")
    return result


def _changed_pages(path: Path, sums: bytes) -> list[int]:
    """Return the numbers of the pages that differ from the checksums that ``sums`` has for them."""
    with (path / DATABASE).open("rb") as file:
        actual = PageChecksums.compute(file.fileno()).sums
    offsets = range(len(PageChecksums(b"").sums), min(len(sums), len(actual)), 4)
    return [number for number, at in enumerate(offsets, 1) if sums[at : at + 4] != actual[at : at + 4]]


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
    def __init__(
        self, path: Path, connection: sqlite3.Connection, frames: dict[int, int], damaged_pages: list[int]
    ) -> None:
        """Read the metadata and the journal."""
        self._connection, self._damaged_pages = connection, damaged_pages
        self._find_rows = partial(find_rows, path, frames, damaged_pages)
        self.result = RepairResult()
        connection.text_factory = bytes
        try:
            # With a writable schema, SQLite accepts a file that is shorter than its header says.
            connection.executescript("PRAGMA writable_schema = ON; PRAGMA cell_size_check = ON; BEGIN")
            self.records = self._read_records()
        except (*_UNREADABLE, CorruptRowError) as error:
            _raise_unless_damage(path, error)
            self.records = dict(reversed([*self._find_intact(str)]))
            self.result.may_lack_records = True
            self.result.gap_count += 1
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
            if isinstance(key, bytes) and key.startswith(KEY_END):  # left by an interrupted compaction
                continue
            try:
                checked(key, crc, data)
            except CorruptRowError:
                self.result.gap_count += 1
                continue
            if key not in self._recent and key not in copy:
                self._keep(copy, key, data)
        if self.result.gap_count or self._damaged_pages:
            for key, data in self._find_intact(bytes):
                is_new = key < KEY_END and key not in self._recent and key not in copy
                if is_new and not self._is_outdated(copy, Key(key), data):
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

    def _find_intact[T: (str, bytes)](self, kind: type[T]) -> Iterator[tuple[T, bytes]]:
        """Yield the intact metadata records (``str``) or entries (``bytes``) in the pages."""
        row: list[Any]
        for row in self._find_rows():
            if [*map(type, row)] == [kind, int, bytes]:
                name, crc, data = row
                with suppress(CorruptRowError):
                    yield name, checked(name.encode() if kind is str else name, crc, data)

    def _is_outdated(self, copy: BulkLoader, key: Key, data: bytes) -> bool:
        """Return True if *hashes* is readable, and does not list exactly this version."""
        seed = copy.store.digest_seed
        if self.header is None or self.header.seed_check != seed_check(seed):
            return False
        query = "SELECT substr(summary, 1, 16) FROM hashes WHERE hash = ? AND key = ?"
        row = self._read_one(query, key_hash(seed, key) - SIGN, key)
        return row not in (None, (entry_digest(seed, key, data).to_bytes(16),))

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
        rows = chain([self._read_one("SELECT * FROM state") or ()], self._find_rows())
        for row in rows:
            if len(row) == len(State._fields) and all(type(n) is int and n >= 0 for n in row):
                break
        else:
            return False
        state = State(*row)
        is_missing = not state.is_closed and not all((path / name).exists() for name in FILES)
        if is_missing:  # ``Journal`` creates the files, so a failed repair would hide this from the node
            _mark_loss(path, "a file of the journal was missing")
        with closing(Journal(path, state.salt)) as journal:
            for payload in journal.recover(state.sequence):
                self._replay(payload)
            return not is_missing and journal.describe_loss(state) is None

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
