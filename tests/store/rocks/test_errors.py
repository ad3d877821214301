"""How a ``RocksStore`` handles a full, slow or failing disk."""

import errno
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.errors import (
    CommitRefusedError,
    CorruptRowError,
    OutcomeUnknownError,
    ReadFailedError,
    StoreError,
    StoreFullError,
)
from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch
from kvgossip.store.rocks import disk_space, limits
from kvgossip.store.rocks import store as rocks
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.errors import open_error
from kvgossip.store.rocks.store import RocksStore
from tests.faults.conftest import cannot_run, need
from tests.store.rows import SEED, change, key, put

MANY = 1 << 30


@pytest.fixture
def store(tmp_path: Path) -> Iterator[RocksStore]:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    yield store
    store.close()


def prepared(store: RocksStore, **rows: bytes) -> Batch:
    batch = Batch([change(store, name, data) for name, data in rows.items()])
    store.prepare(batch)
    return batch


def fail(monkeypatch: pytest.MonkeyPatch, method: str, message: str, *, times: int = MANY) -> list[int]:
    """Let ``Database.method`` fail; the list counts how often it did."""
    failed: list[int] = []
    original = getattr(Database, method)

    def failing(database: Database, *arguments: object) -> object:
        if len(failed) >= times:
            return original(database, *arguments)
        failed.append(1)
        raise Exception(message)

    monkeypatch.setattr(Database, method, failing)
    return failed


def test_a_write_that_fails_stored_nothing(store: RocksStore, monkeypatch: pytest.MonkeyPatch) -> None:
    fail(monkeypatch, "write", "IO error: the cable is out", times=1)
    with pytest.raises(CommitRefusedError, match="the cable is out"):
        store.write(prepared(store, b=b"2"))
    assert store.get(key("b")) is None
    put(store, c=b"3")
    assert (store.get(key("b")), store.get(key("c"))) == (None, b"3")
    store.check_invariants()


@pytest.mark.parametrize(
    ("reason", "error"),
    [
        ("IO error: While open a file for random read: /d/000012.sst: Too many open files", ReadFailedError),
        ("IO error: While pread offset 0 len 4: /d/000012.sst: Stale file handle", ReadFailedError),
        ("IO error: While pread offset 0 len 4: /d/000012.sst: Input/output error", CorruptRowError),
        ("IO error: No such file or directory: /d/000012.sst", CorruptRowError),
        ("Corruption: block checksum mismatch", CorruptRowError),
    ],
)
def test_transient_read_error_is_not_reported_as_corruption(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch, reason: str, error: type[StoreError]
) -> None:
    fail(monkeypatch, "get", reason, times=1)
    with pytest.raises(CorruptRowError, match=re.escape(reason)) as raised:
        store.get(key("a"))
    assert type(raised.value) is error
    assert store.get(key("a")) == b"1"


def test_failed_sync_hides_the_batch_and_stops_writes(
    store: RocksStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail(monkeypatch, "sync", "IO error: input/output error", times=1)
    with pytest.raises(OutcomeUnknownError):
        store.write(prepared(store, a=b"2", b=b"2"))
    with pytest.raises(CommitRefusedError, match="restart"):
        store.write(prepared(store, c=b"3"))
    assert (store.get(key("a")), store.get(key("b")), store.get(key("c"))) == (b"1", None, None)
    assert len(store.scan(Key(b""), None, rows_max=9, bytes_max=MANY)) == 1
    store.check_invariants()
    store.close()
    reopened = RocksStore(tmp_path, SEED)
    assert (reopened.get(key("a")), reopened.get(key("b"))) in ((b"1", None), (b"2", b"2"))
    assert reopened.get(key("c")) is None
    reopened.check_invariants()
    put(reopened, c=b"4")


def test_a_write_stall_is_waited_for(store: RocksStore, monkeypatch: pytest.MonkeyPatch) -> None:
    failed = fail(monkeypatch, "write", "Result incomplete: Write stall", times=3)
    put(store, b=b"2")
    assert len(failed) == 3
    assert store.get(key("b")) == b"2"


def test_endless_write_stall_rejects_the_batch(store: RocksStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rocks, "STALL_MS_MAX", 20)
    failed = fail(monkeypatch, "write", "Result incomplete: Write stall")
    with pytest.raises(CommitRefusedError, match="stall"):
        store.write(prepared(store, b=b"2"))
    assert len(failed) > 1
    monkeypatch.undo()
    put(store, b=b"3")


def test_below_the_reserve_a_batch_is_rejected_before_the_database_sees_it(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    free = limits.RESERVE_BYTES + 1_000
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: free)
    failed = fail(monkeypatch, "write", "was asked")
    with pytest.raises(StoreFullError, match=r"67,109,864 bytes free"):
        store.write(prepared(store, b=b"2"))
    assert not failed
    assert store.get(key("a")) == b"1"
    monkeypatch.undo()
    put(store, b=b"3")
    assert store.get(key("b")) == b"3"


def test_a_large_batch_needs_a_larger_reserve(store: RocksStore, monkeypatch: pytest.MonkeyPatch) -> None:
    free = limits.RESERVE_BYTES + (1 << 20)
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: free)
    put(store, b=b"2")
    with pytest.raises(StoreFullError):
        store.write(prepared(store, c=bytes(1 << 20)))


