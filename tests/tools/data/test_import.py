"""``kvgossip export`` and ``kvgossip import`` copy keys from one node to another."""

import gzip
import io
import json
import os
import re
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.cli.data.export_keys import WRITE_BYTES
from kvgossip.cli.main import main
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.ids import Key
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.data import import_file
from kvgossip.tools.data.export_format import read_values
from kvgossip.tools.data.key_writer import KeyValues
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured
from tests.cli.terminal import on_terminal
from tests.node_fixtures import server_per_test
from tests.suites import cases
from tests.tools.data.contents import RunImport, fill, state
from tests.waiting import DEADLINE_S

Export = Callable[..., bytes]


server = server_per_test


other = server_per_test
"""A second node in a separate cluster."""


@pytest.fixture
def export(capfd: Captured) -> Export:
    def export(server: RunningServer, *argv: str) -> bytes:
        assert main(["export", *argv, "--url", url_of(server)]) == ExitCode.OK
        return capfd.readouterr().out.encode()

    return export


def put(key: str, value: str, **more: object) -> dict[str, object]:
    return {"op": "put", "key": key, "value": value, **more}


def siblings(server: RunningServer, key: str) -> set[bytes]:
    response = server.call("GET", f"/v1/mv/{key}", headers={"Accept": "application/json"})
    return {sibling["value"] for sibling in json.loads(response.body)} if response.status != 404 else set()


MILK, EGGS, BREAD = "bWlsaw==", "ZWdncw==", "YnJlYWQ="


# -- export


def test_an_export_gives_another_node_the_same_keys(
    server: RunningServer, other: RunningServer, export: Export, run_import: RunImport
) -> None:
    fill(server)
    server.put("/v1/kv/bytes", b"\xff\x00")
    assert run_import(other, export(server)) == ExitCode.OK
    assert state(other) == state(server)


@pytest.mark.slow
def test_the_lines_of_an_export_are_puts_of_a_batch(
    server: RunningServer, other: RunningServer, export: Export
) -> None:
    fill(server)
    server.put("/v1/kv/controls", b"\x01" * VALUE_BYTES_MAX)  # six times as long as text in JSON
    assert {json.loads(line)["status"] for line in batch(other, export(server)).splitlines()} <= {201, 204}
    assert state(other) == state(server)


def batch(server: RunningServer, lines: bytes) -> bytes:
    return server.call("POST", "/v1/batch", lines).body


def test_text_stays_readable_and_other_bytes_are_base64(server: RunningServer, export: Export) -> None:
    server.put("/v1/kv/a/bytes", b"\xff\x00")
    server.put("/v1/kv/a/text?ttl=60", "für alle".encode(), Content_Type="text/plain")
    expires_ms = int(server.get("/v1/kv/a/text").headers["kv-expires"])
    lines = export(server, "a/").decode().splitlines()
    assert [json.loads(line) for line in lines] == [
        {"op": "put", "kind": "kv", "key": "a/bytes", "value_base64": "/wA="},
        put("a/text", "für alle", kind="kv", type="text/plain", expires_ms=expires_ms),
    ]
    assert "für alle" in lines[1]


def test_export_can_be_limited_to_a_prefix_or_kind(server: RunningServer, export: Export) -> None:
    fill(server)

    def keys(*argv: str) -> list[str]:
        return [json.loads(line)["key"] for line in export(server, *argv).splitlines() if line]

    assert keys("flags/") == ["flags/a", "flags/b"]
    assert keys("--kind", "mv") == ["cart", "cart", "one"]
    assert keys("none/") == []


