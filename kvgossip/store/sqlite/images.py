"""An *image* is the database file as it was at one moment. Every snapshot reads one.

At first, an image costs nothing: a read transaction *pins* it, so that SQLite overwrites none of its pages,
either in the database or in the WAL. But the WAL cannot be emptied meanwhile. Once the WAL has passed
``WAL_BYTES_FREE``, each checkpoint therefore copies a part of the image to a private file without a name. The
copy is complete before the WAL has grown by another quarter of the database. The image then reads the copy
and ends its transaction. The writes set that pace, so the speed of the reader does not matter.
"""

import os
import sqlite3
from contextlib import suppress
from pathlib import Path
from threading import Lock

from kvgossip.store.sqlite.tables import PAGE_BYTES
from kvgossip.store.sqlite.view import SqliteView

WAL_BYTES_FREE = 16 << 20
_COPY_RATIO = 4
_PART_BYTES = 1 << 20


class Image:
    """The database's ``lock`` guards it. Its methods raise ``OSError`` or ``sqlite3.Error``."""

    def __init__(self, connection: sqlite3.Connection, sequence: int | None) -> None:
        self.view = SqliteView(connection)
        self.sequence = sequence
        """The commit that a complete fold must have reached first, or None if any moment will do."""
        self.sums = b""
        """The file of page checksums. It is empty until ``pin`` has chosen the moment."""
        self.size = self.copied_bytes = 0
        self.is_closed = False
        self.copy: int | None = None
        """The descriptor of the private file."""
        self._copy_connection: sqlite3.Connection | None = None

    @property
    def is_copied(self) -> bool:
        return self.view.connection is self._copy_connection

    @property
    def connections(self) -> set[sqlite3.Connection]:
        return {self.view.connection, self._copy_connection or self.view.connection}

    def pin(self, size: int, sums: bytes, *, database: int, wal: int, frames: dict[int, int]) -> None:
        """Take the latest state. ``frames`` has the offsets of its pages that are only in the WAL."""
        self.view.renew()
        self.size, self.sums, self._file, self._wal, self._frames = size, sums, database, wal, frames
        self._first_wal_bytes = os.fstat(wal).st_size

    def read(self, offset: int, size: int) -> bytes:
        end = max(min(offset + size, self.size), offset)
        data = os.pread(self._file, end - offset, offset).ljust(end - offset, b"\0")
        if not self._frames:
            return data
        merged = bytearray(data)
        for start in range(offset - offset % PAGE_BYTES, end, PAGE_BYTES):
            if frame := self._frames.get(start // PAGE_BYTES + 1):
                first, last = max(start, offset), min(start + PAGE_BYTES, end)
                merged[first - offset : last - offset] = os.pread(
                    self._wal, last - first, frame + first - start
                )
        return bytes(merged)

    def due_bytes(self, free_wal_bytes: int, spare_bytes: int) -> int:
        """Return how much must have been copied by now, which is nothing if the copy would not fit."""
        wal_bytes, start = os.fstat(self._wal).st_size, max(self._first_wal_bytes, free_wal_bytes)
        end = free_wal_bytes + self.size // _COPY_RATIO
        if spare_bytes < self.size - self.copied_bytes + max(end - wal_bytes, 0):
            return 0
        return self.size if wal_bytes >= end else self.size * (wal_bytes - start) // max(end - start, 1)

    def copy_part(self, path: Path, lock: Lock) -> None:
        """Extend the copy, for which ``path`` is a free name. The caller holds ``write_lock`` only."""
        with lock:
            if self.is_closed:
                return
            if self.copy is None:
                self.copy = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
                try:  # SQLite reads the header and the size now, and the pages at the first query
                    os.pwrite(self.copy, self.read(0, PAGE_BYTES), 0)
                    os.ftruncate(self.copy, self.size)
                    uri = f"{path.absolute().as_uri()}?immutable=1"
                    self._copy_connection = sqlite3.connect(
                        uri, isolation_level=None, check_same_thread=False, uri=True
                    )
                finally:
                    path.unlink()
            copy = os.dup(self.copy)  # the reader may close the image meanwhile
        try:
            self.copied_bytes += os.pwrite(copy, self.read(self.copied_bytes, _PART_BYTES), self.copied_bytes)
        finally:
            os.close(copy)

    def switch_to_copy(self) -> sqlite3.Connection:
        """Read the complete copy from now on, and return the connection that has pinned the image."""
        assert self.copy is not None
        assert self._copy_connection is not None
        pinning, self.view.connection = self.view.connection, self._copy_connection
        self._file, self._frames = self.copy, {}
        return pinning

    def close(self) -> sqlite3.Connection | None:
        """Remove the copy, and return the connection to the database if the image still has one."""
        self.is_closed = True
        if self._copy_connection is not None:
            self._copy_connection.close()
        if self.copy is not None:
            with suppress(OSError):
                os.close(self.copy)
        return None if self.is_copied else self.view.connection
