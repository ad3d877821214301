"""``kvgossip set`` and ``put``: text or a file, with type, expiry and conditions."""

import io
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer
from tests.cli.commands import Captured, Run
from tests.cli.terminal import on_terminal


@pytest.mark.parametrize("text", ["on", "", "two words", "-5", "-", "ü\n"])
def test_a_text_is_written_as_it_is(run: Run, server: RunningServer, text: str) -> None:
    assert run("set", "set/text", text) == ExitCode.OK
    response = server.get("/v1/kv/set/text")
    assert response.body == text.encode()
    assert response.headers["content-type"] == "text/plain; charset=utf-8"


@pytest.mark.parametrize("text", ["hello", "hello world", "x" * 300])
def test_put_with_literal_text_suggests_set(run: Run, capfd: Captured, text: str) -> None:
    assert run("put", "set/mistaken", text) == ExitCode.FAILURE
    assert "`kvgossip set KEY TEXT`" in capfd.readouterr().err
    assert run("get", "set/mistaken") == ExitCode.NOT_FOUND


def test_a_file_after_an_at_sign_is_read_by_put_but_not_by_set(
    run: Run, server: RunningServer, tmp_path: Path, capfd: Captured
) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"content")
    assert run("put", "set/at", f"@{file}") == ExitCode.OK
    assert server.get("/v1/kv/set/at").body == b"content"
    assert run("set", "set/at", f"@{file}") == ExitCode.OK
    assert server.get("/v1/kv/set/at").body == f"@{file}".encode()
    assert capfd.readouterr().err == ""


def test_a_name_like_a_directory_gets_a_hint_at_prefixes(run: Run, capfd: Captured) -> None:
    run("set", "set/dir/a", "1")
    assert run("get", "set/dir/") == ExitCode.NOT_FOUND
    assert "--prefix set/dir/" in capfd.readouterr().err
    assert run("delete", "set/dir/") == ExitCode.OK
    assert run("get", "set/dir/a") == ExitCode.OK


def test_both_take_a_type_and_an_expiry(run: Run, server: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "a.html").write_text("x")
    for command, source in (("set", "x"), ("put", tmp_path / "a.html")):
        assert run(command, "set/flags", source, "--type", "application/json", "--ttl", "2h") == ExitCode.OK
        headers = server.get("/v1/kv/set/flags").headers
        assert headers["content-type"] == "application/json"
        ttl_ms = int(headers["kv-expires"]) - int(headers["kv-stamp"].partition(".")[0])
        assert abs(ttl_ms - 7_200_000) < 1_000


def test_if_absent_writes_once(run: Run) -> None:
    assert run("set", "set/once", "1", "--if-absent") == ExitCode.OK
    assert run("set", "set/once", "2", "--if-absent") == ExitCode.CONFLICT


@pytest.mark.parametrize("is_quoted", [True, False])
def test_if_match_takes_the_etag_that_get_prints_once(run: Run, capfd: Captured, is_quoted: bool) -> None:
    run("set", "set/match", "1")
    capfd.readouterr()
    assert run("get", "set/match", "--etag") == ExitCode.OK
    etag = capfd.readouterr().out.strip()
    etag = etag if is_quoted else etag.strip('"')
    assert run("set", "set/match", "2", "--if-match", etag) == ExitCode.OK
    assert run("set", "set/match", "3", "--if-match", etag) == ExitCode.CONFLICT
    assert run("get", "set/match") == ExitCode.OK
    assert capfd.readouterr().out == "2"


@pytest.mark.parametrize("body", [b"{}", b"\x00\xff\n"])
@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_type_and_expiry_survive_a_pipe(
    run: Run, server: RunningServer, capfd: Captured, monkeypatch: pytest.MonkeyPatch, body: bytes, kind: str
) -> None:
    flags = ["--mv"] if kind == "mv" else []
    server.put(f"/v1/{kind}/set/from-{len(body)}?ttl=600", body, Content_Type="application/x-mine")
    capfd.readouterr()
    run("get", f"set/from-{len(body)}", "-o", "json", *flags)
    piped = capfd.readouterr().out.encode()
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(piped)))
    assert run("put", "set/to", "--from-json") == ExitCode.OK
    original, copy = server.get(f"/v1/{kind}/set/from-{len(body)}"), server.get("/v1/kv/set/to")
    assert copy.body == body
    assert copy.headers["content-type"] == "application/x-mine"
    assert abs(int(copy.headers["kv-expires"]) - int(original.headers["kv-expires"])) <= 1_000


@pytest.mark.parametrize(
    "text",
    [
        "on",
        "[]",
        "{}",
        '{"siblings": []}',
        '{"value": 1, "type": "a/b"}',
        '{"value": "", "type": "a/b\\nX: y"}',
        '{"value": "", "type": "a/b", "expires_ms": "soon"}',
    ],
)
def test_from_json_rejects_other_json(run: Run, capfd: Captured, tmp_path: Path, text: str) -> None:
    (tmp_path / "a").write_text(text)
    assert run("put", "set/foreign", tmp_path / "a", "--from-json") == ExitCode.FAILURE
    assert "--type application/json" in capfd.readouterr().err


def test_a_value_that_has_expired_on_the_way_is_not_written(run: Run, tmp_path: Path) -> None:
    (tmp_path / "a").write_text(json.dumps({"value": "x", "type": "a/b", "expires_ms": 10**12}))
    assert run("put", "set/late", tmp_path / "a", "--from-json") == ExitCode.FAILURE
    assert run("get", "set/late") == ExitCode.NOT_FOUND


def test_siblings_are_not_copied_as_one_value(run: Run, capfd: Captured, tmp_path: Path) -> None:
    for text in ("1", "2"):
        run("set", "--mv", "set/siblings", text)
    capfd.readouterr()
    run("get", "--mv", "set/siblings", "-o", "json")
    (tmp_path / "a").write_text(capfd.readouterr().out)
    assert run("put", "set/one", tmp_path / "a", "--from-json") == ExitCode.CONFLICT
    assert "2 siblings" in capfd.readouterr().err


@pytest.mark.slow
def test_put_from_a_terminal_shows_a_prompt(run: Run, server: RunningServer) -> None:
    code, output = on_terminal("put", "set/typed", typed="hello\n\x04")
    assert code == ExitCode.OK
    assert b"Ctrl-D" in output
    assert server.get("/v1/kv/set/typed").body == b"hello\n"
