"""Which directories a node accepts, and what it says about the others."""

import errno
import fcntl
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvgossip.errors import StoreError
from kvgossip.store.directory.files import DATABASE, is_database_file
from kvgossip.store.sqlite.opening import open_directory
from kvgossip.store.sqlite.repair import repair_directory
from tests.store.rows import SEED, key, put, value

STRAY = ("core.4711", "NOTE.txt", ".gitignore", ".snapshot/a", "lost+found/b")
UNRELATED = ("kern.log", "20270103.log", "LOG", "data.sst", "journal.old", "backup/rows.sqlite")


def refusal(path: Path) -> str:
    with pytest.raises(StoreError) as caught:
        open_directory(path, SEED)
    message = str(caught.value)
    assert "\n" not in message
    assert str(path) in message
    return message


def write(path: Path) -> None:
    with closing(open_directory(path, SEED)) as store:
        put(store, a=value(b"1"))


def has_row(path: Path) -> bool:
    with closing(open_directory(path, SEED)) as store:
        return store.get(key("a")) is not None and store.data_loss_reason is None


def create_files(directory: Path, names: tuple[str, ...]) -> None:
    for name in names:
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(name)


def content(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_a_directory_is_made_with_its_parents(tmp_path: Path) -> None:
    write(tmp_path / "a" / "b")
    assert has_row(tmp_path / "a" / "b")


def test_every_file_of_an_open_database_is_known(tmp_path: Path) -> None:
    with closing(open_directory(tmp_path, SEED)) as store:
        put(store, a=value(b"1"))
        assert [name for name in os.listdir(tmp_path) if not is_database_file(name)] == []


@pytest.mark.slow
def test_directory_in_use_is_rejected(tmp_path: Path) -> None:
    script = (
        "import sys; from pathlib import Path; from kvgossip.store.sqlite.opening import open_directory\n"
        "open_directory(Path(sys.argv[1]), 7)"
    )
    with closing(open_directory(tmp_path, SEED)) as store:
        assert "in this process" in refusal(tmp_path)
        other = subprocess.run([sys.executable, "-c", script, tmp_path], capture_output=True, text=True)
        assert "another process" in other.stderr
        put(store, a=value(b"1"))
    assert has_row(tmp_path)


@pytest.mark.parametrize(
    ("number", "cause"), [(errno.ENOLCK, "offers no locks"), (errno.EIO, "cannot be locked: Input/output")]
)
def test_a_failed_lock_names_its_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, cause: str
) -> None:
    for name in ("flock", "lockf"):
        monkeypatch.setattr(fcntl, name, Mock(side_effect=OSError(number, os.strerror(number))))
    assert cause in refusal(tmp_path)


@pytest.mark.parametrize("name", ["thesis.tex", "20270103.log"])
def test_directory_with_foreign_files_is_rejected_and_unchanged(tmp_path: Path, name: str) -> None:
    create_files(tmp_path, (name,))
    tmp_path.chmod(0o755)
    refusal(tmp_path)
    assert content(tmp_path) == {name: name.encode()}
    assert tmp_path.stat().st_mode & 0o777 == 0o755


def test_file_is_rejected_as_a_data_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert "Not a directory" in refusal(tmp_path / "file")
    assert "Not a directory" in refusal(tmp_path / "file" / "below")


def test_the_database_of_another_program_is_left_as_it_was(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / DATABASE)) as connection:
        connection.executescript("CREATE TABLE mine (a); INSERT INTO mine VALUES (1)")
    before = (tmp_path / DATABASE).read_bytes()
    assert "lacks the header" in refusal(tmp_path)
    assert (tmp_path / DATABASE).read_bytes() == before


def test_a_directory_that_lost_its_database_is_not_taken_for_a_new_one(tmp_path: Path) -> None:
    write(tmp_path / "data")
    (tmp_path / "data" / DATABASE).rename(tmp_path / "away")
    assert f"{DATABASE} is missing" in refusal(tmp_path / "data")
    (tmp_path / "away").rename(tmp_path / "data" / DATABASE)
    assert has_row(tmp_path / "data")


def test_other_files_beside_a_database_are_ignored_and_preserved(tmp_path: Path) -> None:
    write(tmp_path)
    create_files(tmp_path, STRAY + UNRELATED)
    assert has_row(tmp_path)
    assert repair_directory(tmp_path).kept_count == 1
    assert all((tmp_path / name).read_text() == name for name in STRAY + UNRELATED)


def test_volume_with_only_stray_files_counts_as_empty(tmp_path: Path) -> None:
    create_files(tmp_path, STRAY)
    write(tmp_path)
    assert all((tmp_path / name).read_text() == name for name in STRAY)
