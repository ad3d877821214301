"""``kvgossip watch --files`` mirrors keys with any name, and touches no other file."""

import errno
import json
import os
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.watch import file_sync
from kvgossip.tools.watch.file_sync import MANIFEST, DirectoryMirror, file_name
from tests.faults.conftest import need
from tests.tools.watch.directory import SOURCE, names


@pytest.mark.parametrize(
    ("key_suffix", "name"),
    [
        ("site.conf", "site.conf"),
        ("sub/site.conf", "sub%2Fsite.conf"),
        ("", "%"),
        (".", "%2E"),
        ("..", "%2E."),
        ("../../etc/passwd", "%2E.%2F..%2Fetc%2Fpasswd"),
        (MANIFEST, "%2Ekvgossip-watch"),
        ("ü b\n", "%C3%BC%20b%0A"),
        ("a" * 1_000, "a" * 200 + "~b0c8b3d0e8a9c9ea"),
    ],
)
def test_file_name_never_escapes_the_directory(key_suffix, name):
    found = file_name(key_suffix)
    assert found[:200] == name[:200]
    assert len(found) <= 217


@pytest.mark.slow
@given(st.text(max_size=300), st.text(max_size=300))
def test_distinct_keys_get_distinct_files(first, other):
    assert (file_name(first) == file_name(other)) == (first == other)


def test_files_follow_their_keys(tmp_path):
    directory = tmp_path / "new" / "folder"
    files = DirectoryMirror(directory, SOURCE)
    assert files.put("a", b"1")
    assert not files.put("a", b"1")
    assert files.put("a", b"2")
    files.put("b", b"1")
    assert not files.delete("c")
    assert files.delete("b")
    assert (directory / "a").read_bytes() == b"2"
    assert names(directory) == ["a"]


def test_keys_deleted_between_watches_are_removed(tmp_path):
    files = DirectoryMirror(tmp_path, SOURCE)
    files.put("a", b"1")
    files.put("b", b"1")
    with pytest.raises(CommandError, match="another watch"):
        DirectoryMirror(tmp_path, SOURCE)
    files.close()
    reopened = DirectoryMirror(tmp_path, SOURCE)
    assert not reopened.put("a", b"1")
    assert reopened.finish_resync()
    assert names(tmp_path) == ["a"]
    assert not reopened.finish_resync()


@pytest.mark.parametrize("content", [None, "{}\n", "[\n", "", '{"source": "other"}\n'])
def test_foreign_directory_is_rejected(tmp_path, content):
    (tmp_path / ("mine" if content is None else MANIFEST)).write_text(content or "")
    with pytest.raises(CommandError, match="empty"):
        DirectoryMirror(tmp_path, SOURCE)


def test_tampered_manifest_cannot_delete_outside_the_directory(tmp_path):
    directory = tmp_path / "f"
    directory.mkdir()
    (tmp_path / "precious").write_text("1")
    lines = [{"source": SOURCE}, *({"file": name} for name in ("../precious", "..", "a"))]
    (directory / MANIFEST).write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    DirectoryMirror(directory, SOURCE).finish_resync()
    assert (tmp_path / "precious").exists()


