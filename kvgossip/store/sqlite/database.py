"""SQLite's files and connections: how they are created, verified, read and written.

Only one connection writes or checkpoints, and only under ``write_lock``, because some versions of SQLite can
corrupt a WAL if two do so at once. All others are read-only. A read-only connection closes last, or SQLite
would run a checkpoint of its own, for which the page checksums may not be ready.

After an error other than a failed sync or damage, SQLite has rolled back and the step can be repeated. After
a failed sync, the kernel may have dropped the unwritten pages, so a later success would prove nothing.
"""

import ctypes
import errno
import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from threading import Lock, RLock
from time import monotonic

from kvgossip.durable_sync import sync_durably
from kvgossip.errors import (
    CommitRefusedError,
    CorruptRowError,
    DamagedError,
    OutcomeUnknownError,
    ReadFailedError,
    StoreError,
    StoreFullError,
)
from kvgossip.store.directory.checks import check_engine_files
from kvgossip.store.directory.files import DATABASE, is_engine_file, sync_directory
from kvgossip.store.directory.limits import VALUES_BYTES_MIN, free_bytes
from kvgossip.store.sqlite import forks, tables
from kvgossip.store.sqlite.checksums import SUMS, WAL, PageChecksums
from kvgossip.store.sqlite.images import WAL_BYTES_FREE, Image
from kvgossip.store.sqlite.journal import FILES, SYNCED
from kvgossip.store.sqlite.view import SqliteView

NEW = f"{DATABASE}-new"
STEP_BYTES = 4 << 20
"""A step ends after the statement with which it has written this much to the WAL."""
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
_WAL_MODE = 2
_WRITER_CACHE_BYTES = 2 << 20
_SNAPSHOT_CACHE_BYTES = 1 << 20
_REPEATABLE = (sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_BUSY)
"""SQLite reports an exceeded quota as a failed write."""


