"""``cache_file`` replaces its own files, even damaged ones, and nothing else."""

import json
import os

import pytest

from kvgossip import SettingError
from kvgossip.client.following import snapshot_file
from tests.client.cache_files import FIRST_RELEASE, PRESENT, feed, load, put

DEFAULTS = b'{"new-ui": false}'


@pytest.fixture
def file(tmp_path):
    return tmp_path / "flags.json"


def save(mapping):
    feed(mapping, {"event": "reset"}, put("new"), PRESENT)
    mapping._save_on_close()


@pytest.mark.parametrize(
    "content",
    [
        DEFAULTS,
        b"{}",
        b"a: 1\n",
        b"\xff\xfe",
        b'{"format": 2}',
        b'{"format": 1, "prefix": "x"}',
        b"[" * 9_999,
    ],
    ids=lambda content: repr(content[:30]),
)
def test_a_foreign_file_is_refused_and_kept(kv, file, content):
    file.write_bytes(content)
    with pytest.raises(SettingError, match="give cache_file another path"):
        kv.follow("foreign/", cache_file=file)
    assert (file.read_bytes(), list(file.parent.iterdir())) == (content, [file])


@pytest.mark.parametrize("has_saved", [False, True])
def test_a_file_that_appears_later_is_kept_and_saving_resumes_once_it_is_gone(file, has_saved, caplog):
    mapping = load(file)
    if has_saved:
        save(mapping)
    file.write_bytes(DEFAULTS)
    mapping._has_unsaved = True
    save(mapping)
    assert file.read_bytes() == DEFAULTS
    assert len(caplog.records) == 1
    file.unlink()
    mapping._save_on_close()
    assert list(load(file)) == ["new"]


def test_a_file_that_appears_during_a_save_is_kept(file, monkeypatch):
    dumps = json.dumps
    monkeypatch.setattr(
        snapshot_file.json, "dumps", lambda value: (file.write_bytes(DEFAULTS), dumps(value))[1]
    )
    save(load(file))
    assert (file.read_bytes(), list(file.parent.iterdir())) == (DEFAULTS, [file])


@pytest.mark.parametrize("create", [os.mkdir, os.mkfifo])
def test_a_directory_or_a_pipe_is_kept(file, create, caplog):
    mapping = load(file)
    create(file)
    mode = file.stat().st_mode
    save(mapping)
    with pytest.raises(SettingError):
        load(file)
    assert (file.stat().st_mode, len(caplog.records)) == (mode, 1)


@pytest.mark.parametrize("content", [None, FIRST_RELEASE, DEFAULTS], ids=["missing", "ours", "foreign"])
def test_a_symbolic_link_stays_and_its_target_decides(file, content):
    target, mapping = file.with_name("target"), load(file)
    if content is not None:
        target.write_bytes(content)
    file.symlink_to("target")
    save(mapping)
    assert file.is_symlink()
    assert (target.read_bytes() == DEFAULTS) if content == DEFAULTS else (list(load(target)) == ["new"])


@pytest.mark.slow
def test_a_snapshot_that_is_cut_short_anywhere_is_replaced(file):
    snapshot = FIRST_RELEASE.replace(b'""', json.dumps('é"/').encode())
    for size in range(len(snapshot) + 1):
        file.write_bytes(snapshot[:size] + bytes(size % 2 * 8))
        save(load(file))
        assert list(load(file)) == ["new"], size


@pytest.mark.parametrize("has_hard_links", [True, False])
@pytest.mark.parametrize("layout", [{}, {"indent": 2, "sort_keys": True}])
def test_a_snapshot_of_the_first_release_is_read_and_replaced(
    file, layout, has_hard_links, monkeypatch, caplog
):
    def refuse(*_):
        raise PermissionError

    if not has_hard_links:
        monkeypatch.setattr(os, "link", refuse)
    file.write_text(json.dumps(json.loads(FIRST_RELEASE), **layout))
    mapping = load(file)
    assert dict(mapping) == {"old": 1}
    save(mapping)
    assert (list(load(file)), list(file.parent.iterdir()), caplog.text) == (["new"], [file], "")


@pytest.mark.parametrize(("mode", "is_replaced"), [(0o600, True), (0o640, False), (0o400, False)])
def test_an_unreadable_file_is_replaced_only_if_it_has_a_snapshots_mode(file, mode, is_replaced, monkeypatch):
    def open_as_another_user(name, *args, **kwargs):
        if name == str(file):
            raise PermissionError
        return open(name, *args, **kwargs)

    contents = [FIRST_RELEASE, FIRST_RELEASE + b"\n"]
    for content in contents:
        file.unlink(missing_ok=True)
        file.write_bytes(content)
        file.chmod(mode)
        with monkeypatch.context() as patch:
            patch.setattr(snapshot_file, "open", open_as_another_user, raising=False)
            save(load(file))
        assert list(load(file)) == ["new" if is_replaced else "old"]
        assert is_replaced or file.read_bytes() == content
    kept = sorted(path.read_bytes() for path in file.parent.glob("flags.json.*.unreadable"))
    assert kept == (contents if is_replaced else []), "each may be a private key"
