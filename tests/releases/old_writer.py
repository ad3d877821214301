"""Run with release 0.16.0: leave crash images of a store with compactions, ingested tables and range deletes.

    old_writer.py DIRECTORY SEED

It uses that release's names, and its ``tests/store``, which must be in ``DIRECTORY``.
Each image ``N`` comes with a file ``N.rows``, the pickled rows and metadata that the release itself reads.
"""

import pickle
import sys
from pathlib import Path
from random import Random

from kvgossip.store.rocks import limits
from kvgossip.store.rocks.store import RocksStore

from kvgossip.errors import CommitRefusedError
from kvgossip.store.interface import Batch

sys.path.append(str(Path(sys.argv[1], "tests", "store")))

from images import take_image
from rows import SEED, change, commit, key, removal, value

base, rng = Path(sys.argv[1]), Random(int(sys.argv[2]))
limits.capacity_bytes = lambda path: 8 << 20  # a small disk has small tables, and flushes often


def body() -> bytes:
    size = 300_000 if rng.random() < 0.003 else rng.choice((0, 20, 100, 600))
    return rng.randbytes(size) if rng.random() < 0.5 else rng.randbytes(rng.randrange(1, 9)) * (size // 5)


def write(store: RocksStore) -> None:
    for _ in range(4):
        changes = [
            removal(store, name)
            if rng.random() < 0.3 and store.get(key(name))
            else change(store, name, value(body()))
            for name in map(str, rng.sample(range(1_500), 150))
        ]
        commit(store, Batch(changes, {f"record {rng.randrange(5)}": rng.choice((None, rng.randbytes(9)))}))


def all_rows(store: RocksStore) -> list[tuple[bytes, bytes]]:
    return [tuple(row) for row in store.scan(b"", None, rows_max=1 << 30, bytes_max=1 << 40)]


def rebuild(store: RocksStore) -> None:
    """This deletes ranges of the metadata's column family."""
    for seed in (SEED + 1, SEED):
        commit(store, Batch(digest_seed=seed))


def ingest(store: RocksStore) -> None:
    commit(store, Batch([removal(store, name[1:].decode()) for name, _ in all_rows(store)]))
    export, staged = source.export_snapshot({}), store.import_snapshot()
    while block := export.read(1 << 16):
        staged.feed(block)
    store.ingest_snapshot(staged, before={}, after={})


def roll_back(store: RocksStore) -> None:
    """A failed ingestion deletes all rows as one range, which stays until the next compaction."""
    database = store._database

    def fail(*arguments: object) -> None:
        type(database).ingest(database, *arguments)
        database.drop_deleted = lambda family: None
        raise OSError("injected")

    database.ingest = fail
    try:
        ingest(store)
    except CommitRefusedError:
        del database.ingest, database.drop_deleted
    else:
        raise AssertionError("the ingestion did not fail")


def flush(store: RocksStore) -> None:
    store._database.flush()


source, live = RocksStore(base / "source", SEED), RocksStore(base / "live", SEED)
write(source)
STEPS = (write, ingest, write, rebuild, roll_back, write, flush, write, RocksStore.compact, write)
for number, step in enumerate(STEPS):
    step(live)
    take_image(base / "live", base / f"{number}")
    (base / f"{number}.rows").write_bytes(pickle.dumps((all_rows(live), list(live.scan_meta("")))))
source.close()
live.close()
