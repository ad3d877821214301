"""Opening the directory of a ``RocksStore``: its files, the limits of RocksDB, and what a crash may leave.

The families are flushed atomically, so after a crash all of them are of the same moment.

**The log after a crash.** A torn last record is what a power loss leaves. Nobody was told that it was stored,
so it is cut off without a word (``rocks/log_end.py``). Other damage is a loss: the directory is opened
point-in-time, which drops everything behind the damage, maybe acknowledged batches too. What RocksDB would
overlook is mended first, or made visible to it (``rocks/heads.py``). ``lost_log`` then says why, and the
node must write under a new id. A file ``LOST-LOG`` keeps the reason until the first batch under the new id is
durable, in case the node crashes before that.

**A full disk at the start.** RocksDB cannot open for writing without space. It is opened read-only, after a
sync of the log. Without the sync reads could show rows that a power loss still takes away.

**Space.** Below ``RESERVE_BYTES`` nothing is written (``rocks/limits.py``). Values need more, so that a
compaction has room as well (``rocks/space.py``). If one fails all the same, its inputs stay. If writes stall
then, the database is opened again once there is space.

**Memory** is the memtables (at most twice ``MEMTABLE_BYTES_MAX``), one block cache for all families, in which
indexes and filters count, and nothing that grows with the rows. ``python -m bench memory`` measures it at
1,000,000 rows of 20-byte keys and 100-byte values.
"""

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from shlex import quote

from rocksdict import (
    AccessType,
    BlockBasedOptions,
    Cache,
    DBCompressionType,
    DBRecoveryMode,
    Options,
    Rdict,
    RdictIter,
    ReadOptions,
    Snapshot,
    WriteBatch,
    WriteOptions,
)

from kvgossip.errors import StoreError, StoreFullError
from kvgossip.store.interface import TreePosition
from kvgossip.store.rocks.compaction import COMPACTION_BYTES_MAX, Compactor, is_low_on_space
from kvgossip.store.rocks.directory import check_directory
from kvgossip.store.rocks.errors import is_corruption, is_no_space, open_error
from kvgossip.store.rocks.files import LOST_LOG, log_files, manifest_files, used_bytes
from kvgossip.store.rocks.limits import LOG_BYTES_MAX, MEMTABLE_BYTES_MAX, free_bytes
from kvgossip.store.rocks.record_headers import repair_headers
from kvgossip.store.rocks.repair_swap import sync_directory
from kvgossip.store.rocks.schema import HASH_BYTES, Family, Handles
from kvgossip.store.rocks.wal_tail import SyncMarker, find_lost_tail, truncate_torn_record

CACHE_BYTES = 32 << 20
"""The block cache of offline commands, such as a repair. A node sizes its own (``block_cache_bytes``)."""
DELETES_WINDOW = 1_024
"""A file is compacted soon if half of so many records in a row, or half of all, are deletes: each scan has to
step over them."""
QUICK_SYNC_S = 0.05
"""On a disk that syncs within this time the log is flushed when the database is closed."""

_TOLERANT = DBRecoveryMode.tolerate_corrupted_tail_records()


