"""A batch is acknowledged only if a restart would find it, whatever happens to the files."""

import os
import shutil
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from math import inf
from pathlib import Path

import pytest

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError
from kvgossip.store.rocks import database, live_files
from kvgossip.store.rocks import store as rocks
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.file_recovery import REPORTED_CHECKS
from kvgossip.store.rocks.files import CLOSED, LOG_LIST, SYNCED, log_files
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.images import take_image
from tests.store.logs import log_of
from tests.store.rows import SEED, key, put, value
from tests.waiting import until

ROW = value(b"1")
Damage = Callable[[Path], object]


def replace_by_copy(file: Path) -> None:
    Path(shutil.copy(file, file.with_name("copy"))).rename(file)


def replace_by_empty(file: Path) -> None:
    file.unlink()
    file.touch()


def truncate(file: Path) -> None:
    os.truncate(file, 0)


def rename(file: Path) -> None:
    file.rename(f"{file}.1")


LOSSES = [Path.unlink, truncate, replace_by_empty, rename]


@pytest.fixture
def live(tmp_path: Path) -> Path:
    return tmp_path / "live"


@pytest.fixture
def store(live: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RocksStore]:
    monkeypatch.setattr(rocks, "IDLE_S", -inf)
    store = RocksStore(live, SEED)
    put(store, a=ROW)
    yield store
    store.close()


def restart(directory: Path) -> tuple[str, str | None]:
    """Return the names of the rows that a start finds, and the loss that it reports."""
    store = RocksStore(directory, SEED)
    store.check_invariants()
    names = "".join(name for name in "abcd" if store.get(key(name)))
    store.close()
    return names, store.data_loss_reason


def crash(live: Path) -> Path:
    return take_image(live, live.with_name("image"))


def resume(store: RocksStore) -> None:
    for _ in range(REPORTED_CHECKS):
        assert store.file_problem is not None
        store.check_files()
    assert store.file_problem is None


@pytest.mark.sampled(1)
@pytest.mark.parametrize("damage", [*LOSSES, replace_by_copy])
def test_lost_wal_fails_writes_until_the_data_is_saved(store: RocksStore, live: Path, damage: Damage) -> None:
    log = log_of(live)
    damage(log)
    with pytest.raises(CommitRefusedError, match=log.name):
        put(store, b=ROW)
    resume(store)
    put(store, c=ROW)
    assert restart(crash(live)) == ("ac", None)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("damage", [*LOSSES, replace_by_copy])
@pytest.mark.parametrize("is_new_log", [False, True])
def test_batch_in_a_lost_wal_is_flushed_before_it_is_acknowledged(
    store: RocksStore, live: Path, damage: Damage, is_new_log: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rocks, "IDLE_S", inf)
    if is_new_log:
        store.compact()
        if damage is truncate:  # harmless while the file is empty
            put(store, a=ROW)
    damage(log_of(live))
    put(store, b=ROW)
    assert restart(crash(live)) == ("ab", None)
    with pytest.raises(CommitRefusedError, match="write-ahead log"):
        put(store, c=ROW)


def test_hole_in_a_large_wal_is_noticed(
    store: RocksStore, live: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rocks, "IDLE_S", inf)
    put(store, b=value(os.urandom(100_000)))
    truncate(log_of(live))
    put(store, c=value(os.urandom(100_000)))
    assert "truncated" in (store.file_problem or "")
    assert restart(crash(live)) == ("abc", None)