def test_import_rejects_an_interrupted_export(
    server: RunningServer,
    other: RunningServer,
    run_import: RunImport,
    capfd: Captured,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The node fails after the ``kv`` keys, which are large enough to flush the output buffer."""
    from kvgossip.client import listings
    from kvgossip.terminal.exit_code import CommandError

    items = listings.items

    def fail(kind: str, *rest: object, **kwargs: object) -> listings.Listing:
        if kind == "mv":
            raise CommandError("the node is gone", ExitCode.UNREACHABLE)
        return items(kind, *rest, **kwargs)  # type: ignore[arg-type]

    monkeypatch.setattr(listings, "items", fail)
    for number in range(4):
        server.put(f"/v1/kv/{number}", b"x" * (WRITE_BYTES // 2))
    assert main(["export", "--url", url_of(server)]) == ExitCode.UNREACHABLE
    out = capfd.readouterr().out.encode()
    assert out.count(b'"op"') >= 2
    assert run_import(other, out) == ExitCode.FAILURE
    assert "truncated" in capfd.readouterr().err
    assert state(other) == {}


def test_export_without_keys_differs_from_an_empty_file(
    server: RunningServer, export: Export, run_import: RunImport
) -> None:
    assert run_import(server, export(server)) == ExitCode.OK
    assert run_import(server, b"") == ExitCode.FAILURE


@pytest.mark.slow
@pytest.mark.linux
def test_an_export_to_a_full_disk_fails(server: RunningServer) -> None:
    """Every write to /dev/full fails with ENOSPC."""
    with Path("/dev/full").open("wb") as full:
        command = [sys.executable, "-m", "kvgossip", "export", "--url", url_of(server)]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=DEADLINE_S)
    assert done.returncode == ExitCode.FAILURE
    assert "export is incomplete" in done.stderr


# -- import


def test_an_import_writes_only_what_differs_and_says_so(
    server: RunningServer, export: Export, run_import: RunImport, capfd: Captured
) -> None:
    fill(server)
    saved = export(server)
    timestamp = server.get("/v1/kv/flags/b").headers["kv-stamp"]
    server.put("/v1/kv/flags/a", b"changed")
    changed = state(server)
    assert run_import(server, saved, "--dry-run") == ExitCode.OK
    out, err = capfd.readouterr()
    assert out == "put\tkv\tflags/a\n"
    assert err == "would put 1 key; 4 unchanged\n"
    assert state(server) == changed
    assert run_import(server, saved) == ExitCode.OK
    assert capfd.readouterr().out == "put 1 key; 4 unchanged\n"
    assert server.get("/v1/kv/flags/a").body == b"1"
    assert server.get("/v1/kv/flags/b").headers["kv-stamp"] == timestamp


def test_batch_get_results_can_be_imported(
    server: RunningServer, other: RunningServer, run_import: RunImport
) -> None:
    fill(server)
    gets = [
        {"op": "get", "kind": kind, "key": key}
        for kind, key in (("kv", "session"), ("mv", "cart"), ("kv", "no"))
    ]
    responses = batch(server, b"".join(json.dumps(get).encode() + b"\n" for get in gets))
    assert run_import(other, responses) == ExitCode.OK
    assert state(other) == {
        name: value for name, value in state(server).items() if name in ("kv session", "mv cart")
    }


def test_an_expired_value_is_not_written(
    server: RunningServer, run_import: RunImport, capfd: Captured
) -> None:
    server.put("/v1/kv/a", b"present")
    past_ms = int(time.time() * 1_000) - 60_000
    lines = [
        put("a", "old", expires_ms=past_ms),
        put("b", "old", kind="mv", expires_ms=past_ms),
        put("c", "new"),
    ]
    assert run_import(server, lines) == ExitCode.OK
    assert "put 1 key; 2 expired" in capfd.readouterr().out
    assert server.get("/v1/kv/a").body == b"present"
    assert server.get("/v1/mv/b").status == 404


@pytest.mark.parametrize(
    ("flags", "code", "expected"),
    [
        ([], ExitCode.CONFLICT, {MILK, BREAD}),
        (["--siblings", "keep"], ExitCode.OK, {MILK, BREAD, EGGS}),
        (["--siblings", "replace"], ExitCode.OK, {MILK, EGGS}),
    ],
    ids=["unanswered", "keep", "replace"],
)
def test_extra_siblings_on_the_node_require_the_siblings_flag(
    server: RunningServer,
    run_import: RunImport,
    capfd: Captured,
    flags: list[str],
    code: ExitCode,
    expected: set[str],
) -> None:
    server.put("/v1/mv/cart", b"milk")
    server.put("/v1/mv/cart", b"bread")
    lines = [put("cart", "milk", kind="mv"), put("cart", "eggs", kind="mv"), put("after", "x")]
    types = {"type": "application/octet-stream"}
    assert run_import(server, [line | types for line in lines], *flags) == code
    assert siblings(server, "cart") == expected
    assert server.get("/v1/kv/after").body == b"x"
    assert ("cart has other" in capfd.readouterr().err) == (not flags)


def test_resuming_a_partly_imported_mv_key_needs_no_flag(
    server: RunningServer, run_import: RunImport
) -> None:
    server.put("/v1/mv/cart", b"milk")
    assert run_import(server, [put("cart", "milk", kind="mv"), put("cart", "eggs", kind="mv")]) == ExitCode.OK
    assert siblings(server, "cart") == {MILK, EGGS}


def test_non_adjacent_lines_of_one_key_are_all_applied(server: RunningServer, run_import: RunImport) -> None:
    server.put("/v1/mv/cart", b"bread")
    lines = [put("cart", "milk", kind="mv"), put("a", "1"), put("cart", "eggs", kind="mv"), put("a", "2")]
    assert run_import(server, lines, "--siblings", "replace") == ExitCode.OK
    assert siblings(server, "cart") == {MILK, EGGS}
    assert server.get("/v1/kv/a").body == b"2"


LINES = b"".join(json.dumps(put(key, "\u00fc"), ensure_ascii=False).encode() + b"\n" for key in "ab")
ENCODINGS = {
    "byte-order-mark": b"\xef\xbb\xbf" + LINES,
    "crlf": LINES.replace(b"\n", b"\r\n"),
    "utf-16": LINES.decode().encode("utf-16"),
    "utf-16-without-a-mark": LINES.decode().encode("utf-16-le"),
    "blank-lines": b"\n  \r\n" + LINES.replace(b"\n", b"\n\n") + b"\t\n",
    "no-last-line-end": LINES.rstrip(),
    "gzip": gzip.compress(LINES),
    "two-files-with-marks": b"\xef\xbb\xbf".join([b"", *LINES.splitlines(keepends=True)]),
}


@pytest.mark.parametrize(("names", "count"), [("aabc", 0), ("aba", 2)])
def test_imported_keys_are_tracked_only_for_unsorted_files(
    server: RunningServer, run_import: RunImport, monkeypatch: pytest.MonkeyPatch, names: str, count: int
) -> None:
    tracked: list[set[Key]] = []
    original = import_file._Importer.import_batch

    def spy(self: import_file._Importer, batch_items: Sequence[KeyValues]) -> None:
        original(self, batch_items)
        tracked.append(self.imported_mv_keys)

    monkeypatch.setattr(import_file._Importer, "import_batch", spy)
    lines = [{"kind": "mv", "key": name, "value": str(index)} for index, name in enumerate(names)]
    assert run_import(server, b"".join(json.dumps(line).encode() + b"\n" for line in lines)) == ExitCode.OK
    assert len(tracked[-1]) == count
    assert server.get("/v1/mv/a").status == 300


def test_repeated_kv_lines_buffer_only_the_last_value() -> None:
    size = 100_000
    line = json.dumps({"key": "a", "value": "x" * size}).encode() + b"\n"
    file = io.BytesIO(line * 50 + b'{"key": "a", "value": "last"}\n')
    tracemalloc.start()
    try:
        ((_, values),) = read_values(file, "file", now_ms=0, ttls={})
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert [value.body for value in values] == [b"last"]
    assert peak < 20 * size


@cases("case", ENCODINGS, quick=3)
def test_common_encodings_and_line_endings_are_accepted(
    server: RunningServer, run_import: RunImport, case: str
) -> None:
    assert run_import(server, ENCODINGS[case]) == ExitCode.OK
    assert server.get("/v1/kv?keys").json()["keys"] == ["a", "b"]
    assert server.get("/v1/kv/b").body == "\u00fc".encode()


INVALID_LINES = {
    "no-json": (b"a=1\n", "JSON object"),
    "cut": (LINES[:20], "truncated"),
    "several": (b'{"key": "c", "value": "x"}{"key": "d", "value": "x"}', "several JSON objects"),
    "no-json-at-the-end": (b"a=1", "JSON object"),
    "no-put": (b'{"op": "delete", "key": "a"}\n', "kvgossip batch"),
    "misspelt": (b'{"op": "put", "key": "a", "vlaue": "1"}\n', "'vlaue'"),
    "no-value": (b'{"op": "put", "key": "a"}\n', "value_base64"),
    "no-key": (b'{"op": "put", "key": "", "value": "1"}\n', "key is empty"),
    "bad-type": (b'{"op": "put", "key": "a", "value": "1", "type": "text"}\n', "content type"),
    "bad-expiry": (b'{"op": "put", "key": "a", "value": "1", "expires_ms": 0}\n', "expires_ms"),
    "written": (b'{"key": "a", "line": 1, "status": 201}\n', "op is missing"),
    "garbled-answer": (b'{"key": "a", "status": 200, "siblings": 1}\n', "siblings"),
    "too-large": (json.dumps(put("a", "x" * (VALUE_BYTES_MAX + 1))).encode(), "1048577"),
}


@cases("case", INVALID_LINES, quick=3)
def test_invalid_line_is_reported_and_nothing_is_written(
    server: RunningServer, run_import: RunImport, capsys: Captured, case: str
) -> None:
    """Blank lines count, as in an editor."""
    line, reason = INVALID_LINES[case]
    assert run_import(server, LINES[: len(LINES) // 2] + b"\n" + line) == ExitCode.FAILURE
    assert re.search(f"line 3: .*{reason}", capsys.readouterr().err)
    assert state(server) == {}


UNREADABLE = {
    "cut-gzip": (gzip.compress(LINES)[:-9], "file is truncated"),
    "damaged-gzip": (gzip.compress(LINES)[:-8] + bytes(8), "has corrupt gzip data"),
    "zstd": (b"\x28\xb5\x2f\xfd" + bytes(20), "zstd; decompress"),
    "backup": (b"\x89kvgossip\r\n\x1a\n\x01", "`kvgossip restore`"),
    "cut-utf-16": (LINES.decode().encode("utf-16")[:-1], "UTF-16-LE"),
    "a-long-line": (b" " * (9 << 20), "8,388,608 bytes"),
}


@cases("case", UNREADABLE, quick=2)
def test_non_text_file_is_reported(
    server: RunningServer, run_import: RunImport, capsys: Captured, case: str
) -> None:
    content, reason = UNREADABLE[case]
    assert run_import(server, content) == ExitCode.FAILURE
    assert reason in capsys.readouterr().err.splitlines()[-1]
    assert state(server) == {}


def test_an_import_reads_a_pipe(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    os.write(writing, LINES)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=pipe))
        assert main(["import", "--url", url_of(server)]) == ExitCode.OK
    assert server.get("/v1/kv/a").status == 200


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "typed"),
    [("import --input-format env", "a=1\n"), ("batch", '{"op": "put", "key": "a", "value": "1"}\n')],
)
def test_reading_from_a_terminal_shows_a_prompt(server: RunningServer, command: str, typed: str) -> None:
    code, output = on_terminal(*command.split(), "--url", url_of(server), typed=f"{typed}\x04")
    assert code == ExitCode.OK
    assert b"Ctrl-D" in output
    assert server.get("/v1/kv/a").body == b"1"


def test_interrupted_import_reports_progress_and_can_resume(
    server: RunningServer, run_import: RunImport, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    from kvgossip.terminal.exit_code import CommandError
    from kvgossip.tools.data import import_file, key_writer

    def fail_later(url: str, keys: list[bytes]) -> object:
        if b"\x01b" in keys:
            raise CommandError("the node is gone", ExitCode.UNREACHABLE)
        return read_present(url, keys)  # type: ignore[arg-type]

    read_present = import_file.read_current_values
    monkeypatch.setattr(import_file, "read_current_values", fail_later)
    monkeypatch.setattr(key_writer, "BATCH_KEYS_MAX", 1)
    assert run_import(server, LINES) == ExitCode.UNREACHABLE
    assert "(put 1 key)" in capsys.readouterr().err
    monkeypatch.undo()
    assert run_import(server, LINES) == ExitCode.OK
    assert capsys.readouterr().out == "put 1 key; 1 unchanged\n"


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_the_items_of_a_listing_are_read(
    server: RunningServer, other: RunningServer, run_import: RunImport, kind: str
) -> None:
    fill(server)
    response = server.call("GET", f"/v1/{kind}?values", headers={"Accept": "application/x-ndjson"})
    assert run_import(other, response.body) == ExitCode.OK
    assert state(other) == {name: value for name, value in state(server).items() if name.startswith(kind)}


def test_export_to_a_terminal_escapes_control_characters(
    server: RunningServer, export: Export, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.put("/v1/kv/a", "\u009b2J".encode())
    assert "\u009b" in export(server).decode()
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert r"\u009b2J" in export(server).decode()
