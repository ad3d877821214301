"""Bulk loading of a new database during a repair or restore, when there are no concurrent readers."""

from rocksdict import WriteBatch

from kvgossip.errors import StoreError, StoreFullError
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.errors import is_no_space
from kvgossip.store.rocks.schema import Family

WRITE_BYTES = 1 << 20


class BulkWriter:
    """Buffers rows into write batches, in order. They are durable after ``Database.sync``."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._records = WriteBatch(raw_mode=True)
        self._bytes = 0

    def put(self, family: Family, key: bytes, data: bytes) -> None:
        """Buffer one record. Raises ``StoreError`` if writing a full buffer fails."""
        self._records.put(key, data, self._database.handles[family])
        self._bytes += len(key) + len(data)
        if self._bytes >= WRITE_BYTES:
            self.write()

    def write(self) -> None:
        """Write the buffered records. Raises ``StoreError``."""
        try:
            self._database.write_blocking(self._records)
        except Exception as error:
            path = self._database.path
            if is_no_space(str(error)):
                raise StoreFullError(f"no space left for the copy in {path}") from None
            raise StoreError(f"the copy in {path} cannot be written: {error}") from None
        self._records, self._bytes = WriteBatch(raw_mode=True), 0
