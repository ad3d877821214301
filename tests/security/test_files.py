"""Tests that files are replaced atomically, with the correct owner and mode."""

import os
import stat
from contextlib import closing
from pathlib import Path

import pytest

from kvgossip.security.files import locked, write_atomically
from kvgossip.store.sqlite.live_files import LockedDirectory
from tests.faults.conftest import need
from tests.suites import slow


def test_new_file_has_mode_0600(tmp_path: Path) -> None:
    path = tmp_path / "accounts"
    write_atomically(path, b"after")
    assert path.read_text() == "after"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("has_other_owner", [False, slow(True)])
def test_a_file_keeps_its_mode_its_owner_and_its_link(tmp_path: Path, has_other_owner: bool) -> None:
    path, link = tmp_path / "accounts", tmp_path / "link"
    path.write_text("")
    path.chmod(0o640)
    if has_other_owner:
        need(root=True)
        os.chown(path, 1234, 1235)
    owner = path.stat().st_uid, path.stat().st_gid
    link.symlink_to("accounts")
    write_atomically(link, b"after")
    assert link.is_symlink()
    assert path.read_text() == "after"
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert (path.stat().st_uid, path.stat().st_gid) == owner


def test_failed_write_keeps_the_file_and_removes_the_temporary(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "accounts"
    path.write_text("before")

    def fail(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "replace", fail)
    with pytest.raises(PermissionError):
        write_atomically(path, b"after")
    assert path.read_text() == "before"
    assert os.listdir(tmp_path) == ["accounts"]


def test_editing_a_file_and_using_its_directory_for_data_do_not_exclude_each_other(tmp_path: Path) -> None:
    path = tmp_path / "secret"
    with locked(path), closing(LockedDirectory(tmp_path)):  # in the other order, a conflict would hang
        write_atomically(path, b"a secret")
    assert list(tmp_path.iterdir()) == [path]
