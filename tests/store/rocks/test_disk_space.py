"""The writes that a nearly full disk still accepts."""

import asyncio
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvgossip.errors import StoreError, StoreFullError
from kvgossip.runtime.telemetry.resource_usage import ResourceMeter
from kvgossip.store.directory.limits import RESERVE_BYTES, VALUES_BYTES_MIN
from kvgossip.store.interface import Batch
from kvgossip.store.rocks import disk_space
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.disk_space import REJECT_VALUES_S
from kvgossip.store.rocks.repair import repair_directory
from kvgossip.store.rocks.store import RocksStore
from tests.faults.conftest import cannot_run, need
from tests.store.rows import SEED, change, commit, key, put, value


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


def test_a_new_store_opens_on_a_full_disk_and_waits_for_space(disk: Disk, tmp_path: Path) -> None:
    disk.free_bytes = RESERVE_BYTES - 1
    RocksStore(tmp_path, SEED).close()
    store = RocksStore(tmp_path, SEED)
    with pytest.raises(StoreFullError, match="writes will resume"):
        put(store, a=value(b"1"))
    disk.free_bytes = VALUES_BYTES_MIN
    put(store, a=value(b"1"))
    store.close()
    disk.free_bytes = 0  # so that missing indexes could not be rebuilt
    store = RocksStore(tmp_path, SEED)
    store.check_invariants()
    assert store.tree.root.row_count == 1
    store.close()


def test_a_start_that_fails_for_lack_of_space_does_not_promise_to_resume(disk: Disk, tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    put(store, a=value(b"1"))
    store.close()
    repair_directory(tmp_path)
    disk.free_bytes = RESERVE_BYTES - 1
    with pytest.raises(StoreFullError, match="free some and start again"):
        RocksStore(tmp_path, SEED)


@pytest.fixture
def mount_tmpfs(tmp_path: Path) -> Iterator[Callable[[int], Path]]:
    """Mounts a tmpfs of the given number of MiB, where 0 means no limit."""
    need("mount", root=True)

    def mount(mebibytes: int) -> Path:
        command = ["mount", "-t", "tmpfs", "-o", f"size={mebibytes}m", "tmpfs", str(tmp_path)]
        if subprocess.run(command, capture_output=True).returncode:
            cannot_run("this machine does not let root mount a tmpfs")
        return tmp_path

    yield mount
    subprocess.run(["umount", "-l", str(tmp_path)], capture_output=True)


@pytest.mark.linux
@pytest.mark.parametrize("mebibytes", [0, 8, 64, 128])
@pytest.mark.long
@pytest.mark.every_case
def test_a_small_or_unlimited_disk_takes_values(mount_tmpfs: Callable[[int], Path], mebibytes: int) -> None:
    path = mount_tmpfs(mebibytes)
    store = RocksStore(path, SEED)
    put(store, a=value(b"1"))
    assert store.full_reason is None
    store.close()
    meter = ResourceMeter(path, lambda: 0)
    asyncio.run(meter.measure_disk())
    assert meter.read().disk_free_bytes > 0
    assert not meter.read().health_problems


@pytest.mark.linux
@pytest.mark.parametrize("mebibytes", [8, 64])
@pytest.mark.long
def test_a_small_disk_that_is_full_takes_deletes_and_recovers(
    mount_tmpfs: Callable[[int], Path], mebibytes: int
) -> None:
    store = RocksStore(mount_tmpfs(mebibytes), SEED)
    names: list[str] = []
    while store.full_reason is None:
        names.append(str(len(names)))
        put(store, **{names[-1]: value(os.urandom(mebibytes << 10))})
    assert len(names) > 1_024 // 8, "an eighth of the disk holds data"
    for name in names:
        put(store, **{name: value(b"")})
    store.compact()
    store._space.clear_full()
    put(store, a=value(b"1"))
    assert store.full_reason is None
    assert not store._database.background_error_count()
    store.close()


@pytest.mark.linux
@pytest.mark.long
def test_a_disk_that_could_never_take_values_is_refused(mount_tmpfs: Callable[[int], Path]) -> None:
    with pytest.raises(StoreError, match="use a larger one"):
        RocksStore(mount_tmpfs(2), SEED)
