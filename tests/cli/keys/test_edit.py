"""``kvgossip edit`` loses neither the user's text nor a concurrent write."""

import json
import os
import shlex
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured
from tests.suites import cases

Edit = Callable[..., int]


@pytest.fixture
def edit(server: RunningServer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Edit:
    """Edit a key with an editor that runs Python: ``file`` is the path of the text."""
    monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.delenv("VISUAL", raising=False)

    def run(script: str, *argv: str) -> int:
        program = f"import sys, pathlib; file = pathlib.Path(sys.argv[1]); {script}"
        monkeypatch.setenv("EDITOR", shlex.join([sys.executable, "-c", program]))
        return main(["edit", *argv])

    return run


def leftover_drafts(tmp_path: Path) -> list[str]:
    return [file.read_text() for file in tmp_path.rglob("*") if file.is_file()]


def test_content_type_and_expiry_are_preserved(edit: Edit, server: RunningServer, tmp_path: Path) -> None:
    server.put("/v1/kv/edit/a?ttl=600", b"old\n", Content_Type="application/yaml")
    before = server.get("/v1/kv/edit/a").headers
    assert edit("file.write_text(file.read_text().replace('old', 'new'))", "edit/a") == ExitCode.OK
    after = server.get("/v1/kv/edit/a")
    assert after.body == b"new\n"
    assert after.headers["content-type"] == "application/yaml"
    assert abs(int(after.headers["kv-expires"]) - int(before["kv-expires"])) <= 1_000
    assert leftover_drafts(tmp_path) == []


def test_a_ttl_of_over_ten_years_is_preserved(edit: Edit, server: RunningServer) -> None:
    line = b'{"op": "put", "key": "edit/far", "value": "old", "expires_ms": 9000000000000}'
    server.call("POST", "/v1/batch", line)
    assert edit("file.write_text('new')", "edit/far") == ExitCode.OK
    after = server.get("/v1/kv/edit/far")
    assert (after.body, after.headers["kv-expires"]) == (b"new", "9000000000000")


def test_a_ttl_that_was_set_during_the_edit_is_preserved(edit: Edit, server: RunningServer) -> None:
    server.put("/v1/kv/edit/touched", b"old")
    url = f"http://127.0.0.1:{server.port}/v1/kv/edit/touched?ttl=600"
    touch = f"import urllib.request as r; r.urlopen(r.Request({url!r}, method='POST'))"
    assert edit(f"{touch}; file.write_text('new')", "edit/touched") == ExitCode.OK
    assert "kv-expires" in server.get("/v1/kv/edit/touched").headers


@pytest.mark.parametrize("is_new", [False, True])
def test_conflict_keeps_both_the_concurrent_write_and_the_draft(
    edit: Edit, server: RunningServer, tmp_path: Path, capfd: Captured, is_new: bool
) -> None:
    key = f"edit/race-{is_new}"
    if not is_new:
        server.put(f"/v1/kv/{key}", b"old")
    url = f"{url_of(server)}/v1/kv/{key}"
    concurrent_write = f"import urllib.request as r; r.urlopen(r.Request({url!r}, b'theirs', method='PUT'))"
    assert edit(f"file.write_text('mine'); {concurrent_write}", key) == ExitCode.CONFLICT
    assert server.get(f"/v1/kv/{key}").body == b"theirs"
    assert leftover_drafts(tmp_path) == ["mine"]
    assert str(next(tmp_path.rglob("race*"))) in capfd.readouterr().err


@pytest.mark.parametrize("script", ["sys.exit(3)", "file.write_bytes(b'x' * (1 << 21))"])
def test_failure_keeps_the_draft_and_writes_nothing(
    edit: Edit, server: RunningServer, tmp_path: Path, script: str
) -> None:
    server.put("/v1/kv/edit/fail", b"old")
    assert edit(f"file.write_text('mine'); {script}", "edit/fail") == ExitCode.FAILURE
    assert server.get("/v1/kv/edit/fail").body == b"old"
    assert len(leftover_drafts(tmp_path)) == 1


def test_a_text_that_is_unchanged_is_not_written(edit: Edit, server: RunningServer, tmp_path: Path) -> None:
    server.put("/v1/kv/edit/same", b"old")
    etag = server.get("/v1/kv/edit/same").headers["etag"]
    assert edit("file.write_text('old\\n')", "edit/same") == ExitCode.OK
    assert server.get("/v1/kv/edit/same").headers["etag"] == etag
    assert leftover_drafts(tmp_path) == []


@cases(
    ("old", "typed", "new"),
    [
        (b"old", b"new\n", b"new"),
        (b"old", b"new\r\n", b"new"),
        (b"old", b"new\n\n", b"new\n"),
        (b"old\n", b"new\n", b"new\n"),
        (b"old\r", b"new\r\n", b"new\r"),
        (b"old\r", b"old\r", b"old\r"),
    ],
    quick=2,
)
def test_newline_added_by_the_editor_is_stripped(
    edit: Edit, server: RunningServer, old: bytes, typed: bytes, new: bytes
) -> None:
    server.put("/v1/kv/edit/line", old)
    assert edit(f"file.write_bytes({typed!r})", "edit/line") == ExitCode.OK
    assert server.get("/v1/kv/edit/line").body == new


def test_a_key_without_a_value_begins_empty(edit: Edit, server: RunningServer) -> None:
    assert edit("assert not file.read_text(); file.write_text('x')", "edit/new") == ExitCode.OK
    assert server.get("/v1/kv/edit/new").headers["content-type"] == "text/plain; charset=utf-8"


def test_file_extension_matches_the_content_type(edit: Edit, server: RunningServer) -> None:
    server.put("/v1/kv/edit/a%20b", b"{}", Content_Type="application/json")
    assert edit("file.write_text(chr(34) + file.name + chr(34))", "edit/a b") == ExitCode.OK
    assert server.get("/v1/kv/edit/a%20b").body == b'"a_b.json"'


def test_mv_key_can_be_edited_unless_it_has_siblings(edit: Edit, server: RunningServer) -> None:
    server.put("/v1/mv/edit/mv", b"1")
    assert edit("file.write_text('2')", "edit/mv", "--mv") == ExitCode.OK
    assert server.get("/v1/mv/edit/mv").body == b"2"
    server.put("/v1/mv/edit/mv", b"3")
    assert edit("file.write_text('4')", "edit/mv", "--mv") == ExitCode.CONFLICT
    assert len(json.loads(server.get("/v1/mv/edit/mv").body)) == 2


def test_binary_value_cannot_be_edited(edit: Edit, server: RunningServer, capfd: Captured) -> None:
    server.put("/v1/kv/edit/bytes", b"\xff")
    assert edit("file.write_text('x')", "edit/bytes") == ExitCode.FAILURE
    assert "UTF-8" in capfd.readouterr().err
    assert server.get("/v1/kv/edit/bytes").body == b"\xff"


def test_sigint_is_ignored_while_the_editor_runs(edit: Edit, server: RunningServer) -> None:
    interrupt = f"import os, signal; os.kill({os.getpid()}, signal.SIGINT)"
    assert edit(f"{interrupt}; file.write_text('x')", "edit/interrupted") == ExitCode.OK
    assert server.get("/v1/kv/edit/interrupted").body == b"x"


def test_missing_editor_is_reported(edit: Edit, monkeypatch: pytest.MonkeyPatch, capfd: Captured) -> None:
    monkeypatch.setenv("VISUAL", "no-such-editor")
    assert edit("", "edit/editor") == ExitCode.FAILURE
    assert "'no-such-editor'" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("old", "content_type", "new", "is_refused"),
    [
        (b"5", "application/json", "NaN", True),
        (b"[1]", "text/plain", "[1,]", True),
        (b"[1]", "application/json", "[2]", False),
        (b"5", "text/plain", "five", False),
        (b"[main]", "text/plain", "[other]", False),
    ],
)
def test_invalid_json_over_json_is_refused(
    edit: Edit,
    server: RunningServer,
    capfd: Captured,
    old: bytes,
    content_type: str,
    new: str,
    is_refused: bool,
) -> None:
    server.put("/v1/kv/edit/json", old, Content_Type=content_type)
    assert edit(f"file.write_text({new!r})", "edit/json") == (ExitCode.FAILURE if is_refused else ExitCode.OK)
    assert server.get("/v1/kv/edit/json").body == (old if is_refused else new.encode())
    assert ("not valid JSON" in capfd.readouterr().err) is is_refused
