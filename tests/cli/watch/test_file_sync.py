"""The folder of ``kvgossip watch --files`` has the keys and nothing else, whatever they are called."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.watch import file_sync as kept_files
from kvgossip.cli.watch.file_sync import LIST, KeptFiles, file_name

SOURCE = "kv keys that begin with 'a/'"


@pytest.mark.parametrize(
    ("rest", "name"),
    [
        ("site.conf", "site.conf"),
        ("sub/site.conf", "sub%2Fsite.conf"),
        ("", "%"),
        (".", "%2E"),
        ("..", "%2E."),
        ("../../etc/passwd", "%2E.%2F..%2Fetc%2Fpasswd"),
        (LIST, "%2Ekvgossip-watch"),
        ("ü b\n", "%C3%BC%20b%0A"),
        ("a" * 1_000, "a" * 200 + "~b0c8b3d0e8a9c9ea"),
    ],
)
def test_a_name_is_one_file_in_the_folder(rest, name):
    found = file_name(rest)
    assert found[:200] == name[:200]
    assert len(found) <= 217


@pytest.mark.long
@given(st.text(max_size=300), st.text(max_size=300))
def test_two_keys_have_two_files(one, other):
    assert (file_name(one) == file_name(other)) == (one == other)


def names(folder):
    return sorted(path.name for path in folder.iterdir() if path.name != LIST)


def test_files_follow_their_keys(tmp_path):
    folder = tmp_path / "new" / "folder"
    files = KeptFiles(folder, SOURCE)
    assert files.put("a", b"1")
    assert not files.put("a", b"1")
    assert files.put("a", b"2")
    files.put("b", b"1")
    assert not files.delete("c")
    assert files.delete("b")
    assert (folder / "a").read_bytes() == b"2"
    assert names(folder) == ["a"]


def test_what_was_deleted_while_nobody_watched_goes(tmp_path):
    files = KeptFiles(tmp_path, SOURCE)
    files.put("a", b"1")
    files.put("b", b"1")
    with pytest.raises(CommandError, match="another watch"):
        KeptFiles(tmp_path, SOURCE)
    files.close()
    again = KeptFiles(tmp_path, SOURCE)
    assert not again.put("a", b"1")
    assert again.end_walk()
    assert names(tmp_path) == ["a"]
    assert not again.end_walk()


@pytest.mark.parametrize("content", [None, "{}\n", "[\n", "", '{"source": "other"}\n'])
def test_a_folder_of_somebody_else_is_left_alone(tmp_path, content):
    (tmp_path / ("mine" if content is None else LIST)).write_text(content or "")
    with pytest.raises(CommandError, match="empty"):
        KeptFiles(tmp_path, SOURCE)


def test_a_list_that_was_changed_removes_nothing_elsewhere(tmp_path):
    folder = tmp_path / "f"
    folder.mkdir()
    (tmp_path / "precious").write_text("1")
    lines = [{"source": SOURCE}, *({"file": name} for name in ("../precious", "..", "a"))]
    (folder / LIST).write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    KeptFiles(folder, SOURCE).end_walk()
    assert (tmp_path / "precious").exists()


def test_a_folder_that_cannot_be_written_is_named(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(CommandError, match="cannot be written"):
        KeptFiles(tmp_path / "file" / "folder", SOURCE)


def test_a_file_that_the_watch_has_not_written_is_neither_replaced_nor_removed(tmp_path):
    files = KeptFiles(tmp_path, SOURCE)
    (tmp_path / "own").write_text("mine")
    with pytest.raises(CommandError, match="move it elsewhere"):
        files.put("own", b"1")
    assert not files.delete("own")
    assert (tmp_path / "own").read_text() == "mine"


def test_the_list_stays_short_and_survives_a_crash(tmp_path, monkeypatch):
    monkeypatch.setattr(kept_files, "LINES_MORE_MAX", 10)
    files = KeptFiles(tmp_path, SOURCE)
    files.put("stays", b"1")
    for number in range(50):
        files.put(f"{number}", b"1")
        files.delete(f"{number}")
    assert len((tmp_path / LIST).read_text().splitlines()) < 20
    files.close()
    with (tmp_path / LIST).open("a") as file:
        file.write('{"fi')
    again = KeptFiles(tmp_path, SOURCE)
    assert again.end_walk()
    assert names(tmp_path) == []