def test_hole_is_noticed_if_the_file_system_derives_the_blocks_from_the_size(tmp_path: Path) -> None:
    def stat() -> os.stat_result:
        real = path.stat()
        return os.stat_result(real, {"st_blocks": -(-real.st_size // 512), "st_blksize": 4_096})

    with (path := tmp_path / "000001.log").open("wb", buffering=0) as log:
        log.write(b"a" * 100_000)
        file = live_files._File(path=str(path), status=stat(), record_offset=0)
        log.write(b"b" * 100_000)
        assert live_files._has_only_grown(file, stat())
        truncate(path)
        log.write(b"c" * 100_000)
        assert not live_files._has_only_grown(file, stat())


def test_wal_removed_right_before_a_rotation_is_noticed(store: RocksStore, live: Path) -> None:
    log_of(live).unlink()
    store._database._families[Family.ENTRIES].flush()  # the other families still need the old file
    store.check_files()
    resume(store)
    assert restart(crash(live)) == ("a", None)


def test_stop_on_a_slow_disk_saves_a_lost_wal(
    store: RocksStore, live: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Database, "_syncs_quickly", lambda _: False)
    log_of(live).unlink()
    store.close()
    assert restart(live) == ("a", None)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("pattern", ["MANIFEST-*", "*.sst"])
@pytest.mark.parametrize("damage", [rename, truncate])
@pytest.mark.every_case
def test_lost_manifest_or_table_fails_writes_until_it_is_back(
    store: RocksStore, live: Path, pattern: str, damage: Damage
) -> None:
    store.compact()
    store.check_files()
    file = min(live.glob(pattern))
    content = file.read_bytes()
    damage(file)
    store.check_files()
    with pytest.raises(CommitRefusedError, match=file.name):
        put(store, b=ROW)
    if damage is rename:
        Path(f"{file}.1").rename(file)
    else:
        file.write_bytes(content)
    put(store, c=ROW)
    assert restart(crash(live)) == ("ac", None)


def test_lost_current_is_restored(store: RocksStore, live: Path) -> None:
    (live / "CURRENT").unlink()
    store.check_files()
    resume(store)
    image = crash(live)
    (image / "CURRENT").unlink()
    assert restart(image) == ("a", None)


def test_tables_without_current_and_manifest_are_not_deleted(store: RocksStore, live: Path) -> None:
    store.compact()
    store.close()
    for file in (live / "CURRENT", *live.glob("MANIFEST-*")):
        file.unlink()
    before = sorted(live.iterdir())
    with pytest.raises(StoreError, match="CURRENT is missing"):
        RocksStore(live, SEED)
    assert sorted(live.iterdir()) == before


@pytest.mark.parametrize(("idle_s", "error"), [(-inf, CommitRefusedError), (inf, OutcomeUnknownError)])
def test_replaced_directory_is_never_written_to(
    store: RocksStore, live: Path, idle_s: float, error: type[StoreError], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rocks, "IDLE_S", idle_s)
    shutil.copytree(live.rename(live.with_name("away")), live)
    before = {file: file.read_bytes() for file in live.iterdir()}
    with pytest.raises(error, match=r"directory .* was replaced"):
        put(store, b=ROW)
    store.close()
    assert {file: file.read_bytes() for file in live.iterdir()} == before


@pytest.mark.sampled(1)
@pytest.mark.parametrize("damage", LOSSES)
@pytest.mark.parametrize(("index", "kept"), [(0, "ab"), (1, "a")])
def test_start_reports_a_lost_wal(
    store: RocksStore, live: Path, damage: Damage, index: int, kept: str
) -> None:
    store.compact()
    put(store, a=ROW)
    store._database._families[Family.ENTRIES].flush()
    put(store, b=ROW)
    image = crash(live)
    log = log_files(image)[index]
    damage(log)
    names, reason = restart(image)
    assert names == kept
    assert log.name in (reason or "")


def test_start_reports_a_missing_wal_without_the_markers(store: RocksStore, live: Path) -> None:
    image = crash(live)
    for file in (image / SYNCED, image / LOG_LIST, log_of(image)):
        file.unlink()
    assert restart(image) == ("", "the write-ahead log (*.log) is missing")


def close_cleanly(store: RocksStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "QUICK_SYNC_S", inf)
    store.close()


def remove(directory: Path, *patterns: str) -> None:
    for pattern in patterns:
        for file in directory.glob(pattern):
            file.unlink()


@pytest.mark.parametrize("skipped", ["*.log", "*.log LOCK LOG* .*", "*.log IDENTITY *.json", "CLOSED* .*"])
def test_files_that_a_backup_skips_after_a_clean_close_are_no_loss(
    store: RocksStore, live: Path, skipped: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    close_cleanly(store, monkeypatch)
    for _ in range(2):  # the second time after a run without writes
        remove(live, *skipped.split())
        assert restart(live) == ("a", None)


@pytest.mark.parametrize("skipped", ["", "*.log"])
@pytest.mark.parametrize("is_older_release", [False, True])
def test_a_clean_close_does_not_cover_the_next_run(
    store: RocksStore, live: Path, skipped: str, is_older_release: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    close_cleanly(store, monkeypatch)
    record = (live / CLOSED).read_bytes()
    remove(live, *skipped.split())
    with closing(RocksStore(live, SEED)) as reopened:
        put(reopened, b=ROW)
        image = crash(live)
    if is_older_release:  # it leaves the record in place
        (image / CLOSED).write_bytes(record)
    remove(image, "*.log", ".*")
    assert restart(image) == ("a", "the write-ahead log (*.log) is missing")


def test_a_close_that_leaves_batches_in_the_wal_is_not_clean(
    store: RocksStore, live: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "QUICK_SYNC_S", -inf)
    store.close()
    remove(live, "*.log", ".*")
    assert restart(live) == ("", "the write-ahead log (*.log) is missing")


@pytest.mark.parametrize("record", [b"", b"\xff", b"MANIFEST-000005 x", b"MANIFEST-000005 9 00000000\n"])
def test_a_damaged_record_of_a_clean_close_is_not_trusted(
    store: RocksStore, live: Path, record: bytes
) -> None:
    image = crash(live)
    (image / CLOSED).write_bytes(record)
    remove(image, "*.log", ".*")
    assert restart(image) == ("", "the write-ahead log (*.log) is missing")


def test_new_wal_that_a_power_loss_removed_is_no_loss(store: RocksStore, live: Path) -> None:
    store._database._families[Family.ENTRIES].flush()
    store._database.sync()
    image = crash(live)
    assert log_of(image).stat().st_size == 0
    log_of(image).unlink()
    assert restart(image) == ("a", None)


def test_emptied_directory_with_hidden_files_is_new(store: RocksStore, live: Path) -> None:
    store.compact()
    put(store, b=ROW)
    store.close()
    for file in live.glob("[!.]*"):
        file.unlink()
    assert restart(live) == ("", None)


def test_files_that_a_restart_does_not_need_are_not_missed(store: RocksStore, live: Path) -> None:
    for name in (SYNCED, LOG_LIST, "LOG"):
        (live / name).unlink()
    store.check_files()
    put(store, b=ROW)
    assert store.file_problem is None
    assert restart(crash(live)) == ("ab", None)


@pytest.mark.long
@pytest.mark.parametrize("idle_s", [-inf, inf])
def test_rotations_and_compactions_are_no_loss(
    store: RocksStore, live: Path, idle_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rocks, "IDLE_S", idle_s)

    def compact() -> None:
        for _ in range(40):
            store.compact()
            store.check_files()

    with ThreadPoolExecutor(1) as pool:
        compactions = pool.submit(compact)
        while not compactions.done():
            put(store, b=value(os.urandom(2_000)))
            store.check_files()
            assert store.file_problem is None
        compactions.result()
    for _ in range(40):  # RocksDB rotates the WAL within a write
        put(store, b=value(bytes(1_000_000)))
        assert store.file_problem is None
    assert restart(crash(live)) == ("ab", None)


def commit_with_flush(store: RocksStore, step: int) -> bool:
    """Commit and check the files, with a flush before the given line. Return False if fewer run."""
    steps = count()

    def trace(frame, event, _):
        if frame.f_code.co_filename != live_files.__file__:
            return None
        if event == "line" and next(steps) == step:
            store.compact()
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        put(store, b=value(b"%d" % step))
        assert store.file_problem is None, step
        store.check_files()
    finally:
        sys.settrace(previous)
    return next(steps) > step


@pytest.mark.long
@pytest.mark.parametrize("is_new_log", [False, True])
def test_flush_at_any_step_of_a_check_is_no_loss(
    store: RocksStore, live: Path, is_new_log: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rocks, "IDLE_S", inf)
    for step in count():
        put(store, a=value(b"%d" % step))
        if is_new_log:
            store.compact()
        if not commit_with_flush(store, step):
            break
        assert store.file_problem is None, step
    assert step > 20
    assert restart(crash(live)) == ("ab", None)


def test_a_flushed_log_that_is_not_deleted_yet_does_not_hide_its_successor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An index rebuild writes to the old file without a sync, flushes, and commits to the new one."""
    path, flush = tmp_path / "store", Database.flush

    def flush_and_keep_log(opened: Database) -> None:
        log = log_of(path)
        os.link(log, tmp_path / "kept")
        flush(opened)
        until(lambda: not log.exists())
        (tmp_path / "kept").rename(log)

    with closing(RocksStore(path, SEED)) as store:
        put(store, a=ROW)
    with monkeypatch.context() as patch:
        patch.setattr(Database, "flush", flush_and_keep_log)
        store = RocksStore(path, SEED + 1)
    with closing(store):
        assert store.file_problem is None
