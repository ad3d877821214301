"""A point-in-time view for a backup or a transfer: a read transaction and a copy of the overlay."""

from collections.abc import Callable, Mapping

from kvgossip.errors import StoreError
from kvgossip.model.ids import Key
from kvgossip.store.interface import StoredRow
from kvgossip.store.sqlite.database import Database


class SqliteSnapshot:
    """A ``Snapshot`` that the store may close from another thread."""

    def __init__(self, database: Database, meta: Mapping[str, bytes], *, had_free_space: bool) -> None:
        self._database = database
        self._meta = sorted(meta.items())
        self._is_closed = False
        self.view = database.read(database.open_snapshot, had_free_space)

    def read[T](self, method: Callable[..., T], *arguments: object) -> T:
        """Call a method of ``view``. Raises ``StoreError``."""

        def call() -> T:
            if self._is_closed:
                raise StoreError("the snapshot is closed")
            if self.view not in self._database.snapshots:
                raise StoreError(self._database.abort_reason)
            return method(*arguments)

        return self._database.read(call)

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[StoredRow]:
        return self.read(self.view.scan, start, None, rows_max, bytes_max)

    def scan_meta(self) -> list[tuple[str, bytes]]:
        return self.read(lambda: self._meta)

    def close(self) -> None:
        with self._database.lock:
            self._is_closed = True
            self._database.close_snapshots([self.view])
