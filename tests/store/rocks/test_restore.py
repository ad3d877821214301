"""A directory from a backup: whole, or as it was before."""

import io
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.errors import BackupError, StoreError
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.store.backup_format import BackupReader, SavedRow
from kvgossip.store.rocks import restore as rocks_restore
from kvgossip.store.rocks.database import Database, open_database
from kvgossip.store.rocks.restore import restore_directory
from kvgossip.store.rocks.schema import FORMAT_NAME, STORE_FORMAT, Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.test_backup_format import ENTRIES, OWN, made


def restore(path: Path, data: bytes) -> None:
    reader = BackupReader(io.BytesIO(data).read)
    restore_directory(path, reader.rows(), reader.own)


def test_a_store_opens_with_all_rows_and_records(tmp_path: Path) -> None:
    restore(tmp_path / "new", made())
    store = RocksStore(tmp_path / "new", 7)
    assert {key: store.get(key) for key in ENTRIES} == {k: encode_entry(e) for k, e in ENTRIES.items()}
    assert dict(store.scan_meta("")) == OWN
    store.check_invariants()
    assert store._database.get(Family.META, FORMAT_NAME) == STORE_FORMAT
    store.close()


@pytest.mark.parametrize("is_there", [False, True])
def test_a_backup_that_is_cut_leaves_the_directory_as_it_was(tmp_path: Path, is_there: bool) -> None:
    path = tmp_path / "new"
    if is_there:
        (path / "lost+found").mkdir(parents=True)
    with pytest.raises(BackupError):
        restore(path, made()[:-1])
    assert path.exists() is is_there
    if is_there:
        assert [left.name for left in path.iterdir()] == ["lost+found"]
        restore(path, made())


def test_no_node_starts_on_a_restore_that_was_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The files are copied when there is a database, before the first row, and before the records."""
    path, opened, begun, filled = (tmp_path / name for name in ("new", "opened", "begun", "filled"))
    reader = BackupReader(io.BytesIO(made()).read)

    def rows() -> Iterator[list[SavedRow]]:
        shutil.copytree(path, begun)
        yield from reader.rows()

    def name_record(name: str) -> bytes:
        if not filled.exists():
            shutil.copytree(path, filled)
        return name.encode()

    def open_and_copy(path: Path) -> Database:
        database = open_database(path)
        shutil.copytree(path, opened)
        return database

    monkeypatch.setattr(rocks_restore, "open_database", open_and_copy)
    monkeypatch.setattr(rocks_restore, "meta_name", name_record)
    restore_directory(path, rows(), reader.own)
    for image in (opened, begun, filled):
        with pytest.raises(StoreError, match="an unfinished restore"):
            RocksStore(image, 7)
        with pytest.raises(StoreError, match="an unfinished restore: delete it"):
            restore(image, made())
