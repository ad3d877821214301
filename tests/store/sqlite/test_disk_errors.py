"""A full or failing disk loses no acknowledged commit, and reads continue."""

import errno
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError, StoreFullError
from kvgossip.model.ids import Key
from kvgossip.store.directory.limits import RESERVE_BYTES, VALUES_BYTES_MIN
from kvgossip.store.sqlite import commits, space, tables
from kvgossip.store.sqlite import store as store_module
from kvgossip.store.sqlite.checksums import WAL
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.rows import SEED, key, put
from tests.store.sqlite.model import Pair, everything, opened


@contextmanager
def failing_writes(code: int, *, after_writing: bool = False) -> Iterator[None]:
    """Fail each write to the journal and the page checksums, and assert that there was one."""
    pwrite = os.pwrite

    def fail(*arguments: object) -> int:
        if after_writing:
            pwrite(*arguments)
        raise OSError(code, os.strerror(code))

    with patch("os.pwrite", side_effect=fail) as mock:
        yield
    assert mock.called


@contextmanager
def free_space(size: int) -> Iterator[None]:
    with patch.object(space, "free_bytes", return_value=size) as mock:
        yield
    assert mock.called


def test_the_watermarks_reject_values_first_and_then_everything(pair: Pair) -> None:
    with free_space(VALUES_BYTES_MIN - 1):
        pair.commit()
        assert "free some space" in pair.store.full_reason
    assert pair.store.full_reason is None
    with free_space(RESERVE_BYTES), pytest.raises(StoreFullError):
        pair.commit()
    pair.commit()
    pair.check()


def test_values_are_rejected_for_a_while_after_a_large_batch_did_not_fit(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(space, "REJECT_VALUES_S", 1e9)
    with free_space(RESERVE_BYTES + 1_000_000):
        with pytest.raises(StoreFullError):
            put(pair.store, large=bytes(500_000))
        pair.commit()
    assert pair.store.full_reason is not None


@pytest.mark.slow
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
def test_a_commit_that_finds_no_space_is_withdrawn(pair: Pair, code: int) -> None:
    pair.commit(3)
    with failing_writes(code, after_writing=True), pytest.raises(CommitRefusedError) as caught:
        pair.commit()
    assert isinstance(caught.value, StoreFullError) == (code != errno.EFBIG)
    pair.check()
    pair.commit()
    pair.check()


def test_eio_in_a_commit_hides_the_batch_and_stops_writes(pair: Pair) -> None:
    pair.commit(3)
    with failing_writes(errno.EIO), pytest.raises(OutcomeUnknownError):
        pair.commit()
    with pytest.raises(CommitRefusedError, match="restarted"):
        pair.commit()
    pair.check()


def test_eio_in_a_fold_stops_writes_and_a_close_keeps_the_wal(pair: Pair) -> None:
    pair.commit(10)
    with failing_writes(errno.EIO), pytest.raises(OutcomeUnknownError):
        pair.store.fold()
    with pytest.raises(CommitRefusedError, match="Input/output error"):
        pair.commit()
    pair.check()
    pair.store.close()
    assert (pair.store.path / WAL).stat().st_size
    pair.check(pair.store.path)


def test_a_failed_write_of_sqlite_refuses_commits_until_the_fold_succeeds(pair: Pair) -> None:
    pair.commit(10)
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_WRITE
    with patch.object(tables, "write_hashes", side_effect=error):
        for action in (pair.store.fold, pair.commit):
            with pytest.raises(CommitRefusedError, match="disk I/O error"):
                action()
    pair.commit()
    pair.check()


def test_a_disk_that_fills_during_folds_loses_nothing_and_resumes(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commits, "FOLD_BYTES", 20_000)
    writer = pair.store._database.writer
    writer.execute("PRAGMA max_page_count = 20")
    with pytest.raises(StoreFullError):
        pair.commit(100)
    pair.check()
    with pair.store._database.write_lock:
        writer.execute("PRAGMA max_page_count = 100000")
    pair.commit(20)
    pair.check()


def test_no_space_for_the_page_checksums_postpones_the_checkpoint(pair: Pair) -> None:
    pair.commit(10)
    with failing_writes(errno.ENOSPC), pytest.raises(StoreFullError):
        pair.store.fold()
    pair.check()
    pair.commit()
    assert not (pair.store.path / WAL).stat().st_size
    pair.check()


def test_a_start_on_a_full_disk_reads_and_writes_once_there_is_space(pair: Pair) -> None:
    pair.commit(10)
    image = pair.image()
    pair.store.close()
    with failing_writes(errno.ENOSPC), free_space(0):
        pair.store = SqliteStore(image, SEED)
        assert everything(pair.store) == everything(pair.model)
        assert pair.store.full_reason is not None
        with pytest.raises(StoreFullError):
            pair.commit()
    pair.commit()
    pair.check()


def test_a_full_disk_aborts_the_backups_that_are_to_blame(pair: Pair) -> None:
    store = pair.store
    earlier = store.take_snapshot()
    pair.commit(10)
    store.fold()
    assert (store.path / WAL).stat().st_size
    with free_space(VALUES_BYTES_MIN - 1):
        pair.commit()
        with pytest.raises(StoreError, match="disk is full"):
            earlier.scan(Key(b""), rows_max=1, bytes_max=1)
        assert not (store.path / WAL).stat().st_size
        with closing(store.take_snapshot()) as later:
            pair.commit()
            assert later.scan(Key(b""), rows_max=1, bytes_max=1)


def test_a_backup_is_aborted_while_the_postponed_checkpoint_still_fits(pair: Pair) -> None:
    backup = pair.store.take_snapshot()
    put(pair.store, large=bytes(2_000_000))
    pair.store.fold()
    with free_space(VALUES_BYTES_MIN + 1_000_000):
        pair.commit()
    with pytest.raises(StoreError, match="disk is full"):
        backup.scan_meta()


def test_a_small_disk_has_small_limits(tmp_path: Path) -> None:
    is_small = patch.object(store_module, "size_divisor", return_value=32)
    with is_small, free_space(6 << 20), opened(tmp_path) as store:
        for turn in range(100):
            put(store, **{f"{turn % 5}": bytes(20_000)})
        assert (store.full_reason, store.get(key("1"))) == (None, bytes(20_000))
        assert sum(file.stat().st_size for file in tmp_path.iterdir()) < RESERVE_BYTES // 32


def test_a_disk_that_could_never_take_values_is_refused(tmp_path: Path) -> None:
    is_tiny = patch.object(store_module, "capacity_bytes", return_value=1 << 20)
    with is_tiny, pytest.raises(StoreError, match="use a larger one"):
        SqliteStore(tmp_path, SEED)