def test_after_no_space_the_database_is_reopened(store: RocksStore, monkeypatch: pytest.MonkeyPatch) -> None:
    database = store._database
    fail(monkeypatch, "write", "IO error: No space left on device: While appending", times=1)
    with pytest.raises(StoreFullError):
        store.write(prepared(store, b=b"2"))
    assert store.get(key("a")) == b"1"
    put(store, b=b"3")
    assert store._database is not database
    assert (store.get(key("a")), store.get(key("b"))) == (b"1", b"3")
    store.check_invariants()


@pytest.mark.parametrize(
    "message",
    [
        "IO error: While pwrite to file at offset 9: /data/000004.log: Input/output error",
        "IO error: While fdatasync: /data/000009.sst: No space left on device",
    ],
)
def test_after_an_eio_or_a_failed_sync_of_the_database_it_is_not_reopened(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch, message: str
) -> None:
    fail(monkeypatch, "write", message, times=1)
    with pytest.raises(OutcomeUnknownError):
        store.write(prepared(store, b=b"2"))
    with pytest.raises(CommitRefusedError, match="restart"):
        store.write(prepared(store, b=b"2"))
    assert (store.get(key("a")), store.get(key("b"))) == (b"1", None)


def test_reads_continue_while_the_database_cannot_be_reopened(
    store: RocksStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail(monkeypatch, "write", "IO error: Stale file handle", times=1)
    with pytest.raises(CommitRefusedError):
        store.write(prepared(store, b=b"2"))
    with monkeypatch.context() as patch:
        patch.setattr(rocks, "open_database", refuse_to_open)
        for _ in range(2):
            with pytest.raises(CommitRefusedError, match="not now"):
                store.write(prepared(store, b=b"2"))
            assert (store.get(key("a")), store.get(key("b"))) == (b"1", None)
            store.check_invariants()
    put(store, b=b"3")
    store.check_invariants()


def refuse_to_open(path: Path, cache_bytes: int, **_options: object) -> Database:
    raise StoreError("not now")


def test_another_volume_in_place_of_the_database_is_not_written_to(
    store: RocksStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A mount that was lost leaves an empty directory, or shows an older state of the volume."""
    old = tmp_path.with_name("old")
    shutil.copytree(tmp_path, old)
    put(store, b=b"2")
    fail(monkeypatch, "write", "IO error: Stale file handle", times=1)
    with pytest.raises(CommitRefusedError):
        store.write(prepared(store, c=b"3"))
    away = tmp_path.rename(tmp_path.with_name("away"))
    for other in ("empty", "old"):
        if other == "empty":
            tmp_path.mkdir()
        else:
            shutil.copytree(old, tmp_path)
        before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
        with pytest.raises(CommitRefusedError):
            store.write(prepared(store, c=b"3"))
        assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == before
        assert (store.get(key("b")), store.get(key("c"))) == (b"2", None)
        shutil.rmtree(tmp_path)
    away.rename(tmp_path)
    put(store, c=b"4")
    assert store.get(key("b")) == b"2"
    store.check_invariants()


# -- a small disk


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 256 MiB, in memory."""
    need("mount", root=True)
    mount = ["mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", str(tmp_path)]
    if subprocess.run(mount, capture_output=True).returncode:
        cannot_run("this machine does not let root mount a tmpfs")
    yield tmp_path
    subprocess.run(["umount", "-l", str(tmp_path)], check=True)


def fill(disk: Path, *, leave_bytes: int = 0) -> Path:
    """Make a file that leaves ``leave_bytes`` free."""
    filler = disk / "filler"
    with filler.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, limits.free_bytes(disk) - leave_bytes - 8_192)
        if leave_bytes == 0:
            file.seek(0, os.SEEK_END)
            try:
                while os.write(file.fileno(), bytes(1)):
                    pass
            except OSError:
                pass
    return filler


@pytest.mark.long
@pytest.mark.linux
def test_full_disk_rejects_writes_and_recovers(small_disk: Path) -> None:
    store = RocksStore(small_disk / "data", SEED)
    put(store, a=b"1")
    filler = fill(small_disk, leave_bytes=32 << 20)
    with pytest.raises(StoreFullError, match="reserve"):
        store.write(prepared(store, b=b"2"))
    assert store.get(key("a")) == b"1"
    filler.unlink()
    put(store, b=b"3")
    store.check_invariants()
    store.close()


@pytest.mark.long
@pytest.mark.linux
def test_a_disk_that_fills_up_under_the_database_loses_no_batch(
    small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_space, "RESERVE_BYTES", -MANY)
    store = RocksStore(small_disk / "data", SEED)
    filler = fill(small_disk, leave_bytes=24 << 20)
    written: dict[str, bytes] = {}
    rejected_count = 0
    while rejected_count < 3:
        name, data = f"{len(written)}", os.urandom(100_000)
        try:
            put(store, **{name: data})
            written[name] = data
        except StoreFullError:
            rejected_count += 1
    assert len(written) > 50
    assert all(store.get(key(name)) == data for name, data in written.items())
    filler.unlink()
    put(store, last=b"one")
    written["last"] = b"one"
    store.check_invariants()
    store.close()
    reopened = RocksStore(small_disk / "data", SEED)
    assert reopened.data_loss_reason is None
    rows = reopened.scan(Key(b""), None, rows_max=MANY, bytes_max=MANY)
    assert {row.key[1:].decode(): row.data for row in rows} == written
    reopened.check_invariants()
    reopened.close()


@pytest.mark.long
@pytest.mark.linux
def test_a_start_on_a_full_disk_reads_and_writes_once_there_is_space(small_disk: Path) -> None:
    store = RocksStore(small_disk / "data", SEED)
    put(store, a=b"1")
    store.close()
    filler = fill(small_disk)
    store = RocksStore(small_disk / "data", SEED)
    assert store.is_read_only
    assert store.get(key("a")) == b"1"
    assert store.tree.root.row_count == 1
    with pytest.raises(StoreFullError):
        store.write(prepared(store, b=b"2"))
    filler.unlink()
    put(store, b=b"3")
    assert not store.is_read_only
    assert (store.get(key("a")), store.get(key("b"))) == (b"1", b"3")
    store.check_invariants()
    store.close()


@pytest.mark.long
@pytest.mark.linux
def test_start_on_a_full_disk_fails_if_the_wal_cannot_be_synced(
    small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A crash may have left rows that only the page cache holds."""
    store = RocksStore(small_disk / "data", SEED)
    put(store, a=b"1")
    store.close()
    fill(small_disk)
    synced: list[str] = []

    def fail(descriptor: int) -> None:
        synced.append(os.readlink(f"/proc/self/fd/{descriptor}"))
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(StoreError, match="cannot be synced"):
        RocksStore(small_disk / "data", SEED)
    assert Path(synced[-1]).suffix == ".log"


@pytest.mark.long
@pytest.mark.linux
def test_new_directory_on_a_full_disk_is_rejected(small_disk: Path) -> None:
    (small_disk / "data").mkdir()
    fill(small_disk)
    with pytest.raises(StoreFullError, match="no space"):
        RocksStore(small_disk / "data", SEED)


@pytest.mark.parametrize(
    ("number", "message"),
    [
        (errno.EAGAIN, "in use by another process"),
        (errno.EACCES, "in use by another process"),
        (errno.ENOLCK, "its file system offers no locks"),
        (errno.EOPNOTSUPP, "its file system offers no locks"),
        (errno.ENOSYS, "its file system offers no locks"),
        (errno.EIO, "cannot be locked: Input/output error"),
    ],
)
def test_a_failed_lock_names_its_cause(number: int, message: str) -> None:
    reason = f"IO error: While lock file: /a: b/LOCK: {os.strerror(number)}"
    assert message in str(open_error(Path("/a: b"), reason))


def test_a_lock_of_this_process_is_not_blamed_on_another(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    with pytest.raises(StoreError, match="in use by another node in this process"):
        RocksStore(tmp_path, SEED)
    store.close()
