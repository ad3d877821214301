"""The writes that a nearly full disk still accepts."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.errors import StoreFullError
from kvgossip.store.interface import Batch
from kvgossip.store.rocks import disk_space
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.disk_space import REJECT_VALUES_S, VALUES_BYTES_MIN
from kvgossip.store.rocks.limits import RESERVE_BYTES
from kvgossip.store.rocks.store import RocksStore
from tests.store.rows import SEED, change, commit, key, put


class Disk:
    free_bytes = 1 << 40


class Clock:
    now_s = 1_000.0


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk()
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: disk.free_bytes)
    monkeypatch.setattr(disk_space, "RECHECK_S", -1.0)
    return disk


@pytest.fixture
def store(disk: Disk, tmp_path: Path) -> Iterator[RocksStore]:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"a value", b=b"another")
    yield store
    store.close()


def delete(store: RocksStore, name: str) -> None:
    commit(store, Batch([change(store, name, b"")]))


def test_store_reports_a_full_disk_before_it_rejects_batches(store: RocksStore, disk: Disk) -> None:
    assert store.full_reason is None
    disk.free_bytes = VALUES_BYTES_MIN - 1
    put(store, c=b"under way")
    assert "free some space" in str(store.full_reason)
    delete(store, "c")
    assert store.full_reason is not None
    disk.free_bytes += 1
    assert store.full_reason is None


def test_nothing_is_written_below_the_reserve(store: RocksStore, disk: Disk) -> None:
    disk.free_bytes = RESERVE_BYTES - 1
    with pytest.raises(StoreFullError):
        delete(store, "a")
    with pytest.raises(StoreFullError):
        store.compact()
    assert not store.needs_compaction(quiet_s=0.0)
    assert store.get(key("a")) == b"a value"


def test_only_deletes_are_accepted_for_a_while_after_a_batch_did_not_fit(
    store: RocksStore, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise every further large batch would be rejected, along with its deletes."""
    clock = Clock()
    monkeypatch.setattr(disk_space.time, "monotonic", lambda: clock.now_s)
    disk.free_bytes = VALUES_BYTES_MIN + (1 << 20)
    with pytest.raises(StoreFullError):
        put(store, c=bytes(40 << 20))
    delete(store, "a")
    assert store.full_reason is not None
    clock.now_s += REJECT_VALUES_S
    assert store.full_reason is None


def test_batch_waits_briefly_for_a_compaction_to_free_space(
    store: RocksStore, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    polls: list[int] = []

    def free_some_space(database: Database) -> bool:
        polls.append(disk.free_bytes)
        disk.free_bytes += 1 << 20
        return True

    monkeypatch.setattr(Database, "is_compacting", free_some_space)
    disk.free_bytes = RESERVE_BYTES - (2 << 20)
    delete(store, "a")
    assert len(polls) > 1
    assert store.get(key("a")) == b""


def test_a_batch_does_not_wait_for_a_long_compaction(
    store: RocksStore, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Database, "is_compacting", lambda database: True)
    monkeypatch.setattr(disk_space, "COMPACTION_WAIT_S_MAX", 0.02)
    disk.free_bytes = RESERVE_BYTES - 1
    with pytest.raises(StoreFullError):
        delete(store, "a")
