"""All rows of a ``RocksStore`` at one moment, read step by step while the store goes on.

An iterator of rocksdict shows what there was when it was made, wherever it seeks. So a snapshot is one
iterator for the rows and one for the records, both made while no batch is written.

RocksDB keeps the files and memtables that an iterator reads, and keeps the directory locked as long as there
is one. So the store closes its snapshots before it gives up a database, and when the disk is full.
"""

from threading import Lock

from rocksdict import RdictIter

from kvgossip.errors import StoreError
from kvgossip.model.ids import Key
from kvgossip.store.interface import StoredRow
from kvgossip.store.rocks import reads
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.reads import Scannable
from kvgossip.store.rocks.schema import Family, meta_key


class SnapshotIterators:
    """The iterators of a snapshot."""

    def __init__(self, database: Database) -> None:
        self._iterators = {
            family: database.uncached_iterator(family) for family in (Family.ENTRIES, Family.META)
        }

    def iterator(self, family: Family, end: bytes | None) -> RdictIter:
        return self._iterators[family]


class RocksSnapshot:
    """A ``Snapshot``. ``lock`` is that of the store: another thread may close a snapshot during a read.

    ``had_room``: the disk was not full when it was taken.
    """

    def __init__(self, source: Scannable, lock: Lock, *, had_free_space: bool) -> None:
        self.had_free_space = had_free_space
        self._source: Scannable | None = source
        self._lock = lock
        self._close_reason = ""

    @property
    def is_closed(self) -> bool:
        return self._source is None

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[StoredRow]:
        with self._lock:
            return reads.scan(
                self._require_open(), start, None, rows_max=rows_max, bytes_max=bytes_max, reverse=False
            )

    def scan_meta(self) -> list[tuple[str, bytes]]:
        with self._lock:
            records = reads.scan_meta(self._require_open(), meta_key(""))
        return [(name.decode(), data) for name, data in records]

    def close(self) -> None:
        with self._lock:
            self.close_locked("the snapshot is closed")

    def close_locked(self, reason: str) -> None:
        """``close`` for the store, which holds the lock. Every later read says ``why``."""
        if self._source is not None:
            self._source, self._close_reason = None, reason

    def _require_open(self) -> Scannable:
        if self._source is None:
            raise StoreError(self._close_reason)
        return self._source
