"""``CommitLog``: replays the journal at a start, appends to it, and decides when to fold.

Reads continue in each of the following states::

    state            after                               ``append``
    healthy                                              commits, if the batch fits on the disk
    a pending fold   a fold that failed                  repeats it; on a full disk, deletes continue
    file_problem     a file was removed or replaced      refuses until the files are complete again
    fatal            EIO, a failed sync, or damage       refuses until the node restarts
"""

import errno
import sqlite3
import time
from collections import deque
from contextlib import suppress
from threading import RLock

import msgpack

from kvgossip.durable_sync import sync_durably
from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError, StoreFullError
from kvgossip.store.directory.files import DATABASE, LOST_LOG, sync_directory
from kvgossip.store.directory.ownership import keeping_owner
from kvgossip.store.merkle_leaves import HEADER_RECORD
from kvgossip.store.sqlite import tables
from kvgossip.store.sqlite.database import NO_SPACE, Database
from kvgossip.store.sqlite.folds import Folder
from kvgossip.store.sqlite.journal import FILES, Journal
from kvgossip.store.sqlite.live_files import CHECK_INTERVAL_S, LockedDirectory
from kvgossip.store.sqlite.space import DiskSpace

FOLD_BYTES = 12 << 20
FOLD_ROWS = 50_000
"""A fold starts when the journal's current file or the active layer has this size.

Commits wait for the previous fold at twice that size, which bounds the memory, or at once if space is low.
Between the two sizes, they keep pace with that fold, so that no single one waits for all of it.
"""
CACHE_DIVISOR = 6
"""The size of the page cache follows the memory limit. Beside a small one, folds are smaller too."""
SLOW_SYNC_S = 0.05
"""If the last two commits took longer, folds use longer steps where space allows, as each has five syncs."""
REPORTED_CHECKS = 2
"""A loss of files that was repaired is reported until this many calls of ``check_files`` have followed."""
RETRY_S = 1.0
CLOSE_FOLD_S = 1.0
"""After this long, a close leaves the rest of its fold to the journal, because a node must stop in time."""


