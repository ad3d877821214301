"""The store on RocksDB: one directory, three column families, a commit of one write and one sync.

``write`` pins a view of the committed rows, hands the batch to RocksDB, and waits until the log is on the
disk. Reads go through the pinned view until ``publish`` drops it, so nothing is seen before it is durable.

If RocksDB's write fails, nothing was stored. If the sync fails, or anything with an EIO, the outcome is
unknown (``rocks/errors.py``). The view then stays pinned, and the store takes no more batches until the node
is restarted.

After any other error of the file system, or a start on a full disk, RocksDB takes no batch until the
directory is opened again. The next ``write`` does that if there is space and a file can be made there. Until
it succeeds, readers have a read-only view of the same rows. (While rocksdict opens a database it holds the
interpreter lock: for some 10 ms, and for 0.3 s with a full log.)

See ``rocks/records.py`` for what lies where, ``rocks/opening.py`` for the directory and its recovery, and
``rocks/space.py`` for what is still written to a disk that is nearly full.

Ranges of hashes in which the tree has no row are not looked up: what was deleted may still be there to step
over (``rocks/reads.py``).

Invariants: there is exactly one row in *hashes* for each in *entries*. The records of the tree fit the rows,
or their header is missing; in that case the next start computes hashes, digests, dues and tree anew from
*entries*.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import compress
from pathlib import Path
from threading import Lock
from typing import NamedTuple

from rocksdict import WriteBatch

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError, StoreFullError
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import decode_entry, peek_stamp
from kvgossip.model.gc.deadline import gc_deadline_of
from kvgossip.model.ids import Key
from kvgossip.store.interface import (
    HASH_MAX,
    Batch,
    HashRow,
    RowChange,
    RowSummary,
    StoredRow,
    TreePosition,
    count_new_tombstones,
)
from kvgossip.store.merkle_leaves import HEADER_RECORD
from kvgossip.store.merkle_tree import Fingerprint, MerkleTree
from kvgossip.store.rocks import reads
from kvgossip.store.rocks.compaction_policy import CompactionPolicy, measure_replaced
from kvgossip.store.rocks.database import CACHE_BYTES, Database, open_database, open_for_reading
from kvgossip.store.rocks.directory import check_writable
from kvgossip.store.rocks.disk_space import DiskSpace
from kvgossip.store.rocks.errors import is_fatal, is_no_space
from kvgossip.store.rocks.files import RESTORING, used_bytes
from kvgossip.store.rocks.gc_index import GcIndexBounds
from kvgossip.store.rocks.reads import PinnedView, ReadView
from kvgossip.store.rocks.schema import (
    FORMAT_KEY,
    FORMATS,
    GARBAGE_KEY,
    TOMBSTONE_COUNT_KEY,
    TREE_PREFIX,
    Family,
    batch_bytes_max,
    decode_count,
    encode_batch,
    encode_clear_indexes,
    encode_header,
    encode_indexes,
    format_after,
    gc_index_key,
    meta_key,
)
from kvgossip.store.rocks.snapshot import RocksSnapshot, SnapshotIterators

STALL_MS_MAX = 10_000
"""A batch that RocksDB does not accept within this time is refused."""
STALL_PAUSE_MS = 5
SCAN_ROWS = 512
CLUSTERED_LOOKUPS_MIN = 64
CLUSTERED_SPAN_MAX = HASH_MAX // 16
"""This many places this close together are probably from a stream. One scan can show that all are new."""
LOW_SPACE_DIVISOR = 4
"""A disk is short of space if the garbage is more than one part in this many of what is free."""


class CompactionResult(NamedTuple):
    """What a compaction gave back to the disk, and what the files of the database have now."""

    freed_bytes: int
    disk_bytes: int


class RocksStore:
    """The ``Store`` of a data directory. One thread calls ``write``, and another one everything else."""

    def __init__(
        self,
        path: Path,
        digest_seed: int | Callable[["RocksStore"], int],
        *,
        keeps_data_loss_marker: bool = False,
        cache_bytes: int = CACHE_BYTES,
    ) -> None:
        """Open the database in ``path``, or make it. Raises ``StoreError`` with a message of one line.

        ``digest_seed`` may be a function that finds it in the records of the directory. ``keeps_lost_log``:
        True for a command that changes a record, so that the next start of the node still hears of lost rows.
        ``cache_bytes``: the size of the block cache.
        """
        self._lock = Lock()
        self._cache_bytes = cache_bytes
        self._database = open_database(path, cache_bytes)
        self._must_reopen = self._database.is_read_only
        self._keeps_data_loss_marker = keeps_data_loss_marker
        self.data_loss_reason = self._database.data_loss_reason
        """Why records of the log were dropped at the start, or None. After that a node must write under a new
        id."""
        self._failure: str | None = None
        self._space = DiskSpace(path)
        self._pinned: PinnedView | None = None
        self._in_flight: Batch | None = None
        self._snapshots: list[RocksSnapshot] = []
        self._compaction_bytes_needed = 0
        """What the last compaction needed above the reserve to go on."""
        self._sequence = 0
        """That of the last batch. The database must have it when it is opened again."""
        self._format: bytes | None = None
        """That on the disk; None in a new directory."""
        self._gc_index_bounds = GcIndexBounds()
        self.tombstone_count = 0
        try:
            self.digest_seed = digest_seed if isinstance(digest_seed, int) else digest_seed(self)
            self._tree = MerkleTree(self.digest_seed, self._read_digests)
            self._load()
            record = reads.get(self._view(), Family.META, GARBAGE_KEY)
            self._compaction_policy = CompactionPolicy(record, data_bytes=self._database.compactor.file_bytes)
            self._sequence = self._database.sequence
        except BaseException:
            self.close()
            raise

    @property
    def tree(self) -> MerkleTree:
        return self._tree

    @property
    def is_read_only(self) -> bool:
        """True after a start on a full disk, until there is space."""
        return self._database.is_read_only

    @property
    def full_reason(self) -> str | None:
        """A backup that was begun on a full disk goes on: it keeps little that was deleted since."""
        reason = self._space.full_reason
        if reason is None or not any(s.had_free_space and not s.is_closed for s in self._snapshots):
            return reason
        self._abort_backups()
        return None

    # -- reads

    def get(self, key: Key) -> bytes | None:
        with self._lock:
            return reads.get(self._view(), Family.ENTRIES, key)

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        with self._lock:
            return reads.get_many(self._view(), keys)

    def get_summaries(self, positions: Sequence[TreePosition]) -> list[RowSummary | None]:
        if (
            len(positions) >= CLUSTERED_LOOKUPS_MIN
            and abs(positions[-1][0] - positions[0][0]) <= CLUSTERED_SPAN_MAX
        ):
            (first, _), (last, _) = min(positions), max(positions)
            if last - first <= CLUSTERED_SPAN_MAX and not self.scan_hashes(first, last, rows_max=1):
                return [None] * len(positions)
        with self._lock:
            return reads.get_summaries(self._view(), positions)

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[StoredRow]:
        with self._lock:
            return reads.scan(
                self._view(), start, end, rows_max=rows_max, bytes_max=bytes_max, reverse=reverse
            )

    def scan_hashes(self, first: int, last: int, *, rows_max: int, after: Key | None = None) -> list[HashRow]:
        with self._lock:
            return reads.scan_hashes(self._view(), first, last, rows_max=rows_max, after=after)

    def scan_positions(
        self, first: int, last: int, *, rows_max: int, after: Key | None
    ) -> list[TreePosition]:
        with self._lock:
            return reads.scan_positions(self._view(), first, last, rows_max=rows_max, after=after)

    def scan_ranges(self, bounds: Sequence[tuple[int, int]], *, rows_max: int) -> list[list[HashRow]]:
        nonempty = [self._tree.may_contain(first, last) for first, last in bounds]
        with self._lock:
            rows = iter(reads.scan_ranges(self._view(), list(compress(bounds, nonempty)), rows_max=rows_max))
        return [next(rows) if is_nonempty else [] for is_nonempty in nonempty]

    def scan_gc_deadlines(
        self, first: int, last: int, *, rows_max: int, after: Key | None = None
    ) -> list[tuple[int, Key]]:
        start = self._gc_index_bounds.seek_key(first) if after is None else gc_index_key(first, after)
        with self._lock:
            results = reads.scan_gc_deadlines(
                self._view(), start, last, rows_max=rows_max, is_exclusive=after is not None
            )
        if after is None:
            self._gc_index_bounds.record_scan(first, last, results)
        return results

    def get_meta(self, name: str) -> bytes | None:
        with self._lock:
            return reads.get(self._view(), Family.META, meta_key(name))

    def scan_meta(self, prefix: str) -> Iterator[tuple[str, bytes]]:
        with self._lock:
            records = reads.scan_meta(self._view(), meta_key(prefix))
        return iter([(prefix + rest.decode(), data) for rest, data in records])

    def fingerprint(self, prefix: int, bits: int) -> Fingerprint:
        return self._tree.fingerprint(prefix, bits)

    def children(self, prefix: int, bits: int, child_bits: int) -> list[Fingerprint]:
        return self._tree.children(prefix, bits, child_bits)

    def take_snapshot(self) -> RocksSnapshot:
        with self._lock:
            view = self._view()
            # After a sync that failed, the pinned view has the committed rows, and it stays as it is.
            rows = SnapshotIterators(self._database) if self._pinned is None else view
            snapshot = RocksSnapshot(rows, self._lock, had_free_space=self._space.full_reason is None)
            self._snapshots = [*(other for other in self._snapshots if not other.is_closed), snapshot]
        return snapshot

    # -- commits

    def prepare(self, batch: Batch) -> None:
        batch.leaves = self._tree.prepare(batch.changes, batch.corrections)
        batch.tombstone_count = self.tombstone_count + count_new_tombstones(batch.changes)

    def write(self, batch: Batch) -> None:
        self._ensure_writable(batch_bytes_max(batch))
        with self._lock:
            self._pinned = PinnedView(self._database, batch)
        replaced_bytes = measure_replaced(batch.changes, self._database.get_many)
        garbage = self._compaction_policy.next_record(replaced_bytes)
        try:
            self._commit(lambda: encode_batch(batch, self._format, self._database.handles, garbage))
        except CommitRefusedError:
            with self._lock:
                self._pinned = None
            raise
        self._compaction_policy.handle_written(replaced_bytes, garbage)
        self._sequence = self._database.sequence
        self._format = format_after(self._format, batch.meta)
        if not self._keeps_data_loss_marker:
            self._database.clear_data_loss_marker()
        self._in_flight = batch

    def publish(self, batch: Batch) -> None:
        assert self._in_flight is batch, "only a written batch is published"
        self._in_flight = None
        with self._lock:
            self._pinned = None
        self._tree.publish(batch.changes, batch.leaves, batch.corrections)
        self._gc_index_bounds.record_commit(batch.changes)
        self.tombstone_count = batch.tombstone_count

    def reseed(self, digest_seed: int) -> None:
        assert self._pinned is None, "not while a batch is written"
        self._ensure_writable(0)
        self.digest_seed = digest_seed
        self._tree = MerkleTree(digest_seed, self._read_digests)
        try:
            self._rebuild_indexes()
        except StoreError as error:
            self._failure = self._failure or f"digests could not be recomputed ({error}); restart this node"
            raise
        self._sequence = self._database.sequence

    # -- compaction, on any thread

    @property
    def garbage_bytes(self) -> int:
        """About how many bytes a compaction would free."""
        return self._compaction_policy.garbage_bytes

    def needs_compaction(self, *, quiet_s: float) -> bool:
        """True if a compaction is worth now what it writes, and has room (``rocks/garbage.py``).

        ``quiet_s``: how long the writers must be quiet before. Raises ``StoreError``.
        """
        if self._failure is not None or self.is_read_only:
            return False
        with self._lock:  # so that the database is not closed meanwhile
            data_bytes = self._database.compactor.file_bytes
        available = self._space.bytes_above_reserve()
        is_low_space = (
            self.full_reason is not None
            or self._compaction_policy.garbage_bytes > available // LOW_SPACE_DIVISOR
        )
        is_due = self._compaction_policy.is_due(
            time.monotonic(), quiet_s=quiet_s, data_bytes=data_bytes, is_low_space=is_low_space
        )
        return is_due and available >= self._compaction_bytes_needed

    def compact(self) -> CompactionResult:
        """Drop from the disk what was deleted or overwritten. Blocks; reads and writes go on meanwhile.

        Raises ``StoreError`` if it fails, if there is no space for it, or if the store takes no writes.
        """
        database = self._database
        if self._failure is not None or database.is_read_only:
            raise StoreError(self._failure or f"the database in {database.path} is not accepting writes")
        self._space.check(0, database)
        started_s, covered_bytes = time.monotonic(), self._compaction_policy.replaced_bytes
        before_bytes = used_bytes(database.path)
        try:
            self._compaction_bytes_needed = database.compact()
        except StoreError as error:
            if not is_fatal(str(error)):
                self._must_reopen = True  # RocksDB may have stopped, and no batch need find that out
            raise
        covered = None if self._compaction_bytes_needed else covered_bytes
        self._compaction_policy.handle_compacted(covered, started_s=started_s, now_s=time.monotonic())
        disk_bytes = used_bytes(database.path)
        return CompactionResult(max(before_bytes - disk_bytes, 0), disk_bytes)

    def close(self) -> None:
        with self._lock:
            self._pinned = None
            self._close_snapshots("the database was closed")
            self._failure = self._failure or "the store is closed"
            self._database.is_closed = True
        self._database.close()  # without the lock: readers need not wait until the disk is done

    # -- checks

    def check_invariants(self) -> None:
        self._tree.check_invariants()
        row_count = 0
        for rows in self._all_rows():
            row_count += len(rows)
            for key, data in rows:
                position = key_hash(self.digest_seed, key), key
                (summary,) = reads.get_summaries(self._view(), [position])
                digest = entry_digest(self.digest_seed, key, data)
                assert summary is not None, f"{key!r} is misplaced"
                assert summary[:2] == (digest, peek_stamp(key, data)), (
                    f"{key!r} has the mark of another version"
                )
                if summary.gc_deadline:
                    assert summary.gc_deadline == gc_deadline_of(decode_entry(key, data)), (
                        f"{key!r} is due at another time"
                    )
                    assert (
                        reads.get(self._view(), Family.META, gc_index_key(summary.gc_deadline, key))
                        is not None
                    )
        assert row_count == self._tree.root.row_count

    # -- private: reads

    def _view(self) -> ReadView:
        """The committed rows. The caller must hold the lock."""
        if self._pinned is not None:
            return self._pinned
        if self._database.is_closed:
            raise StoreError(f"the database in {self._database.path} is closed")
        return self._database

    def _read_digests(self, first: int, last: int) -> list[tuple[int, int]]:
        if not self._tree.may_contain(first, last):
            return []
        with self._lock:
            return reads.read_digests(self._view(), first, last)

    def _all_rows(self) -> Iterator[list[StoredRow]]:
        start = Key(b"")
        while rows := self.scan(start, None, rows_max=SCAN_ROWS, bytes_max=1 << 20):
            yield rows
            start = Key(rows[-1].key + b"\0")

    def _close_snapshots(self, reason: str) -> None:
        """Close all snapshots, so that the database keeps nothing for them. The caller must hold the lock."""
        for snapshot in self._snapshots:
            snapshot.close_locked(reason)
        self._snapshots = []

    def _abort_backups(self) -> bool:
        """On a full disk writes need the space that a backup keeps. False if there is none."""
        if not self._snapshots:
            return False
        with self._lock:
            self._close_snapshots("the disk is full, and writes need the space that a running backup holds")
        self._space.clear_full()
        return True

    # -- private: writes

    def _ensure_writable(self, batch_bytes: int) -> None:
        """Open the database again if that is due. Raises ``CommitRefusedError`` if it cannot take a batch.

        On a full disk the snapshots end first, because they keep files that RocksDB could delete.
        """
        if self._failure is not None:
            raise CommitRefusedError(self._failure)
        try:
            free = self._space.check(batch_bytes, self._database)
        except StoreFullError:
            if not self._abort_backups():
                raise
            free = self._space.check(batch_bytes, self._database)
        if self._must_reopen:
            self._reopen()
        self._database.compactor.update_mode(free)
        self._database.compactor.compact_upper_levels()

    def _reopen(self) -> None:
        """Open the database for writing again. Raises ``CommitRefusedError`` if that is not possible yet."""
        path = self._database.path
        full_message = f"the disk of {path} is full; free some space, and writes will resume"
        try:
            check_writable(path)
            if not self._database.is_read_only:
                self._switch_database(open_for_reading(path, self._cache_bytes))
            database = open_database(path, self._cache_bytes)
        except StoreFullError:
            raise StoreFullError(full_message) from None
        except StoreError as error:
            if is_fatal(str(error)):
                raise self._fail(str(error)) from None
            raise CommitRefusedError(f"{path} could not be reopened: {error}") from None
        if database.is_read_only:
            database.close()
            raise StoreFullError(full_message)
        data_loss_reason = database.data_loss_reason
        self._switch_database(database)
        self._must_reopen = False
        if data_loss_reason is not None:
            self._failure = f"the log of {path} was damaged while it was in use: restart this node"
            raise CommitRefusedError(self._failure)

    def _switch_database(self, database: Database) -> None:
        """Let readers use ``database`` from now on. Raises ``StoreError`` if it is not as we left it."""
        if database.sequence != self._sequence:
            database.close()
            raise StoreError(
                "its contents changed while the node was running; mount the right volume, or restart the node"
            )
        with self._lock:
            replaced, self._database = self._database, database
            self._close_snapshots("the database had to be reopened")
        replaced.close()

    def _commit(self, encode: Callable[[], WriteBatch]) -> None:
        """Make records durable. Raises as ``Store.write`` does."""
        self._write_with_retry(encode)
        try:
            self._database.sync()
        except Exception as error:
            raise self._fail(f"a sync of the log failed: {error}") from None

    def _write_with_retry(self, encode: Callable[[], WriteBatch]) -> None:
        """Give records to RocksDB, and wait while it is in a write stall. Each try encodes them anew, because
        RocksDB consumes them."""
        reason = ""
        for _ in range(STALL_MS_MAX // STALL_PAUSE_MS):
            try:
                self._database.write(encode())
            except Exception as error:
                reason = str(error)
            else:
                return
            if "Write stall" not in reason:
                break
            time.sleep(STALL_PAUSE_MS / 1_000)
        if is_fatal(reason):
            raise self._fail(reason)
        if "Write stall" not in reason or self._database.background_error_count():
            self._must_reopen = True  # RocksDB takes nothing more, although the trouble may pass
        if is_no_space(reason):
            raise StoreFullError(f"the disk is full: {reason}")
        raise CommitRefusedError(f"the database rejected a batch: {reason}")

    def _fail(self, reason: str) -> OutcomeUnknownError:
        """Take no more batches. Returns the error to be raised."""
        self._failure = f"{reason}. This node accepts no writes until it is restarted"
        return OutcomeUnknownError(reason)

    # -- private: the start

    def _load(self) -> None:
        """Load the tree, or compute it anew if it is missing or of another seed."""
        path = self._database.path
        if (path / RESTORING).exists():
            raise StoreError(f"{path} is from an unfinished restore: delete it, and restore again")
        format_ = reads.get(self._view(), Family.META, FORMAT_KEY)
        if format_ is None and self.scan(Key(b""), None, rows_max=1, bytes_max=1):
            raise StoreError(f"{path} holds another program's database")
        if format_ not in (None, *FORMATS):
            raise StoreError(
                f"{path} has disk format {format_.decode(errors='replace')}, but this version reads only"
                f" {FORMATS[0].decode()} to {FORMATS[-1].decode()}: run the version that wrote it, or start"
                " with an empty directory, which is then filled from the other nodes"
            )
        self._format = format_
        count = reads.get(self._view(), Family.META, TOMBSTONE_COUNT_KEY)
        self.tombstone_count = decode_count(count)
        records = reads.scan_meta(self._view(), TREE_PREFIX)
        leaves = {int.from_bytes(number, "big"): data for number, data in records}
        tree = MerkleTree.load(self.digest_seed, self._read_digests, leaves)
        if tree is not None:
            self._tree = tree
        elif self.is_read_only:
            raise StoreFullError(f"no space in {path} to recompute its digests: free some and start again")
        else:
            self._rebuild_indexes()

    def _rebuild_indexes(self) -> None:
        """Compute hashes, digests, dues and tree from the rows.

        The header is written last, so if this start is cut short, the next one computes everything again. The
        log keeps the order of writes, so one sync at the end makes all of them durable.
        """
        database = self._database
        self._gc_index_bounds = GcIndexBounds()
        self._ensure_writable(0)
        self._write_with_retry(lambda: encode_clear_indexes(database.handles))
        leaves = self._tree.prepare([])
        self.tombstone_count = 0
        for rows in self._all_rows():
            changes = [self._index_change(row) for row in rows]
            leaves = self._tree.prepare(changes)
            pages = {number: page for number, page in leaves.items() if number != HEADER_RECORD}
            self._ensure_writable(0)
            self._write_with_retry(partial(encode_indexes, changes, pages, database.handles))
            self._tree.publish(changes, leaves)
            self.tombstone_count += count_new_tombstones(changes)
        self._format = format_after(self._format, ())
        self._commit(
            lambda: encode_header(leaves, self.tombstone_count, self._format or b"", database.handles)
        )

    def _index_change(self, row: StoredRow) -> RowChange:
        (key, data), seed = row, self.digest_seed
        gc_deadline = gc_deadline_of(decode_entry(key, data))
        return RowChange(key, key_hash(seed, key), entry_digest(seed, key, data), data, None, gc_deadline)
