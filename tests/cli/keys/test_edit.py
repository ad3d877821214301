"""``kvgossip edit``: an editor for one value, which loses neither its text nor that of others."""

import json
import os
import shlex
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.api.server import Served

Captured = pytest.CaptureFixture[str]
Edit = Callable[..., int]


@pytest.fixture
def edit(served: Served, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Edit:
    """Edit a key with an editor that runs Python: ``file`` is the path of the text."""
    monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{served.port}")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.delenv("VISUAL", raising=False)

    def run(script: str, *argv: str) -> int:
        program = f"import sys, pathlib; file = pathlib.Path(sys.argv[1]); {script}"
        monkeypatch.setenv("EDITOR", f"{sys.executable} -c {shlex.quote(program)}")
        return main(["edit", *argv])

    return run


def kept(tmp_path: Path) -> list[str]:
    return [file.read_text() for file in tmp_path.rglob("*") if file.is_file()]


def test_type_and_expiry_stay(edit: Edit, served: Served, tmp_path: Path) -> None:
    served.put("/v1/kv/edit/a?ttl=600", b"old\n", Content_Type="application/yaml")
    before = served.get("/v1/kv/edit/a").headers
    assert edit("file.write_text(file.read_text().replace('old', 'new'))", "edit/a") == ExitCode.OK
    after = served.get("/v1/kv/edit/a")
    assert after.body == b"new\n"
    assert after.headers["content-type"] == "application/yaml"
    assert abs(int(after.headers["kv-expires"]) - int(before["kv-expires"])) <= 1_000
    assert kept(tmp_path) == []


def test_what_others_wrote_meanwhile_stays_and_so_does_the_text(
    edit: Edit, served: Served, tmp_path: Path, capfd: Captured
) -> None:
    served.put("/v1/kv/edit/race", b"old")
    url = f"http://127.0.0.1:{served.port}/v1/kv/edit/race"
    other = f"import urllib.request as r; r.urlopen(r.Request({url!r}, b'theirs', method='PUT'))"
    assert edit(f"file.write_text('mine'); {other}", "edit/race") == ExitCode.CONFLICT
    assert served.get("/v1/kv/edit/race").body == b"theirs"
    assert kept(tmp_path) == ["mine"]
    assert str(next(tmp_path.rglob("race*"))) in capfd.readouterr().err


def test_a_key_that_others_made_meanwhile_stays(edit: Edit, served: Served) -> None:
    url = f"http://127.0.0.1:{served.port}/v1/kv/edit/made"
    other = f"import urllib.request as r; r.urlopen(r.Request({url!r}, b'theirs', method='PUT'))"
    assert edit(f"file.write_text('mine'); {other}", "edit/made") == ExitCode.CONFLICT
    assert served.get("/v1/kv/edit/made").body == b"theirs"


@pytest.mark.parametrize("script", ["sys.exit(3)", "file.write_bytes(b'x' * (1 << 21))"])
def test_a_failure_keeps_what_was_typed_and_writes_nothing(
    edit: Edit, served: Served, tmp_path: Path, script: str
) -> None:
    served.put("/v1/kv/edit/fail", b"old")
    assert edit(f"file.write_text('mine'); {script}", "edit/fail") == ExitCode.FAILURE
    assert served.get("/v1/kv/edit/fail").body == b"old"
    assert len(kept(tmp_path)) == 1


def test_a_text_that_is_unchanged_is_not_written(edit: Edit, served: Served, tmp_path: Path) -> None:
    served.put("/v1/kv/edit/same", b"old")
    etag = served.get("/v1/kv/edit/same").headers["etag"]
    assert edit("file.write_text('old\\n')", "edit/same") == ExitCode.OK
    assert served.get("/v1/kv/edit/same").headers["etag"] == etag
    assert kept(tmp_path) == []


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("old", "typed", "new"),
    [
        (b"old", b"new\n", b"new"),
        (b"old", b"new\r\n", b"new"),
        (b"old", b"new\n\n", b"new\n"),
        (b"old\n", b"new\n", b"new\n"),
        (b"old\r", b"new\r\n", b"new\r"),
        (b"old\r", b"old\r", b"old\r"),
    ],
)
def test_the_line_end_that_editors_add_is_no_part_of_a_value_without_one(
    edit: Edit, served: Served, old: bytes, typed: bytes, new: bytes
) -> None:
    served.put("/v1/kv/edit/line", old)
    assert edit(f"file.write_bytes({typed!r})", "edit/line") == ExitCode.OK
    assert served.get("/v1/kv/edit/line").body == new


def test_a_key_without_a_value_begins_empty(edit: Edit, served: Served) -> None:
    assert edit("assert not file.read_text(); file.write_text('x')", "edit/new") == ExitCode.OK
    assert served.get("/v1/kv/edit/new").headers["content-type"] == "text/plain; charset=utf-8"


def test_the_editor_gets_a_file_whose_name_tells_the_language(edit: Edit, served: Served) -> None:
    served.put("/v1/kv/edit/a%20b", b"{}", Content_Type="application/json")
    assert edit("file.write_text(file.name)", "edit/a b") == ExitCode.OK
    assert served.get("/v1/kv/edit/a%20b").body == b"a_b.json"


def test_an_mv_key_is_replaced_and_siblings_are_to_be_resolved_first(edit: Edit, served: Served) -> None:
    served.put("/v1/mv/edit/mv", b"1")
    assert edit("file.write_text('2')", "edit/mv", "--mv") == ExitCode.OK
    assert served.get("/v1/mv/edit/mv").body == b"2"
    served.put("/v1/mv/edit/mv", b"3")
    assert edit("file.write_text('4')", "edit/mv", "--mv") == ExitCode.CONFLICT
    assert len(json.loads(served.get("/v1/mv/edit/mv").body)) == 2


def test_bytes_are_not_given_to_an_editor(edit: Edit, served: Served, capfd: Captured) -> None:
    served.put("/v1/kv/edit/bytes", b"\xff")
    assert edit("file.write_text('x')", "edit/bytes") == ExitCode.FAILURE
    assert "is not UTF-8 text" in capfd.readouterr().err
    assert served.get("/v1/kv/edit/bytes").body == b"\xff"


def test_an_interrupt_belongs_to_the_editor(edit: Edit, served: Served) -> None:
    interrupt = f"import os, signal; os.kill({os.getpid()}, signal.SIGINT)"
    assert edit(f"{interrupt}; file.write_text('x')", "edit/interrupted") == ExitCode.OK
    assert served.get("/v1/kv/edit/interrupted").body == b"x"


def test_an_editor_that_is_not_there_is_named(
    edit: Edit, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    monkeypatch.setenv("VISUAL", "no-such-editor")
    assert edit("", "edit/editor") == ExitCode.FAILURE
    assert "the editor 'no-such-editor' cannot be run" in capfd.readouterr().err