class CommitLog:
    def __init__(
        self,
        directory: LockedDirectory,
        database: Database,
        *,
        keeps_loss_marker: bool,
        cache_bytes: int,
    ) -> None:
        """Replay the journal into the overlay. Raises ``StoreError``, ``OSError`` or ``sqlite3.Error``."""
        self.lock = RLock()
        """Held while a batch is written, and whenever the journal changes."""
        self.space = DiskSpace(database)
        self.file_problem: str | None = None
        self.sync_durations_s: deque[float] = deque(maxlen=8)
        self._directory, self._database, self._path = directory, database, database.path
        self._check_at_s = self._retry_at_s = 0.0
        self._fold_bytes_max = max(cache_bytes // CACHE_DIVISOR, 1 << 20)
        self._append_started_s: float | None = None
        self._reported_checks_left = 0
        self._is_ready = self._is_restorable = False
        state = database.read(tables.read_state, database.view.connection)
        self._salt = state.salt
        self.folder = Folder(database, state.sequence)
        directory.on_fork = self._abandon
        missing = [name for name in FILES if not (self._path / name).exists()]
        if missing and not state.is_closed:
            self._mark_loss(f"{self._path / missing[0]} is missing, although the node did not stop cleanly")
        self.journal = Journal(self._path, state.salt)
        try:
            self._replay(state)
            self.data_loss_reason = self._read_loss()
            self._clears_loss_marker = self.data_loss_reason is not None and not keeps_loss_marker
            sync_directory(self._path)
        except BaseException:
            self.journal.close()
            raise

    def make_ready(self) -> None:
        """Do the writes of a start, which have to wait if the disk is full. Raises ``StoreError``."""
        if self.data_loss_reason is not None:  # records behind the gap must not meet new ones
            self.fold()
            with self._database.writing():
                self.journal.erase_folded(self.folder.folded)
        with self._database.step() as connection:
            self.journal.sync_recovered()
            connection.execute("UPDATE state SET is_closed = 0")
        self._is_ready = True

    # -- commits

    @property
    def progressed_s(self) -> float:
        """A commit waits for the database until it writes its record. From then on, no fold can excuse it."""
        return self._append_started_s or self._database.progressed_s

    def append(self, payload: bytes) -> None:
        """Make a commit durable. The caller holds ``lock``. Raises as ``Store.write`` does."""
        journal, space, started_s = self.journal, self.space, time.monotonic()
        space.unchecked_bytes -= len(payload)
        if space.unchecked_bytes < 0 or started_s >= self._check_at_s or self._database.fatal_reason:
            self.check_writable(len(payload))
            started_s = time.monotonic()
        if journal.offset >= self._fold_bytes or (
            len(self._database.view.active.rows) >= FOLD_ROWS // self._database.divisor
        ):
            self._make_room()
            started_s = time.monotonic()
        self._append_started_s = started_s
        try:
            appended = journal.append(payload)
        except OSError as error:
            raise self._handle_append_error(error) from None
        finally:
            self._append_started_s = None
        self.sync_durations_s.append(time.monotonic() - started_s)
        if not self._directory.is_unchanged() and (loss := self._find_loss()) is not None:
            self._retract(loss)
            self._restore(loss)
            raise CommitRefusedError(self.file_problem)
        journal.confirm(*appended)
        if self._clears_loss_marker:
            self._clears_loss_marker = False
            with suppress(OSError):  # harmless: the next start takes another writer ID
                (self._path / LOST_LOG).unlink()

    def check_writable(self, batch_bytes: int) -> None:
        """The caller holds ``lock``. Raises ``CommitRefusedError``."""
        self._check_at_s = 0.0
        if self._database.fatal_reason is None:
            self._update_file_problem()
        if (reason := self._database.fatal_reason or self.file_problem) is not None:
            raise CommitRefusedError(reason)
        self.space.check(batch_bytes)
        try:
            if not self._is_ready:
                self.make_ready()
            self._retry_failed_fold()
        except OutcomeUnknownError:
            raise CommitRefusedError(self._database.fatal_reason) from None
        self._check_at_s = time.monotonic() + CHECK_INTERVAL_S

    def _handle_append_error(self, error: OSError) -> StoreError:
        reason = f"a sync of the journal in {self._path} failed: {error.strerror or error}"
        if error.errno == errno.EIO:
            return self._database.fail(reason)
        self._retract(reason)
        if error.errno not in NO_SPACE:
            return CommitRefusedError(reason)
        full = StoreFullError(f"the disk of {self._path} is full; free some space, and writes will resume")
        self.space.handle_no_space(full)
        return full

    def _retract(self, reason: str) -> None:
        try:
            self.journal.retract()
        except OSError:
            raise self._database.fail(reason) from None

    # -- folds

    def fold(self) -> None:
        """Move all published commits into the tables, while others continue. Raises ``StoreError``."""
        self.folder.finish()
        with self.lock:
            if not self.folder.is_pending:  # or else a commit has just frozen them
                self._freeze()
        self.folder.finish()

    def erase_journal(self) -> None:
        """Fold, and remove every commit made so far from the journal's files. Raises ``StoreError``."""
        for _ in range(3):  # each of the two files must be left, and may have an unpublished commit
            self.fold()
            with self.lock, self._database.writing():
                self.journal.erase_folded(self.folder.folded)

    @property
    def _fold_bytes(self) -> int:
        return min(FOLD_BYTES // self._database.divisor, self._fold_bytes_max)

    def _freeze(self) -> None:
        self.folder.finish()
        if self._is_ready:  # until then, the last record may have to be written again
            self.journal.switch_if_folded(self.folder.folded)
        is_slow = min([0.0, *self.sync_durations_s][-2:]) > SLOW_SYNC_S
        self.folder.step_statements_min = 16 if is_slow and self.space.unchecked_bytes > FOLD_BYTES else 1
        self.folder.freeze()

    def _make_room(self) -> None:
        rows_share = len(self._database.view.active.rows) * self._database.divisor / FOLD_ROWS
        headroom_share = max(self.journal.offset / self._fold_bytes, rows_share) - 1
        if self.folder.is_pending and headroom_share < 1 and self.space.unchecked_bytes > 0:
            self.folder.wait_for_share(headroom_share)
            return
        try:
            self._freeze()
        except StoreFullError as error:
            self.space.handle_no_space(error)
            raise
        except StoreError as error:
            raise CommitRefusedError(self._database.fatal_reason or str(error)) from None
        self.folder.start()

    def _retry_failed_fold(self) -> None:
        error = self.folder.error
        if error is not None and time.monotonic() >= self._retry_at_s:
            self._retry_at_s = time.monotonic() + RETRY_S
            if isinstance(error, StoreFullError):
                self.space.release_pinned(is_urgent=True)
            with suppress(CommitRefusedError):
                self.folder.finish()
            if isinstance(error := self.folder.error, StoreFullError):
                self.space.handle_no_space(error)
        if error is not None and not isinstance(error, StoreFullError):
            raise CommitRefusedError(str(error))

    # -- lost files

    def check_files(self) -> None:
        with self.lock:
            self._reported_checks_left = max(self._reported_checks_left - 1, 0)
            if self._database.fatal_reason is None:
                self._update_file_problem(retries=True)

    def _update_file_problem(self, *, retries: bool = False) -> None:
        if (loss := self._find_loss()) is None:
            if not self._reported_checks_left:
                self.file_problem = None
        elif retries or self.file_problem is None:
            self._restore(loss)

    def _find_loss(self) -> str | None:
        database = self._database
        try:
            lost = self._directory.find_lost(database.descriptors | self.journal.descriptors)
            size_min = database.size_min  # read twice, because a checkpoint may shrink the file meanwhile
            if database.file_bytes() < min(size_min, database.size_min):
                lost.setdefault(DATABASE, "truncated")
            if self.journal.is_truncated():
                lost.setdefault("journal.*", "truncated")
        except OSError:  # a passing error, after which nothing new is known
            return None if self._reported_checks_left else self.file_problem
        self._is_restorable = "" not in lost and lost.get(DATABASE, "removed") == "removed"
        name = next((name for name in ("", DATABASE, *lost) if name in lost), None)
        if name is None:
            return None
        return f"{'' if name else 'the data directory '}{self._path / name} was {lost[name]}"

    def _restore(self, loss: str) -> None:
        """Write the files again from the open descriptors and the overlay, and set ``file_problem``."""
        self._check_at_s, self._reported_checks_left = 0.0, 0
        database = self._database
        if not self._is_restorable:
            self.file_problem = (
                f"{loss}, so a restart would lose data. Put it back, or take a backup and replace this node"
            )
            return
        try:
            if database.view.active.sequence < self.journal.sequence or database.is_view_pinned:
                raise CommitRefusedError("a commit is in progress")
            with keeping_owner(self._path):
                self.folder.finish()
                if not all(map(database.is_in_place, database.descriptors)):
                    database.restore_files()
                self.fold()
                self._replace_journal()
        except (StoreError, OSError, sqlite3.Error) as error:
            self.file_problem = f"{loss}, and the data could not be saved again: {error}"
            return
        self._reported_checks_left = REPORTED_CHECKS
        self.file_problem = (
            f"{loss}. This node has saved its data again, and resumes writes in a few seconds. Exclude the"
            " data directory from clean-up jobs and log rotation"
        )

    def _replace_journal(self) -> None:
        journal = Journal(self._path, self._salt)
        try:
            journal.sequence = self.folder.folded
            journal.erase_folded(journal.sequence)
            sync_directory(self._path)
            journal, self.journal = self.journal, journal
        finally:
            journal.close()

    # -- the start and the end

    def close(self) -> None:
        """Leave the whole store in the tables if time allows. Otherwise the journal still has everything."""
        with self.lock:
            with suppress(StoreError):
                self.check_files()
                is_complete = self.file_problem is None or self._reported_checks_left
                if is_complete:  # or else the overlay may have the only copy of a commit
                    self.folder.deadline_s = time.monotonic() + CLOSE_FOLD_S
                self.fold()
                if is_complete and self.folder.folded == self.journal.sequence:
                    with self._database.step() as connection:
                        self.journal.erase_folded(self.folder.folded)
                        connection.execute("UPDATE state SET is_closed = 1")
            self._database.close()
            self.journal.close()

    def _abandon(self) -> None:
        self.lock = RLock()  # its holder does not exist in a forked child
        self._database.abandon()

    def _replay(self, state: tables.State) -> None:
        layer = self._database.view.active
        layer.tombstone_count = state.tombstone_count
        for payload in self.journal.recover(state.sequence):
            rows, meta, leaves, layer.tombstone_count = msgpack.unpackb(
                payload, use_list=False, strict_map_key=False
            )
            layer.add(rows, meta, leaves)
        layer.sequence = self.journal.sequence
        if layer.sequence < state.begun:  # the tables have a part of the lost commits, which the tree lacks
            layer.leaves[HEADER_RECORD] = b""
        if (loss := self.journal.describe_loss(state)) is not None:
            self._mark_loss(f"the journal in {self._path} {loss}")

    def _mark_loss(self, reason: str) -> None:
        """Record a loss before its evidence is discarded. On a full disk, an empty file has to do."""
        with (self._path / LOST_LOG).open("ab", buffering=0) as file:
            if not file.tell():
                with suppress(OSError):
                    file.write(reason.encode(errors="replace"))
            sync_durably(file.fileno())
        sync_directory(self._path)

    def _read_loss(self) -> str | None:
        try:
            reason = (self._path / LOST_LOG).read_bytes().decode(errors="replace").strip()
        except FileNotFoundError:
            return None
        return reason if reason and reason.isprintable() else f"some commits in {self._path} were lost"
