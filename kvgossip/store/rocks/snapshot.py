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
from kvgossip.store.interface import Row
from kvgossip.store.rocks import reads as rocks_reads
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.reads import Scannable
from kvgossip.store.rocks.schema import Family, meta_name


class FixedRows:
    """The iterators of a snapshot."""

    def __init__(self, database: Database) -> None:
        self._iterators = {family: database.rows_once(family) for family in (Family.ENTRIES, Family.META)}

    def rows(self, family: Family, end: bytes | None) -> RdictIter:
        return self._iterators[family]


class RocksSnapshot:
    """A ``Snapshot``. ``lock`` is that of the store: another thread may close a snapshot during a read.

    ``had_room``: the disk was not full when it was taken.
    """

    def __init__(self, rows: Scannable, lock: Lock, *, had_room: bool) -> None:
        self.had_room = had_room
        self._rows: Scannable | None = rows
        self._lock = lock
        self._closed_because = ""

    @property
    def is_closed(self) -> bool:
        return self._rows is None

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[Row]:
        with self._lock:
            return rocks_reads.scan(
                self._open_rows(), start, None, rows_max=rows_max, bytes_max=bytes_max, reverse=False
            )

    def scan_meta(self) -> list[tuple[str, bytes]]:
        with self._lock:
            records = rocks_reads.scan_meta(self._open_rows(), meta_name(""))
        return [(name.decode(), data) for name, data in records]

    def close(self) -> None:
        with self._lock:
            self.drop("the snapshot is closed")

    def drop(self, why: str) -> None:
        """``close`` for the store, which holds the lock. Every later read says ``why``."""
        if self._rows is not None:
            self._rows, self._closed_because = None, why

    def _open_rows(self) -> Scannable:
        if self._rows is None:
            raise StoreError(self._closed_because)
        return self._rows
