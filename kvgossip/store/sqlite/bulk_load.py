"""Fills a new store, for a restore, a repair or a conversion."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from kvgossip.model.ids import Key
from kvgossip.store.interface import CommitBatch
from kvgossip.store.sqlite.store import SqliteStore

type DigestSeed = int | Callable[[SqliteStore], int]
"""The seed of the Merkle tree, or a function that finds it in the metadata."""

BATCH_ROWS = 1_024
BATCH_BYTES = 256 << 10


class BulkLoader:
    def __init__(self, store: SqliteStore) -> None:
        self.store = store
        self._rows: dict[bytes, bytes] = {}
        self._bytes = 0

    def __contains__(self, key: bytes) -> bool:
        return key in self._rows or self.store.get(Key(key)) is not None

    def add(self, key: bytes, data: bytes) -> None:
        """Add the row of a new key. Raises ``StoreError``, or ``EncodingError`` if a row is no entry."""
        self._rows[key] = data
        self._bytes += len(key) + len(data)
        if len(self._rows) >= BATCH_ROWS or self._bytes >= BATCH_BYTES:
            self.flush()

    def flush(self) -> None:
        self.store.insert([*self._rows.items()])
        self._rows, self._bytes = {}, 0


@contextmanager
def loading(path: Path, records: Mapping[str, bytes], digest_seed: DigestSeed) -> Iterator[BulkLoader]:
    """Create a store with the metadata ``records``. It is durable after the block. Raises ``StoreError``."""
    with closing(SqliteStore(path, 0)) as store:
        batch = CommitBatch(meta=dict(records))
        store.prepare(batch)
        store.write(batch)
        store.publish(batch)
        store.reseed(digest_seed if isinstance(digest_seed, int) else digest_seed(store))
        yield (loader := BulkLoader(store))
        loader.flush()
        store.fold()