class Database:
    """An open directory: its rows as they are now, committed or not, and the way to write.

    To give it up, call ``close`` and drop every iterator, snapshot and handle: RocksDB keeps the directory
    locked as long as one of them is referenced, even by a traceback.
    """

    def __init__(
        self,
        path: Path,
        rdict: Rdict,
        *,
        is_read_only: bool,
        data_loss_reason: str | None,
        is_low_space: bool,
    ) -> None:
        self.path = path
        self.is_read_only = is_read_only
        self.data_loss_reason = data_loss_reason
        self.is_closed = False
        self._rdict = rdict
        self._families = {family: rdict.get_column_family(family.value) for family in Family}
        self._sync_marker = SyncMarker(path)
        self._without_slowdown = WriteOptions()
        self._without_slowdown.no_slowdown = True
        self.compactor = Compactor(path, self._families, is_low_space=is_low_space)

    @property
    def handles(self) -> Handles:
        return {family: self._rdict.get_column_family_handle(family.value) for family in Family}

    def get(self, family: Family, key: bytes) -> bytes | None:
        value: bytes | None = self._families[family].get(key)
        return value

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values of ``keys`` in *entries*, None where there is none."""
        values: list[bytes | None] = self._families[Family.ENTRIES].get(list(keys))  # type: ignore[assignment]
        return values

    def get_hash_records(self, positions: Sequence[TreePosition]) -> list[bytes | None]:
        """The values at ``places`` in *hashes*, None where there is none."""
        db_keys = [hash_.to_bytes(HASH_BYTES, "big") + key for hash_, key in positions]  # ``place_name``
        values: list[bytes | None] = self._families[Family.HASHES].get(db_keys)  # type: ignore[arg-type,assignment]
        return values

    def iterator(self, family: Family, end: bytes | None = None) -> RdictIter:
        """An iterator of the rows below ``end``.

        It has no lower bound: rocksdict 0.3.29 would take that for an upper one.
        """
        options = ReadOptions()
        if end is not None:
            options.set_iterate_upper_bound(end)
        return self._families[family].iter(options)

    def uncached_iterator(self, family: Family) -> RdictIter:
        """``rows`` for a walk over all of them, which does not take the place of others in the cache."""
        options = ReadOptions()
        options.fill_cache(False)  # type: ignore[call-arg]  # the stub of rocksdict 0.3.29 lacks the argument
        options.set_background_purge_on_iterator_cleanup(True)  # or whoever drops it deletes old files
        return self._families[family].iter(options)

    def snapshot(self, family: Family) -> Snapshot:
        return self._families[family].snapshot()

    def write(self, batch: WriteBatch) -> None:
        """Write ``batch`` to the log, without a sync.

        Raises at once in a write stall, because RocksDB would wait with the interpreter lock held.
        """
        self._rdict.write(batch, self._without_slowdown)

    def write_blocking(self, batch: WriteBatch) -> None:
        """Write ``batch`` to the log, without a sync, and wait while RocksDB is in a write stall.

        All other threads stand still meanwhile, so this is for programs that have none, such as a repair.
        """
        self._rdict.write(batch)

    def sync(self) -> None:
        """Wait until the log is on the disk. Does not hold the interpreter lock."""
        end = self._sync_marker.measure()
        self._rdict.flush_wal(True)
        self._sync_marker.record(end)

    def compact(self) -> int:
        """Drop from the files what was replaced. Does not hold the interpreter lock.

        Returns what ``Compactions.run`` does. Raises ``StoreError`` if it fails or the database is closed.
        """
        with self.compactor.lock:  # so that the database is not closed meanwhile
            self._check_open()
            failures = self.background_error_count()

        def check() -> None:
            self._check_open()
            reason = self._stopped_reason()
            if reason is None and self.background_error_count() > failures:
                reason = f"see LOG in {self.path}"
            if reason is not None:
                raise StoreError(
                    f"a compaction failed: {reason}. If the disk is full, free some space. If a file is"
                    f" damaged, stop this node and run `kvgossip repair --data-dir {quote(str(self.path))}`"
                )

        return self.compactor.run(check)

    @property
    def sequence(self) -> int:
        """The number of the last write. Equal before and after an opening if nothing was lost or added."""
        return self._rdict.latest_sequence_number()

    def is_compacting(self) -> bool:
        return bool(self._rdict.property_int_value("rocksdb.num-running-compactions"))

    def background_error_count(self) -> int:
        """Failed flushes and compactions since the opening."""
        return self._rdict.property_int_value("rocksdb.background-errors") or 0

    def clear_data_loss_marker(self) -> None:
        """To be called when a batch under a new id is durable: the next start need not take another."""
        if self.data_loss_reason is not None:
            self.data_loss_reason = None
            with suppress(OSError):  # then the next start takes one more id, which does no harm
                (self.path / LOST_LOG).unlink(missing_ok=True)

    def close(self) -> None:
        """Give up the directory. Waits for a flush that is under way, without the interpreter lock.

        Every committed batch is in the log already, and the next opening reads it. ``Rdict.close`` and the
        end of each family flush it, so that the next start has less to do. That takes a dozen syncs in a row,
        too long on a slow disk. RocksDB leaves it out once background work has been cancelled
        (``shutting_down_`` in its ``db/db_impl/db_impl.cc``). The same ends a compaction, at any moment.
        """
        self.is_closed = True
        if not self.is_read_only and (self.compactor.lock.locked() or not self._syncs_quickly()):
            with suppress(Exception):  # closed already
                self._rdict.cancel_all_background(False)
        with self.compactor.lock:  # it references the database
            pass
        self._families.clear()
        with suppress(Exception):  # it says that there was no flush, and closes
            self._rdict.close()
        self._sync_marker.close()

    def _check_open(self) -> None:
        if self.is_closed:
            raise StoreError(f"the database in {self.path} is closed")

    def _stopped_reason(self) -> str | None:
        """Why RocksDB does nothing until it is opened again, as after a damaged block; None if it works."""
        try:
            self._rdict.flush()  # of the family "default", which is always empty
        except Exception as error:  # of the library, without a class of its own
            return str(error)
        return None

    def _syncs_quickly(self) -> bool:
        started_s = time.monotonic()
        try:
            self.sync()
        except Exception:  # of the library, without a class of its own: the disk has failed, or it is closed
            return False
        return time.monotonic() - started_s < QUICK_SYNC_S


def open_database(path: Path, cache_bytes: int = CACHE_BYTES) -> Database:
    """Open, or make, the database in ``path``.

    Raises ``StoreError`` (``StoreFullError`` if there is no space even to make it), with one line of text.
    """
    check_directory(path)
    try:
        return _open(path, cache_bytes)
    except StoreError:
        raise
    except Exception as error:
        raise open_error(path, str(error)) from None


def open_for_reading(path: Path, cache_bytes: int) -> Database:
    """Open a database read-only, also while it is open for writing. Raises ``StoreError``."""
    try:
        return _open_read_only(path, None, cache_bytes)
    except StoreError:
        raise
    except Exception as error:
        raise open_error(path, str(error)) from None


def open_damaged(path: Path) -> Database:
    """Open a database for a repair, although files are damaged. Reading a row that was in them raises.

    RocksDB may skip records of the log without an error, so the node must write under a new id. Raises
    ``StoreError`` if a file that names the others is damaged.
    """
    try:
        damage = "files were damaged, and records of the log may have been skipped"
        _write_data_loss_marker(path, damage)
        for file in (*manifest_files(path), *log_files(path)):
            repair_headers(file)
        return _open_with(path, DBRecoveryMode.point_in_time(), damage, CACHE_BYTES, paranoid_checks=False)
    except Exception as error:
        raise open_error(path, str(error)) from None


def _open(path: Path, cache_bytes: int) -> Database:
    marker = path / LOST_LOG
    data_loss_reason = (marker.read_text() or "unknown damage") if marker.exists() else None
    for log in log_files(path):
        repair_headers(log)
    damage, is_truncated = find_lost_tail(path), False
    while damage is None:
        try:
            return _open_with(path, _TOLERANT, data_loss_reason, cache_bytes)
        except Exception as error:
            reason = str(error)
        if is_no_space(reason):
            return _open_read_only(path, data_loss_reason, cache_bytes)
        if not is_corruption(reason):
            raise open_error(path, reason)
        if is_truncated or not truncate_torn_record(path):
            damage = reason
        is_truncated = True
    try:
        _write_data_loss_marker(path, damage)
    except OSError:
        return _open_read_only(path, damage, cache_bytes)
    return _open_with(path, DBRecoveryMode.point_in_time(), damage, cache_bytes)


def _write_data_loss_marker(path: Path, damage: str) -> None:
    (path / LOST_LOG).write_text(damage)
    sync_directory(path)


def _open_read_only(path: Path, data_loss_reason: str | None, cache_bytes: int) -> Database:
    if not (path / "CURRENT").exists():
        raise StoreFullError(f"no space left to create a database in {path}: free some and start again")
    for log in log_files(path):
        _sync_file(log)
    # Point-in-time mode opens any log, damaged or not. The next opening for writing looks for damage.
    return _open_with(path, DBRecoveryMode.point_in_time(), data_loss_reason, cache_bytes, is_read_only=True)


def _sync_file(path: Path) -> None:
    try:
        with path.open("rb") as file:
            os.fsync(file.fileno())
    except OSError as error:
        raise StoreError(f"{path} cannot be synced, so its data is not served: {error.strerror}") from None


def _open_with(
    path: Path,
    recovery: DBRecoveryMode,
    data_loss_reason: str | None,
    cache_bytes: int,
    *,
    is_read_only: bool = False,
    paranoid_checks: bool = True,
) -> Database:
    cache = Cache(cache_bytes)
    # Hashes and digests are random: trying to compress them costs time and gains nothing.
    families = {
        family.value: _options(cache, recovery, is_compressed=family is not Family.HASHES)
        for family in Family
    }
    options = _options(cache, recovery, is_compressed=True)
    options.set_paranoid_checks(paranoid_checks)
    families["default"] = options
    is_low_space = is_low_on_space(used_bytes(path), free_bytes(path))
    if is_low_space:  # until the first batch finds room
        for family_options in families.values():
            family_options.set_disable_auto_compactions(True)
    access = AccessType.read_only(False) if is_read_only else AccessType.read_write()
    rdict = Rdict(str(path), options, families, access)
    return Database(
        path, rdict, is_read_only=is_read_only, data_loss_reason=data_loss_reason, is_low_space=is_low_space
    )


def _options(cache: Cache, recovery: DBRecoveryMode, *, is_compressed: bool) -> Options:
    table = BlockBasedOptions()
    table.set_block_cache(cache)
    table.set_block_size(4 << 10)  # a read of a random key costs a block
    table.set_bloom_filter(10, False)  # merges often look for keys that are not there
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_format_version(5)

    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.create_missing_column_families(True)
    options.set_atomic_flush(True)
    options.set_wal_recovery_mode(recovery)
    options.set_db_write_buffer_size(MEMTABLE_BYTES_MAX)
    options.set_write_buffer_size(MEMTABLE_BYTES_MAX)
    options.set_max_total_wal_size(LOG_BYTES_MAX)
    options.set_memtable_whole_key_filtering(True)  # most reads are of what is on the disk
    options.set_memtable_prefix_bloom_ratio(0.05)
    options.set_block_based_table_factory(table)
    options.set_compression_type(DBCompressionType.lz4() if is_compressed else DBCompressionType.none())
    options.set_target_file_size_base(8 << 20)
    options.set_max_bytes_for_level_base(16 << 20)
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX)
    options.add_compact_on_deletion_collector_factory(DELETES_WINDOW, DELETES_WINDOW // 2, 0.5)
    options.set_max_background_jobs(2)
    options.set_max_open_files(512)
    options.set_keep_log_file_num(2)  # RocksDB's own log messages, not the write-ahead log
    options.set_max_log_file_size(1 << 20)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options


# MERGED: The CPU priority of RocksDB's background threads.
#
# A flush takes tens of milliseconds of CPU time, and a compaction up to seconds. If they share a core with the
# event loop and the disk writer, requests queue up meanwhile. At a lower priority they take longer, and leave
# most of the core to requests. With a core to spare, the priority changes nothing.
#
# RocksDB's own ``LowerThreadPoolCPUPriority`` goes to the lowest priority there is. A node that is saturated
# with reads would then hardly compact at all, and its writes would stall.

NICE_INCREMENT = 5
"""Against one busy thread, a background thread still gets a quarter of a core (see ``sched(7)``)."""
_THREAD_NAME_PREFIX = b"rocksdb:"


def lower_background_priority() -> None:
    """Make the background threads that exist now nicer than the calling thread. Open a database first.

    All databases of a process share these threads. Does nothing except on Linux, where each thread has a nice
    value of its own, or if a sandbox forbids the change.
    """
    for thread in Path("/proc/self/task").glob("*"):
        with suppress(OSError):  # also if the thread has ended
            if (thread / "comm").read_bytes().startswith(_THREAD_NAME_PREFIX):
                nice = os.getpriority(os.PRIO_PROCESS, 0) + NICE_INCREMENT
                os.setpriority(os.PRIO_PROCESS, int(thread.name), nice)
