"""Point-in-time views for backups and joins. Each reads an image (``images.py``), as slowly as it likes.

The store may close a snapshot from another thread, after which its reads raise ``StoreError``.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from threading import Thread

from kvgossip.errors import StoreError
from kvgossip.model.ids import Key
from kvgossip.store.interface import StoredRow
from kvgossip.store.sqlite.database import Database


class _ImageReader:
    def __init__(self, database: Database, sequence: int | None, had_free_space: bool) -> None:
        self._database = database
        self._closed_reason: str | None = None
        self._image = database.read(database.open_snapshot, sequence, had_free_space)
        self.view = self._image.view

    def read[T](self, method: Callable[..., T], *arguments: object) -> T:
        """Call a method of ``view``. Raises ``StoreError``."""

        def call() -> T:
            if self._image.is_closed:
                raise StoreError(self._closed_reason or self._database.abort_reason)
            try:
                return method(*arguments)
            except OSError as error:
                raise StoreError(f"a snapshot cannot be read: {error.strerror}") from None

        return self._database.read(call)

    def close(self, reason: str = "the snapshot is closed") -> None:
        image, copy = self._image, None
        with self._database.lock:
            self._closed_reason = reason
            if image in self._database.snapshots:
                copy, image.copy = image.copy, None
                self._database.close_snapshots([image])
        if copy is not None:  # the last close frees the file's blocks, which takes too long for an event loop
            try:
                Thread(target=os.close, args=(copy,), name="store-unlink").start()
            except RuntimeError:
                os.close(copy)


class SqliteSnapshot(_ImageReader):
    """The published rows. It has a copy of the overlay, so it needs no fold, and works on a full disk."""

    def __init__(self, database: Database, meta: Mapping[str, bytes], *, had_free_space: bool) -> None:
        super().__init__(database, None, had_free_space)
        self._meta = sorted(meta.items())

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[StoredRow]:
        return self.read(self.view.scan, start, None, rows_max, bytes_max)

    def scan_meta(self) -> list[tuple[str, bytes]]:
        return self.read(lambda: self._meta)


class FileSnapshot(_ImageReader):
    """The database file after a complete fold, with at least the commits that are published now."""

    def __init__(self, database: Database, fold: Callable[[], None], *, had_free_space: bool) -> None:
        """Run ``fold`` in the background. Nothing can be read before ``is_ready``."""

        def prepare() -> None:
            try:
                fold()
                database.checkpoint()  # which pins the image if there was nothing to fold
            except StoreError as error:
                self.close(str(error))

        super().__init__(database, database.view.active.sequence, had_free_space)
        self._thread = Thread(target=prepare, name="store-snapshot")
        try:
            self._thread.start()
        except RuntimeError as error:
            self.close(f"a snapshot cannot be taken: {error}")

    @property
    def is_ready(self) -> bool:
        """Raises ``StoreError`` if the snapshot has failed."""
        return self.read(lambda: bool(self._image.sums))

    @property
    def size(self) -> int:
        return self._image.size

    @property
    def sums(self) -> bytes:
        """The file of page checksums that belongs to these bytes."""
        return self._image.sums

    def wait(self) -> None:
        """Block until the snapshot is ready or has failed."""
        with suppress(RuntimeError):
            self._thread.join()

    def read_bytes(self, offset: int, size: int) -> bytes:
        return self.read(self._image.read, offset, size)
