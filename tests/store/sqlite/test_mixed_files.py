"""Whatever an operator has copied, linked or vacuumed, a start is right, reports a loss, or is refused."""

import os
import sqlite3
from collections import Counter
from contextlib import closing
from itertools import product
from pathlib import Path
from shutil import copyfile, copytree, rmtree

import pytest

from kvgossip.errors import DamagedError, OutcomeUnknownError, StoreError
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite.checksums import SUMS, WAL, PageChecksums
from kvgossip.store.sqlite.journal import FILES, SYNCED
from kvgossip.store.sqlite.repair import repair_directory
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.rows import SEED, key, put
from tests.store.sqlite.model import Pair, everything, opened, read_files

JOURNAL = (*FILES, SYNCED)


def run_tool(path: Path, script: str) -> None:
    with closing(sqlite3.connect(path / DATABASE, isolation_level=None)) as connection:
        connection.executescript(script)


def fold_beside_a_backup(pair: Pair) -> Path:
    """Return what a kill leaves while the WAL has frames and the journal has later commits."""
    with closing(pair.store.take_snapshot()):
        pair.commit(2)
        pair.store.fold()
        pair.commit(2)
        image = pair.image()
    assert (image / WAL).stat().st_size
    return image


@pytest.mark.slow
def test_files_of_different_moments_and_nodes_are_never_misread(pair: Pair, tmp_path: Path) -> None:
    states, sources = [], []
    for _ in range(2):
        pair.commit(5)
        pair.store.fold()
        sources.append(fold_beside_a_backup(pair))
        states.append(everything(pair.model))
    other = Pair(tmp_path / "other" / "live")
    with closing(other.store):
        sources.append(fold_beside_a_backup(other))
        states.append(everything(other.model))
    outcomes, trial = Counter[str](), tmp_path / "trial"
    groups = ((DATABASE,), (SUMS,), (WAL,), JOURNAL)
    for choice in product((0, 1), *[(0, 1, 2, None)] * 3):
        trial.mkdir()
        for names, source in zip(groups, choice, strict=True):
            for name in names if source is not None else ():
                copyfile(sources[source] / name, trial / name)
        before = read_files(trial)
        try:
            store = SqliteStore(trial, SEED)
        except DamagedError:
            outcomes["refused"] += 1
            assert read_files(trial) == before
        else:
            with closing(store):
                outcomes["right" if store.data_loss_reason is None else "reported"] += 1
                # The database may be one fold behind its checksums and its journal.
                assert store.data_loss_reason or everything(store) == states[choice[3]] != states[2], choice
                store.check_invariants()
        rmtree(trial)
    assert len(outcomes) == 3


@pytest.mark.slow
@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_later_wal_beside_a_restored_copy_is_discarded(pair: Pair, is_repaired: bool) -> None:
    pair.commit(10)
    pair.store.fold()
    saved, expected = pair.image(), everything(pair.model)
    pair.commit(20)
    pair.store.fold()
    copyfile(fold_beside_a_backup(pair) / WAL, saved / WAL)
    if is_repaired:
        repair_directory(saved, SEED)
    with opened(saved) as store:
        assert (everything(store)[:5], store.data_loss_reason) == (expected[:5], None)


@pytest.mark.parametrize("has_header", [True, False])
def test_a_power_failure_while_checksums_are_recorded_is_no_damage(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, has_header: bool
) -> None:
    pair.commit(10)
    pair.store.fold()
    pair.commit(10)
    images, record = [], PageChecksums.record

    def record_with_images(self: PageChecksums, **files: int) -> None:
        images.append(pair.image())
        record(self, **files)
        images.append(pair.image())

    with monkeypatch.context() as patch:
        patch.setattr(PageChecksums, "record", record_with_images)
        pair.store.fold()
    old, new = ((image / SUMS).read_bytes() for image in images)
    (images[0] / SUMS).write_bytes(new[:48] + old[48:] if has_header else old[:48] + new[48:])
    pair.check(images[0])


def test_a_transaction_that_the_journal_lacks_is_never_taken_for_surplus(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = pair.store._database
    with database.transaction() as connection:
        connection.execute("UPDATE state SET tombstone_count = 7")
    with opened(pair.image()) as store:
        assert store.tombstone_count == 7
    database.checkpoint()
    monkeypatch.setattr(PageChecksums, "record", lambda *_, **__: os.close(-1))
    with pytest.raises(OutcomeUnknownError, match=SUMS), database.transaction() as connection:
        connection.execute("UPDATE state SET tombstone_count = 0")


def test_a_stale_mark_is_no_loss_while_the_next_record_is_torn(pair: Pair) -> None:
    mark = (pair.store.path / SYNCED).read_bytes()
    pair.commit(3)
    for _ in range(2):
        pair.store.fold()
        image = pair.image()
        (image / SYNCED).write_bytes(mark)
        (image / FILES[pair.store._log.journal._current]).write_bytes(b"torn" * 100)
        pair.check(image)


@pytest.mark.slow
@pytest.mark.parametrize("keeps_sums", [True, False])
@pytest.mark.parametrize(
    ("script", "is_usable"),
    [
        ("VACUUM", True),
        ("PRAGMA journal_mode = DELETE", True),
        ("PRAGMA auto_vacuum = FULL", True),
        ("PRAGMA auto_vacuum = NONE; VACUUM", False),
        ("PRAGMA journal_mode = DELETE; PRAGMA page_size = 8192; VACUUM; PRAGMA journal_mode = WAL", False),
    ],
)
def test_a_database_that_the_sqlite_tool_has_changed_works_or_is_repaired(
    pair: Pair, script: str, is_usable: bool, keeps_sums: bool
) -> None:
    pair.commit(10)
    path = pair.store.path
    pair.store.close()
    run_tool(path, script)
    if not keeps_sums:
        (path / SUMS).unlink()
    if keeps_sums or not is_usable:
        with pytest.raises(DamagedError, match="kvgossip repair"):
            SqliteStore(path, SEED)
        repair_directory(path, SEED)
    pair.store = SqliteStore(path, SEED)
    assert everything(pair.store)[:5] == everything(pair.model)[:5]
    put(pair.store, later=b"1")
    pair.store.compact()
    with opened(pair.image()) as store:
        assert store.get(key("later")) == b"1"
        store.check_invariants()


def test_a_killed_database_that_the_sqlite_tool_has_checkpointed_is_right(pair: Pair) -> None:
    image = fold_beside_a_backup(pair)
    run_tool(image, "PRAGMA wal_checkpoint(TRUNCATE)")
    pair.check(image)


@pytest.mark.slow
@pytest.mark.parametrize("name", [DATABASE, WAL, SUMS, FILES[0]])
@pytest.mark.parametrize("kind", ["hard", "symbolic"])
def test_a_linked_file_is_refused_but_a_linked_directory_is_not(pair: Pair, name: str, kind: str) -> None:
    original = fold_beside_a_backup(pair)
    copy = copytree(original, original.with_name("copy"))
    (copy / name).unlink()
    (os.link if kind == "hard" else os.symlink)(original / name, copy / name)
    with pytest.raises(StoreError, match=f"{name} .*{kind} link.*a copy"):
        SqliteStore(copy, SEED)
    rmtree(copy)
    copy.symlink_to(original)
    pair.check(copy)


def test_a_rollback_journal_is_not_applied(pair: Pair) -> None:
    image = pair.image()
    (image / f"{DATABASE}-journal").write_bytes(b"pages of another moment")
    with pytest.raises(StoreError, match="another program"):
        SqliteStore(image, SEED)
