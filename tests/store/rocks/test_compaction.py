"""On a nearly full disk, a compaction starts only if it fits."""

import os
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.store.interface import Batch
from kvgossip.store.rocks import compaction, disk_space
from kvgossip.store.rocks import store as rocks_store
from kvgossip.store.rocks.compaction import AUTO_COMPACTION_BYTES_MAX, is_low_on_space
from kvgossip.store.rocks.files import database_files
from kvgossip.store.rocks.limits import RESERVE_BYTES
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.rows import SEED, change, commit, put

MB = 1 << 20
VALUE_BYTES = 50_000
ROWS = 800  # 40 MB


class Disk:
    free_bytes = 1 << 40


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk()
    for module in (disk_space, compaction):
        monkeypatch.setattr(module, "free_bytes", lambda path: disk.free_bytes)
    monkeypatch.setattr(disk_space, "RECHECK_S", -1.0)
    return disk


@pytest.fixture
def store(disk: Disk, tmp_path: Path) -> Iterator[RocksStore]:
    store = RocksStore(tmp_path, SEED)
    yield store
    store.close()


def fill(store: RocksStore) -> None:
    for start in range(0, ROWS, 16):
        put(store, **{f"{n:04}": os.urandom(VALUE_BYTES) for n in range(start, start + 16)})


def delete_all(store: RocksStore) -> None:
    for start in range(0, ROWS, 16):
        commit(store, Batch([change(store, f"{n:04}", bytes(26)) for n in range(start, start + 16)]))


def table_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in database_files(path) if file.suffix == ".sst")


def level_0_count(store: RocksStore) -> int:
    rows = store._database._families[Family.ENTRIES]
    return rows.property_int_value("rocksdb.num-files-at-level0") or 0


def test_automatic_compaction_is_enabled_only_if_any_compaction_fits() -> None:
    assert not is_low_on_space(0, RESERVE_BYTES)
    assert is_low_on_space(100 * MB, RESERVE_BYTES + 99 * MB)
    assert not is_low_on_space(100 * MB, RESERVE_BYTES + 100 * MB)
    assert is_low_on_space(1 << 40, RESERVE_BYTES + AUTO_COMPACTION_BYTES_MAX - 1)
    assert not is_low_on_space(1 << 40, RESERVE_BYTES + AUTO_COMPACTION_BYTES_MAX)


@pytest.mark.long
def test_compaction_is_skipped_without_space_and_retried_once_there_is_some(
    store: RocksStore, disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The clock is frozen, because on a full disk the store pauses for as long as it last compacted."""
    monkeypatch.setattr(rocks_store, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=time.sleep))
    fill(store)
    store.compact()
    delete_all(store)
    disk.free_bytes = RESERVE_BYTES
    before = table_bytes(tmp_path)
    assert store.needs_compaction(quiet_s=0.0)
    store.compact()
    assert table_bytes(tmp_path) > before / 2  # RocksDB may have merged some files by itself
    assert store.garbage_bytes > 0.9 * ROWS * VALUE_BYTES
    assert not store.needs_compaction(quiet_s=0.0)
    disk.free_bytes = 1 << 40
    assert store.needs_compaction(quiet_s=0.0)
    store.compact()
    assert table_bytes(tmp_path) < 0.1 * before
    store.check_invariants()


@pytest.mark.long
def test_writes_keep_level_0_small_when_space_is_low(store: RocksStore, disk: Disk) -> None:
    """Level 0 files can only be compacted together. Without this there would be about twenty."""
    fill(store)
    disk.free_bytes = RESERVE_BYTES + ROWS * VALUE_BYTES
    for _ in range(4):
        fill(store)
    assert level_0_count(store) <= 3
    store.check_invariants()
