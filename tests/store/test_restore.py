"""A restore either completes or leaves the directory unchanged."""

import io
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from kvgossip.errors import BackupError, StoreError
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.store.backup_format import BackupReader
from kvgossip.store.sqlite.opening import open_directory
from kvgossip.store.sqlite.repair import repair_directory
from kvgossip.store.sqlite.restore import restore_directory
from tests.store.backups import ENTRIES, META, make_backup
from tests.store.crashes import crash_images, read_files


def restore(path: Path, data: bytes) -> None:
    reader = BackupReader(io.BytesIO(data).read)
    restore_directory(path, reader.rows(), reader.meta)


def test_a_store_opens_with_all_rows_and_records(tmp_path: Path) -> None:
    restore(tmp_path / "new", make_backup())
    store = open_directory(tmp_path / "new", 7)
    assert {key: store.get(key) for key in ENTRIES} == {k: encode_entry(e) for k, e in ENTRIES.items()}
    assert dict(store.scan_meta("")) == META
    store.check_invariants()
    assert store.data_loss_reason is None
    store.close()


@pytest.mark.parametrize("exists", [False, True])
def test_truncated_backup_leaves_the_directory_unchanged(tmp_path: Path, exists: bool) -> None:
    path = tmp_path / "new"
    if exists:
        (path / "lost+found").mkdir(parents=True)
    with pytest.raises(BackupError):
        restore(path, make_backup()[:-1])
    assert path.exists() is exists
    if exists:
        assert [file.name for file in path.iterdir()] == ["lost+found"]
        restore(path, make_backup())


def test_no_node_starts_on_a_restore_that_was_killed(tmp_path: Path) -> None:
    path = tmp_path / "new"
    images = crash_images(path, lambda: restore(path, make_backup()))
    *unfinished, finished = filter(read_files, images)
    assert len(unfinished) > 3
    for image in unfinished:
        for use in (partial(open_directory, digest_seed=7), repair_directory):
            with pytest.raises(StoreError, match="an unfinished restore"):
                use(image)
        with pytest.raises(StoreError, match=r"unfinished restore.*delete"):
            restore(image, make_backup())
    with closing(open_directory(finished, 7)) as store:
        assert store.tree.root.row_count == len(ENTRIES)


def test_a_directory_in_the_middle_of_its_conversion_is_refused(tmp_path: Path) -> None:
    (tmp_path / "converting").mkdir()
    (tmp_path / "converting" / "CURRENT").touch()
    before = read_files(tmp_path)
    with pytest.raises(StoreError, match="holds a data directory"):
        restore_directory(tmp_path, [], {})
    assert read_files(tmp_path) == before
