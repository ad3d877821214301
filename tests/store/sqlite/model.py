"""A store beside an in-memory model of it, and a comparison by every kind of read."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from random import Random
from shutil import copytree

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import key_hash
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.store.interface import HASH_MAX, CommitBatch, Store
from kvgossip.store.memory import MemoryStore
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.rows import SEED, change, commit, key, removal

MANY = 1 << 30
NAME_COUNT = 300
KEYS = [key(f"{name}") for name in range(NAME_COUNT)]
POSITIONS = [(key_hash(SEED, row_key), row_key) for row_key in KEYS]


def everything(store: Store) -> list[object]:
    return [
        store.scan(Key(b""), None, rows_max=MANY, bytes_max=MANY),
        store.scan(Key(b""), None, rows_max=MANY, bytes_max=MANY, reverse=True),
        store.scan(key("2"), key("7"), rows_max=9, bytes_max=MANY, reverse=True),
        [store.get(row_key) for row_key in KEYS],
        store.get_many(KEYS),
        store.get_summaries(POSITIONS),
        store.scan_hashes(0, HASH_MAX, rows_max=MANY),
        store.scan_ranges([(part << 60, (part + 1 << 60) - 1) for part in range(16)], rows_max=7),
        store.scan_positions(1 << 62, HASH_MAX, rows_max=7, after=key("5")),
        store.scan_gc_deadlines(1, HASH_MAX, rows_max=MANY),
        store.scan_gc_deadlines(2, TOMBSTONE_BIT, rows_max=5, after=key("5")),
        store.tree.children(0, 0, 6),
        list(store.scan_meta("")),
        store.tree.root,
        store.tombstone_count,
    ]


class Pair:
    def __init__(self, path: Path) -> None:
        self.store, self.model = SqliteStore(path, SEED), MemoryStore(SEED)
        self._rng, self._numbers = Random(1), count()
        self._images = path.parent

    def commit(self, batch_count: int = 1, *, row_count: int = 15) -> None:
        """Commit random batches. The model gets only those that the store has acknowledged."""
        rng = self._rng
        for _ in range(batch_count):
            changes = []
            for name in map(str, rng.sample(range(NAME_COUNT), row_count)):
                [old] = self.model.get_summaries([POSITIONS[int(name)]])
                if old and rng.random() < 0.125:
                    changes.append(removal(self.model, name))
                    continue
                body = Value(rng.randbytes(rng.choice([8, 8, 8, 50, 50, 300] * 8 + [5_000])))
                entry = LwwRegister(Dot(ReplicaId(1), 1), Timestamp(rng.randrange(1, 99)), body)
                changes.append(change(self.model, name, encode_entry(entry)))
                changes[-1].old_gc_deadline = old.gc_deadline if old else 0
                changes[-1].gc_deadline = rng.choice([0, 1, 2, 3, TOMBSTONE_BIT + 1])
            meta = {f"{rng.randrange(4)}": rng.choice([None, b"a", b"b"])}
            commit(self.store, CommitBatch(changes, meta))
            commit(self.model, CommitBatch(changes, meta))

    def image(self) -> Path:
        """Return a copy of the directory, as a kill would leave it."""
        with self.store._database.write_lock:
            return copytree(self.store.path, self._images / f"image-{next(self._numbers)}")

    def check(self, image: Path | None = None) -> None:
        """Assert that the store equals the model, and that it does after a kill, or in ``image``."""
        expected = everything(self.model)
        if image is None:
            assert everything(self.store) == expected
        with opened(image or self.image()) as survivor:
            assert survivor.data_loss_reason is None
            assert everything(survivor) == expected


@contextmanager
def opened(path: Path) -> Iterator[SqliteStore]:
    with closing(SqliteStore(path, SEED)) as store:
        yield store


def read_files(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}