class Database:
    def __init__(self, path: Path, cache_bytes: int, divisor: int) -> None:
        """Create the database or verify all its pages. Raises ``StoreError``, ``OSError`` or SQLite's."""
        self.path = path
        self.divisor = divisor
        self.lock = Lock()
        """Guards the view and the snapshots. Only ``replace_files`` holds it during a sync."""
        self.write_lock = RLock()
        self.statement_lock = RLock()
        """Like ``write_lock``, but a long step releases it between statements, so that a fork can pass."""
        self.fatal_reason: str | None = None
        """Why nothing more is written."""
        self.closed_reason: str | None = None
        self.is_view_pinned = False
        """True while the view must not see the latest transaction."""
        self.snapshots: dict[Image, bool] = {}
        """The open snapshots, and whether the disk had space when each was taken."""
        self.abort_reason = ""
        """Why the store last closed snapshots that were in use."""
        self.descriptors: dict[str, int] = {}
        """They close after the connections, because that releases all of SQLite's locks on a file."""
        self.size_min = 0
        """The database file is at least this long, unless another program has cut it."""
        self.postponed_bytes = 0
        """By how much the database file will grow once the snapshots allow a checkpoint."""
        self.total_page_bytes = self.free_page_bytes = self.slack_bytes = 0
        self.progressed_s = 0.0
        """When a part of a step was last completed."""
        self._cache_bytes = cache_bytes
        self._connections = ExitStack()
        self._spare: sqlite3.Connection | None = None
        check_engine_files(path, (DATABASE, WAL, SUMS, NEW, *FILES, SYNCED))
        if not (path / DATABASE).exists():
            _create(path)
        self._checksums = _verify(path)
        with forks.no_fork:
            self.view = SqliteView(self._connect())
            forks.databases.add(self)

    # -- reads

    def read[T](self, method: Callable[..., T], *arguments: object) -> T:
        """Call a method of a view. Raises ``CorruptRowError``, or ``StoreError`` if the view is closed."""
        with self.lock:
            if self.closed_reason is not None:
                raise StoreError(self.closed_reason)
            try:
                return method(*arguments)
            except (sqlite3.Error, TypeError, OverflowError) as error:  # damage can change a column's type
                is_transient = getattr(error, "sqlite_errorcode", None) in _REPEATABLE
                kind = ReadFailedError if is_transient else CorruptRowError
                raise kind(f"{self.path / DATABASE} cannot be read: {error}") from None

    def open_snapshot(self, sequence: int | None, had_free_space: bool) -> Image:
        """The caller holds ``lock``. Without a ``sequence``, the image's view is a copy of the current one.

        Its overlay hides whatever the running fold changes, so the next checkpoint is early enough to pin it.
        """
        # One connection is opened in advance, so that a backup can still be taken of removed files.
        if self._spare is None and not self.is_in_place(DATABASE):
            raise StoreError(f"{self.path / DATABASE} is lost, so only one backup can run at a time")
        connection = self._spare or tables.connect(
            self.path / DATABASE, _SNAPSHOT_CACHE_BYTES, is_read_only=True
        )
        image, self._spare = Image(connection, sequence), None
        self.snapshots[image] = had_free_space
        if sequence is None:
            try:
                image.view.renew()
            except sqlite3.Error:
                self.close_snapshots([image])
                raise
            image.view.active, image.view.frozen = self.view.active.copy(), self.view.frozen.copy()
        return image

    def close_snapshots(self, snapshots: Iterable[Image]) -> None:
        """The caller holds ``lock``."""
        for image in [image for image in snapshots if image in self.snapshots]:
            del self.snapshots[image]
            if (connection := image.close()) is not None:
                self._release(connection)

    @property
    def is_wal_pinned(self) -> bool:
        return not all(image.is_copied for image in [*self.snapshots])

    def renew_view(self) -> None:
        self.progressed_s = monotonic()  # a commit or a checkpoint has ended
        with self.lock:
            if not self.is_view_pinned:
                self.view.renew()

    # -- writes

    @contextmanager
    def writing(self) -> Iterator[sqlite3.Connection]:
        """Lend the connection that writes. Raises ``CommitRefusedError`` or ``OutcomeUnknownError``."""
        with self.write_lock, self.statement_lock:
            if self.fatal_reason is not None:
                raise CommitRefusedError(self.fatal_reason)
            try:
                yield self._writer
            except BaseException as error:
                self._checksums.may_have_invalid_frames = True
                with suppress(sqlite3.Error):
                    self._writer.rollback()
                if isinstance(error, sqlite3.Error | OSError):
                    raise self._write_error(error) from None
                raise

    @contextmanager
    def step(self) -> Iterator[sqlite3.Connection]:
        """Run a transaction and a checkpoint. If that fails, the transaction may have committed."""
        with self.write_lock:
            with self._transaction() as connection:
                yield connection
            self.checkpoint()

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Run a transaction that the journal lacks, so that a start must not discard it as surplus."""
        with self.write_lock:
            with self._transaction() as connection:
                yield connection
            try:
                self._checksums.record(wal=self.descriptors[WAL], file=self.descriptors[SUMS])
            except OSError as error:
                raise self.fail(f"{self.path / SUMS} cannot be written: {error.strerror}") from None

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self.writing() as connection:
            if self._wal_bytes() or self.snapshots:
                self.checkpoint()
            connection.execute("BEGIN IMMEDIATE")
            yield connection
            connection.commit()

    def run_in_steps(self, work: Iterator[object], between_steps: Callable[[], None] = lambda: None) -> None:
        """Advance ``work`` to its end. It uses ``writer``, and yields wherever a step may end."""
        is_done = False
        while not is_done:
            with self.step():
                end_bytes = self._wal_bytes() + STEP_BYTES // self.divisor
                for _ in work:
                    self.statement_lock.release()
                    self.statement_lock.acquire()
                    if self._wal_bytes() >= end_bytes:
                        break
                else:
                    is_done = True
            if not is_done:
                between_steps()

    @property
    def writer(self) -> sqlite3.Connection:
        """The connection that writes, for use inside a step."""
        return self._writer

    def checkpoint(self) -> None:
        """Copy the WAL into the database and empty it, as far as the snapshots allow."""
        with self.writing() as connection:
            self.renew_view()
            self._copy_images()
            if not self.is_wal_pinned:
                self.postponed_bytes = 0  # so that the growth is not counted twice
            self._checksums.record(wal=self.descriptors[WAL], file=self.descriptors[SUMS])
            self.progressed_s = monotonic()
            [(free_pages,)] = connection.execute("PRAGMA freelist_count")
            [(page_count,)] = connection.execute("PRAGMA page_count")
            self.total_page_bytes = page_count * tables.PAGE_BYTES
            self.free_page_bytes = free_pages * tables.PAGE_BYTES
            state = tables.read_state(connection)
            self.slack_bytes = state.slack_bytes
            if self.file_bytes() < self.size_min:
                raise sqlite3.DatabaseError("the file was truncated")
            self.size_min = 0
            connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
            self.size_min = self.file_bytes()
            self.renew_view()  # only a reader that began after the checkpoint does without the WAL
            [(is_busy, frame_count, copied_count)] = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            self.size_min = self.file_bytes()
            self._checksums.may_have_invalid_frames &= bool(is_busy)
            self.postponed_bytes = max(self.total_page_bytes - self.size_min, 0)
            if frame_count == copied_count:
                self._checksums.frames.clear()
            self._pin_images(state)

    def release_wal(self) -> None:
        """Empty the WAL if a snapshot or an error has kept the last step from it."""
        with self.writing():
            if self._wal_bytes() and not self.is_wal_pinned:
                self.checkpoint()

    def fail(self, reason: str) -> OutcomeUnknownError:
        """Refuse all further writes, and return the error to raise."""
        self.fatal_reason = f"{reason}. This node accepts no writes until it is restarted"
        return OutcomeUnknownError(reason)

    # -- files

    def file_bytes(self) -> int:
        return os.fstat(self.descriptors[DATABASE]).st_size

    def is_in_place(self, name: str) -> bool:
        with suppress(FileNotFoundError, NotADirectoryError):
            return os.path.samestat(os.stat(self.path / name), os.fstat(self.descriptors[name]))
        return False

    def restore_files(self) -> None:
        """Copy the files that have lost their names from their descriptors, and switch to the copies."""
        with self.write_lock:
            self._checksums.record(wal=self.descriptors[WAL], file=self.descriptors[SUMS])
            for name in (WAL, SUMS, DATABASE):  # the database is valid only with the other two
                if not self.is_in_place(name):
                    _install(self.path, name, _chunks(self.descriptors[name]))
            with self.lock:
                self.abort_reason = "the database had to be reopened"
                self._disconnect()
                try:
                    self.view.connection = self._connect()
                except (OSError, sqlite3.Error) as error:
                    self.closed_reason = f"{self.path / DATABASE} could not be opened again: {error}"
                    raise self.fail(self.closed_reason) from None

    def replace_files(self, source: Path) -> None:
        """Switch to the durable database in the directory ``source``. Raises ``StoreError``.

        A crash leaves either database, perhaps without checksums, but never with the other's files.
        """
        with self.write_lock:
            with self.lock:
                self.abort_reason = "the database was replaced"
                self.close_snapshots(self.snapshots)
            self.checkpoint()
            with self.lock:
                self._disconnect()
                try:
                    for name in (WAL, SUMS):
                        (self.path / name).unlink(missing_ok=True)
                        sync_directory(self.path)
                    for name in (DATABASE, SUMS):
                        (source / name).replace(self.path / name)
                        sync_directory(self.path)
                    self._checksums = PageChecksums((self.path / SUMS).read_bytes())
                    self.view.connection, self.size_min = self._connect(), 0
                    sync_directory(self.path)
                except (OSError, sqlite3.Error) as error:
                    self.closed_reason = f"{self.path / DATABASE} could not be replaced: {error}"
                    raise self.fail(self.closed_reason) from None

    def close(self) -> None:
        with self.write_lock, self.lock:
            self.fatal_reason = self.closed_reason = f"the database in {self.path} is closed"
            self._disconnect()

    def progress(self) -> object:
        with suppress(sqlite3.ProgrammingError):  # it is closed
            return self.progressed_s, self._writer.total_changes
        return None

    def abandon(self) -> None:
        """In a forked child, make sure that nothing touches the parent's files, not even at the exit."""
        self.lock, self.write_lock, self.statement_lock = Lock(), RLock(), RLock()
        self.fatal_reason = self.closed_reason = f"{self.path} belongs to the process that opened it"
        # Python would close the connections, and SQLite would take the last one for the last user.
        readers = [connection for image in self.snapshots for connection in image.connections]
        for connection in (self._writer, self.view.connection, self._spare, *readers):
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(connection))
        self.snapshots = {}

    # -- private

    def _pin_images(self, state: tables.State) -> None:
        files, checksums = self.descriptors, self._checksums
        with self.lock:
            for image in self.snapshots:
                if not image.sums and (
                    image.sequence is None or image.sequence <= state.sequence == state.begun
                ):
                    size, frames = self.total_page_bytes, checksums.frames.copy()
                    image.pin(
                        size, checksums.up_to(size), database=files[DATABASE], wal=files[WAL], frames=frames
                    )

    def _copy_images(self) -> None:
        """A copy that does not fit is not made, so the WAL fills the disk before it has the copy's size."""
        for image in [image for image in [*self.snapshots] if image.sums and not image.is_copied]:
            try:
                spare_bytes = free_bytes(self.path) - self.postponed_bytes - VALUES_BYTES_MIN // self.divisor
                due_bytes = image.due_bytes(WAL_BYTES_FREE // self.divisor, spare_bytes)
                while image.copied_bytes < due_bytes and not image.is_closed:
                    image.copy_part(self.path / NEW, self.lock)
                    self.progressed_s = monotonic()
                with self.lock:
                    if image.copied_bytes == image.size and image.copy is not None and not image.is_closed:
                        self._release(image.switch_to_copy())
            except (OSError, sqlite3.Error) as error:
                with self.lock:
                    self.abort_reason = f"the snapshot could not be copied within {self.path}: {error}"
                    self.close_snapshots([image])

    def _release(self, connection: sqlite3.Connection) -> None:
        if self._spare is None:
            connection.rollback()
            self._spare = connection
        else:
            connection.close()

    def _connect(self) -> sqlite3.Connection:
        """Open the files and connections, and return the view's."""
        file = self.path / DATABASE
        with ExitStack() as stack:
            for name in (DATABASE, WAL, SUMS):
                self.descriptors[name] = os.open(self.path / name, os.O_RDWR | os.O_CREAT, 0o600)
                stack.callback(os.close, self.descriptors[name])
            if self._wal_bytes():
                sync_durably(self.descriptors[WAL])  # a killed process may have left it in the cache
            readers = stack.enter_context(ExitStack())
            self._writer = tables.connect(file, _WRITER_CACHE_BYTES // self.divisor)
            stack.callback(self._writer.close)
            reader = readers.enter_context(
                closing(tables.connect(file, self._cache_bytes, is_read_only=True))
            )
            SqliteView(reader).renew()
            self._spare = tables.connect(file, _SNAPSHOT_CACHE_BYTES, is_read_only=True)
            self._connections = stack.pop_all()
        return reader

    def _disconnect(self) -> None:
        self.close_snapshots(self.snapshots)
        if self._spare is not None:
            self._spare.close()
        self._connections.close()

    def _wal_bytes(self) -> int:
        return os.fstat(self.descriptors[WAL]).st_size

    def _write_error(self, error: sqlite3.Error | OSError) -> StoreError:
        code = getattr(error, "sqlite_errorcode", None)
        if code == sqlite3.SQLITE_FULL or getattr(error, "errno", None) in NO_SPACE:
            return StoreFullError(f"the disk of {self.path} is full; free some space, and writes will resume")
        reason = f"{self.path / DATABASE} cannot be written: {error}"
        return CommitRefusedError(reason) if code in _REPEATABLE else self.fail(reason)


def _create(path: Path) -> None:
    if others := sorted(name for name in os.listdir(path) if is_engine_file(name) and name != NEW):
        raise StoreError(
            f"{path} holds {others[0]}, but its file {DATABASE} is missing: put it back, or start with an"
            " empty directory, which is then filled from the other nodes"
        )
    (path / NEW).unlink(missing_ok=True)
    (path / NEW).touch(0o600)
    with forks.no_fork, closing(tables.connect(path / NEW, _WRITER_CACHE_BYTES)) as connection:
        tables.create(connection)
    _install(path, DATABASE, [(path / NEW).read_bytes()])


def _verify(path: Path) -> PageChecksums:
    with (path / DATABASE).open("rb") as file:
        header = file.read(100)
        version, is_ours = (
            int.from_bytes(header[60:64]),
            int.from_bytes(header[68:72]) == tables.APPLICATION_ID,
        )
        if is_ours and version > tables.FORMAT:
            raise StoreError(
                f"{path} has disk format {version}, but this version reads only 2 to {tables.FORMAT}:"
                " run the version that wrote it, or start with an empty directory, which is then filled from"
                " the other nodes"
            )
        if not is_ours or version != tables.FORMAT:
            raise DamagedError(str(path), f"{DATABASE} lacks the header of a kvgossip database")
        if int.from_bytes(header[16:18]) != tables.PAGE_BYTES or not any(header[52:56]):
            raise DamagedError(str(path), f"the page size or the auto_vacuum mode of {DATABASE} was changed")
        if (path / SUMS).exists():
            checksums = PageChecksums((path / SUMS).read_bytes())
            if (damage := checksums.find_damage(path)) is not None:
                raise DamagedError(str(path), damage)
            if checksums.has_surplus_wal:
                with (path / WAL).open("wb") as wal:
                    sync_durably(wal.fileno())
            return checksums
        if (path / WAL).exists() and (path / WAL).stat().st_size:
            raise DamagedError(str(path), f"without {SUMS}, nothing shows that {WAL} belongs to {DATABASE}")
        with forks.no_fork, closing(tables.connect(path / DATABASE, _WRITER_CACHE_BYTES)) as connection:
            [(verdict,)] = connection.execute("PRAGMA integrity_check(1)")
            if verdict == "ok" and header[18] != _WAL_MODE:  # as in a copy that VACUUM INTO has made
                connection.executescript("PRAGMA journal_mode = OFF; PRAGMA journal_mode = WAL")
        if verdict != "ok":
            raise DamagedError(str(path), " ".join(verdict.split()))
        checksums = PageChecksums.compute(file.fileno())
    _install(path, SUMS, [bytes(checksums.sums)])
    return checksums


def _install(path: Path, name: str, chunks: Iterable[bytes]) -> None:
    """Write a file atomically and durably."""
    try:
        with open(os.open(path / NEW, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.writelines(chunks)
            file.flush()
            sync_durably(file.fileno())
        (path / NEW).replace(path / name)
    finally:
        (path / NEW).unlink(missing_ok=True)
    sync_directory(path)


def _chunks(descriptor: int) -> Iterator[bytes]:
    offset = 0
    while chunk := os.pread(descriptor, 1 << 20, offset):
        yield chunk
        offset += len(chunk)