def test_unwritable_directory_is_reported(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(CommandError, match="cannot be written"):
        DirectoryMirror(tmp_path / "file" / "folder", SOURCE)


def test_a_file_that_the_watch_has_not_written_is_neither_replaced_nor_removed(tmp_path):
    files = DirectoryMirror(tmp_path, SOURCE)
    (tmp_path / "own").write_text("mine")
    with pytest.raises(CommandError, match="move it elsewhere"):
        files.put("own", b"1")
    assert not files.delete("own")
    assert (tmp_path / "own").read_text() == "mine"


def test_manifest_is_compacted_and_survives_a_torn_line(tmp_path, monkeypatch):
    monkeypatch.setattr(file_sync, "MANIFEST_SLACK_LINES", 10)
    files = DirectoryMirror(tmp_path, SOURCE)
    files.put("stays", b"1")
    for number in range(50):
        files.put(f"{number}", b"1")
        files.delete(f"{number}")
    assert len((tmp_path / MANIFEST).read_text().splitlines()) < 20
    files.close()
    with (tmp_path / MANIFEST).open("a") as file:
        file.write('{"fi')
    reopened = DirectoryMirror(tmp_path, SOURCE)
    assert reopened.finish_resync()
    assert names(tmp_path) == []


def test_a_file_system_without_locks_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def flock(descriptor: int, operation: int) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr("kvgossip.tools.watch.file_sync.flock", flock)
    with pytest.raises(CommandError, match="No locks available"):
        DirectoryMirror(tmp_path, "source")


@pytest.mark.parametrize("mode", [0o400, 0o775])
def test_a_replaced_file_keeps_its_mode(tmp_path: Path, mode: int) -> None:
    files = DirectoryMirror(tmp_path, SOURCE)
    files.put("a", b"old")
    (tmp_path / "a").chmod(mode)
    assert files.put("a", b"new")
    files.close()
    assert (tmp_path / "a").stat().st_mode & 0o777 == mode


def test_only_a_directory_that_the_watch_creates_is_private(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    DirectoryMirror(tmp_path, SOURCE).close()
    DirectoryMirror(tmp_path / "new", SOURCE).close()
    assert [path.stat().st_mode & 0o777 for path in (tmp_path, tmp_path / "new")] == [0o755, 0o700]


@pytest.mark.parametrize("restarts", [0, 2])
def test_a_file_keeps_its_mode_if_its_key_returns(tmp_path: Path, restarts: int) -> None:
    files = DirectoryMirror(tmp_path, SOURCE)
    files.put("a", b"old")
    default = (tmp_path / "a").stat().st_mode & 0o777
    for mode in (0o400, 0o640, default):
        (tmp_path / "a").chmod(mode)
        assert files.delete("a")
        for _ in range(restarts):
            files.close()
            files = DirectoryMirror(tmp_path, SOURCE)
        files.put("a", b"new")
        files.put("b", b"other")
        assert [(tmp_path / name).stat().st_mode & 0o777 for name in "ab"] == [mode, default]
    files.close()


@pytest.mark.slow  # it needs root
def test_a_file_keeps_its_owner_if_its_key_returns(tmp_path: Path) -> None:
    need(root=True)
    with closing(DirectoryMirror(tmp_path, SOURCE)) as files:
        files.put("a", b"old")
        os.chown(tmp_path / "a", 4_321, 4_322)
        files.delete("a")
        files.put("a", b"new")
    status = (tmp_path / "a").stat()
    assert (status.st_uid, status.st_gid) == (4_321, 4_322)


def test_a_file_that_another_program_removed_returns_with_its_last_known_mode(tmp_path: Path) -> None:
    with closing(DirectoryMirror(tmp_path, SOURCE)) as files:
        files.put("a", b"old")
        (tmp_path / "a").chmod(0o400)
        files.put("a", b"new")
        (tmp_path / "a").unlink()
        files.put("a", b"new")
    assert (tmp_path / "a").stat().st_mode & 0o777 == 0o400


def test_only_the_latest_changed_modes_are_remembered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_sync, "REMEMBERED_MODES_MAX", 2)
    with closing(DirectoryMirror(tmp_path, SOURCE)) as files:
        for name in "abcd":
            files.put(name, b"")
            if name != "d":
                (tmp_path / name).chmod(0o400)
            files.delete(name)
    DirectoryMirror(tmp_path, SOURCE).close()
    _, *lines = map(json.loads, (tmp_path / MANIFEST).read_text().splitlines())
    assert [line["access"] for line in lines] == ["b", "c"]


def test_the_manifest_is_synced_before_the_files_that_it_lists_exist(tmp_path, monkeypatch):
    synced = []

    def record(descriptor):
        synced.append(
            (os.fstat(descriptor).st_size, (tmp_path / MANIFEST).exists(), (tmp_path / "a").exists())
        )

    monkeypatch.setattr(file_sync, "sync_durably", record)
    with closing(DirectoryMirror(tmp_path, SOURCE)) as mirror:
        first_size = (tmp_path / MANIFEST).stat().st_size
        mirror.put("a", b"1")
        assert synced == [(first_size, False, False), ((tmp_path / MANIFEST).stat().st_size, True, False)]
        mirror.put("a", b"2")
    assert len(synced) == 2
