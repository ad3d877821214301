"""A store whose rows a test can corrupt."""

from collections.abc import Sequence

from kvgossip.errors import CorruptRowError
from kvgossip.model.ids import Key
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from tests.replica.manual_replica import SECRET


class CorruptingStore(MemoryStore):
    """A store that corrupts the rows in ``keys_to_corrupt`` as soon as they are published."""

    def __init__(self) -> None:
        super().__init__(SECRET.digest_seed)
        self.keys_to_corrupt: set[Key] = set()
        self.corrupt_keys: set[Key] = set()
        self.error = CorruptRowError

    def publish(self, batch: CommitBatch) -> None:
        super().publish(batch)
        self.corrupt_keys |= self.keys_to_corrupt & {change.key for change in batch.changes}

    def get(self, key: Key) -> bytes | None:
        if key in self.corrupt_keys:
            raise self.error(f"the row of {key!r} fails its checksum")
        return super().get(key)

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        return [self.get(key) for key in keys]
