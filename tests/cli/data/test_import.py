"""``kvgossip export`` and ``kvgossip import``: what one writes, the other brings to another node."""

import gzip
import io
import json
import os
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.cli.data import import_file as importing
from kvgossip.cli.data.export_format import read_values
from kvgossip.cli.data.export_keys import WRITE_BYTES
from kvgossip.cli.data.key_writer import Wanted
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.ids import Key
from tests.api.server import Served, memory_node, serving
from tests.cli.data.test_backup import fill, state
from tests.cli.terminal import on_terminal

Captured = pytest.CaptureFixture[str]
Export = Callable[..., bytes]
Import = Callable[..., int]


@pytest.fixture
def served() -> Iterator[Served]:
    with serving(memory_node()) as served:
        yield served


@pytest.fixture
def other() -> Iterator[Served]:
    """A node that knows nothing of the first one."""
    with serving(memory_node()) as served:
        yield served


def url(served: Served) -> str:
    return f"http://127.0.0.1:{served.port}"


@pytest.fixture
def export(capfd: Captured) -> Export:
    def export(served: Served, *argv: str) -> bytes:
        assert main(["export", *argv, "--url", url(served)]) == ExitCode.OK
        return capfd.readouterr().out.encode()

    return export


@pytest.fixture
def take(tmp_path: Path) -> Import:
    """Import bytes or lines."""

    def take(served: Served, content: bytes | list[object], *argv: str) -> int:
        if isinstance(content, list):
            content = b"".join(json.dumps(line).encode() + b"\n" for line in content)
        (tmp_path / "file").write_bytes(content)
        return main(["import", str(tmp_path / "file"), "--url", url(served), *argv])

    return take


def put(key: str, value: str, **more: object) -> dict[str, object]:
    return {"op": "put", "key": key, "value": value, **more}


def siblings(served: Served, key: str) -> set[bytes]:
    answer = served.call("GET", f"/v1/mv/{key}", headers={"Accept": "application/json"})
    return {one["value"] for one in json.loads(answer.body)} if answer.status != 404 else set()


MILK, EGGS, BREAD = "bWlsaw==", "ZWdncw==", "YnJlYWQ="


# -- export


def test_an_export_gives_another_node_the_same_keys(
    served: Served, other: Served, export: Export, take: Import
) -> None:
    fill(served)
    served.put("/v1/kv/bytes", b"\xff\x00")
    assert take(other, export(served)) == ExitCode.OK
    assert state(other) == state(served)


def test_the_lines_of_an_export_are_puts_of_a_batch(served: Served, other: Served, export: Export) -> None:
    fill(served)
    served.put("/v1/kv/controls", b"\x01" * VALUE_BYTES_MAX)  # six times as long as text in JSON
    assert {line["status"] for line in map(json.loads, batch(other, export(served)).splitlines())} <= {
        201,
        204,
    }
    assert state(other) == state(served)


def batch(served: Served, lines: bytes) -> bytes:
    return served.call("POST", "/v1/batch", lines).body


def test_text_stays_readable_and_other_bytes_are_base64(served: Served, export: Export) -> None:
    served.put("/v1/kv/a/bytes", b"\xff\x00")
    served.put("/v1/kv/a/text?ttl=60", "für alle".encode(), Content_Type="text/plain")
    expires_ms = int(served.get("/v1/kv/a/text").headers["kv-expires"])
    lines = export(served, "a/").decode().splitlines()
    assert [json.loads(line) for line in lines] == [
        {"op": "put", "kind": "kv", "key": "a/bytes", "value_base64": "/wA="},
        put("a/text", "für alle", kind="kv", type="text/plain", expires_ms=expires_ms),
    ]
    assert "für alle" in lines[1]


def test_an_export_is_of_a_prefix_and_a_kind(served: Served, export: Export) -> None:
    fill(served)

    def keys(*argv: str) -> list[str]:
        return [json.loads(line)["key"] for line in export(served, *argv).splitlines() if line]

    assert keys("flags/") == ["flags/a", "flags/b"]
    assert keys("--kind", "mv") == ["cart", "cart", "one"]
    assert keys("none/") == []


def test_an_export_that_broke_off_is_no_whole_one(
    served: Served,
    other: Served,
    take: Import,
    capfd: Captured,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The node is gone after the ``kv`` keys: they are more than is held back before anything is written."""
    from kvgossip.cli.terminal.exit_code import CommandError
    from kvgossip.client import listings

    items = listings.items

    def fail(kind: str, *rest: object, **named: object) -> listings.Listing:
        if kind == "mv":
            raise CommandError("the node is gone", ExitCode.UNREACHABLE)
        return items(kind, *rest, **named)  # type: ignore[arg-type]

    monkeypatch.setattr(listings, "items", fail)
    for number in range(4):
        served.put(f"/v1/kv/{number}", b"x" * (WRITE_BYTES // 2))
    assert main(["export", "--url", url(served)]) == ExitCode.UNREACHABLE
    out = capfd.readouterr().out.encode()
    assert out.count(b'"op"') >= 2
    assert take(other, out) == ExitCode.FAILURE
    assert "it is truncated, so the file is incomplete" in capfd.readouterr().err
    assert state(other) == {}


def test_an_export_that_never_began_is_no_empty_one(served: Served, export: Export, take: Import) -> None:
    assert take(served, export(served)) == ExitCode.OK
    assert take(served, b"") == ExitCode.FAILURE


@pytest.mark.linux
def test_an_export_to_a_full_disk_fails(served: Served) -> None:
    """/dev/full takes no byte, like a disk without space."""
    with Path("/dev/full").open("wb") as full:
        command = [sys.executable, "-m", "kvgossip", "export", "--url", url(served)]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60)
    assert done.returncode == ExitCode.FAILURE
    assert done.stderr == "kvgossip: stdout: No space left on device; the export is incomplete\n"


# -- import


def test_an_import_writes_only_what_differs_and_says_so(
    served: Served, export: Export, take: Import, capfd: Captured
) -> None:
    fill(served)
    saved = export(served)
    kept = served.get("/v1/kv/flags/b").headers["kv-stamp"]
    served.put("/v1/kv/flags/a", b"changed")
    changed = state(served)
    assert take(served, saved, "--dry-run") == ExitCode.OK
    out, err = capfd.readouterr()
    assert out == "put\tkv\tflags/a\n"
    assert err == "would put 1 key; 4 unchanged\n"
    assert state(served) == changed
    assert take(served, saved) == ExitCode.OK
    assert capfd.readouterr().out == "put 1 key; 4 unchanged\n"
    assert served.get("/v1/kv/flags/a").body == b"1"
    assert served.get("/v1/kv/flags/b").headers["kv-stamp"] == kept


def test_what_a_batch_answered_to_gets_can_be_sent_back(served: Served, other: Served, take: Import) -> None:
    fill(served)
    gets = [
        {"op": "get", "kind": kind, "key": key}
        for kind, key in (("kv", "session"), ("mv", "cart"), ("kv", "no"))
    ]
    answers = batch(served, b"".join(json.dumps(get).encode() + b"\n" for get in gets))
    assert take(other, answers) == ExitCode.OK
    assert state(other) == {
        name: value for name, value in state(served).items() if name in ("kv session", "mv cart")
    }


def test_an_expired_value_is_not_written(served: Served, take: Import, capfd: Captured) -> None:
    served.put("/v1/kv/a", b"present")
    past_ms = int(time.time() * 1_000) - 60_000
    lines = [
        put("a", "old", expires_ms=past_ms),
        put("b", "old", kind="mv", expires_ms=past_ms),
        put("c", "new"),
    ]
    assert take(served, lines) == ExitCode.OK
    assert capfd.readouterr().out == "put 1 key; 2 expired or without a value\n"
    assert served.get("/v1/kv/a").body == b"present"
    assert served.get("/v1/mv/b").status == 404


@pytest.mark.parametrize(
    ("answer", "code", "left"),
    [
        ([], ExitCode.CONFLICT, {MILK, BREAD}),
        (["--siblings", "keep"], ExitCode.OK, {MILK, BREAD, EGGS}),
        (["--siblings", "replace"], ExitCode.OK, {MILK, EGGS}),
    ],
    ids=["unanswered", "keep", "replace"],
)
def test_values_that_only_the_node_has_wait_for_an_answer(
    served: Served, take: Import, capfd: Captured, answer: list[str], code: ExitCode, left: set[str]
) -> None:
    served.put("/v1/mv/cart", b"milk")
    served.put("/v1/mv/cart", b"bread")
    lines = [put("cart", "milk", kind="mv"), put("cart", "eggs", kind="mv"), put("after", "x")]
    types = {"type": "application/octet-stream"}
    assert take(served, [line | types for line in lines], *answer) == code
    assert siblings(served, "cart") == left
    assert served.get("/v1/kv/after").body == b"x"
    assert ("cart has other values on the node" in capfd.readouterr().err) == (not answer)


def test_siblings_that_an_interrupted_import_left_out_need_no_answer(served: Served, take: Import) -> None:
    served.put("/v1/mv/cart", b"milk")
    assert take(served, [put("cart", "milk", kind="mv"), put("cart", "eggs", kind="mv")]) == ExitCode.OK
    assert siblings(served, "cart") == {MILK, EGGS}


def test_lines_of_one_key_that_stand_apart_all_count(served: Served, take: Import) -> None:
    served.put("/v1/mv/cart", b"bread")
    lines = [put("cart", "milk", kind="mv"), put("a", "1"), put("cart", "eggs", kind="mv"), put("a", "2")]
    assert take(served, lines, "--siblings", "replace") == ExitCode.OK
    assert siblings(served, "cart") == {MILK, EGGS}
    assert served.get("/v1/kv/a").body == b"2"


LINES = b"".join(json.dumps(put(key, "\u00fc"), ensure_ascii=False).encode() + b"\n" for key in "ab")
SAVED = {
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
def test_keys_are_remembered_only_if_they_may_come_back(
    served: Served, take: Import, monkeypatch: pytest.MonkeyPatch, names: str, count: int
) -> None:
    begun: list[set[Key]] = []
    work = importing._Import.take

    def watched(self: importing._Import, part: Sequence[Wanted]) -> None:
        work(self, part)
        begun.append(self.begun)

    monkeypatch.setattr(importing._Import, "take", watched)
    lines = [{"kind": "mv", "key": name, "value": str(at)} for at, name in enumerate(names)]
    assert take(served, b"".join(json.dumps(line).encode() + b"\n" for line in lines)) == ExitCode.OK
    assert len(begun[-1]) == count
    assert served.get("/v1/mv/a").status == 300


def test_of_many_lines_with_one_kv_key_only_the_last_value_is_held() -> None:
    size = 100_000
    line = json.dumps({"key": "a", "value": "x" * size}).encode() + b"\n"
    file = io.BytesIO(line * 50 + b'{"key": "a", "value": "last"}\n')
    tracemalloc.start()
    try:
        ((_, values),) = read_values(file, "file", now_ms=0)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert [value.body for value in values] == [b"last"]
    assert peak < 20 * size


@pytest.mark.sampled(3)
@pytest.mark.parametrize("how", SAVED)
def test_files_are_read_as_people_save_them(served: Served, take: Import, how: str) -> None:
    assert take(served, SAVED[how]) == ExitCode.OK
    assert served.get("/v1/kv?keys").json()["keys"] == ["a", "b"]
    assert served.get("/v1/kv/b").body == "\u00fc".encode()


WRONG = {
    "no-json": (b"a=1\n", "line 3: the line is not a UTF-8 encoded JSON object"),
    "cut": (LINES[:20], "line 3: it is truncated"),
    "several": (
        b'{"key": "c", "value": "x"}{"key": "d", "value": "x"}',
        "line 3: the line contains several JSON objects",
    ),
    "no-json-at-the-end": (b"a=1", "line 3: the line is not a UTF-8 encoded JSON object"),
    "no-put": (b'{"op": "delete", "key": "a"}\n', "line 3: it is not a put; use kvgossip batch"),
    "misspelt": (
        b'{"op": "put", "key": "a", "vlaue": "1"}\n',
        "line 3: put has no field 'vlaue'; did you mean",
    ),
    "no-value": (
        b'{"op": "put", "key": "a"}\n',
        "line 3: a put requires exactly one of value and value_base64",
    ),
    "no-key": (b'{"op": "put", "key": "", "value": "1"}\n', "line 3: the key is empty"),
    "bad-type": (
        b'{"op": "put", "key": "a", "value": "1", "type": "text"}\n',
        "line 3: the content type must have",
    ),
    "bad-expiry": (
        b'{"op": "put", "key": "a", "value": "1", "expires_ms": 0}\n',
        "line 3: expires_ms must be a time",
    ),
    "written": (
        b'{"key": "a", "line": 1, "status": 201}\n',
        "line 3: op is missing",
    ),
    "garbled-answer": (
        b'{"key": "a", "status": 200, "siblings": 1}\n',
        "line 3: values and siblings must have the format",
    ),
    "too-large": (
        json.dumps(put("a", "x" * (VALUE_BYTES_MAX + 1))).encode(),
        "line 3: the value is 1048577",
    ),
}


@pytest.mark.sampled(4)
@pytest.mark.parametrize("how", WRONG)
def test_a_wrong_line_is_named_and_nothing_is_written(
    served: Served, take: Import, capsys: Captured, how: str
) -> None:
    """Blank lines count, as in an editor."""
    line, reason = WRONG[how]
    assert take(served, LINES[: len(LINES) // 2] + b"\n" + line) == ExitCode.FAILURE
    assert reason in capsys.readouterr().err
    assert state(served) == {}


UNREADABLE = {
    "cut-gzip": (gzip.compress(LINES)[:-9], "is truncated after line"),
    "damaged-gzip": (gzip.compress(LINES)[:-8] + bytes(8), "has corrupt gzip data"),
    "zstd": (b"\x28\xb5\x2f\xfd" + bytes(20), "is compressed with zstd; decompress it first"),
    "backup": (b"\x89kvgossip\r\n\x1a\n\x01", "is a backup; use `kvgossip restore`"),
    "cut-utf-16": (LINES.decode().encode("utf-16")[:-1], "is not valid UTF-16 after line"),
    "a-long-line": (b" " * (9 << 20), "line 1 exceeds the limit of 8,388,608 bytes"),
}


@pytest.mark.parametrize("how", UNREADABLE)
def test_a_file_that_is_no_text_is_named(served: Served, take: Import, capsys: Captured, how: str) -> None:
    content, reason = UNREADABLE[how]
    assert take(served, content) == ExitCode.FAILURE
    assert reason in capsys.readouterr().err.splitlines()[-1]
    assert state(served) == {}


def test_an_import_reads_a_pipe(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    os.write(writing, LINES)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=pipe))
        assert main(["import", "--url", url(served)]) == ExitCode.OK
    assert served.get("/v1/kv/a").status == 200


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "typed"), [("import", "a=1\n"), ("batch", '{"op": "put", "key": "a", "value": "1"}\n')]
)
def test_who_forgets_the_file_is_told_that_a_command_waits(served: Served, command: str, typed: str) -> None:
    code, shown = on_terminal(command, "--url", url(served), typed=f"{typed}\x04")
    assert code == ExitCode.OK
    assert b"Ctrl-D" in shown
    assert served.get("/v1/kv/a").body == b"1"


def test_an_import_that_stops_says_what_it_did(
    served: Served, take: Import, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    from kvgossip.cli.data import import_file as importing
    from kvgossip.cli.data import key_writer as changes
    from kvgossip.cli.terminal.exit_code import CommandError

    def fail_later(url: str, keys: list[bytes]) -> object:
        if b"\x01b" in keys:
            raise CommandError("the node is gone", ExitCode.UNREACHABLE)
        return read_present(url, keys)  # type: ignore[arg-type]

    read_present = importing.read_present
    monkeypatch.setattr(importing, "read_present", fail_later)
    monkeypatch.setattr(changes, "KEYS_AT_ONCE", 1)
    assert take(served, LINES) == ExitCode.UNREACHABLE
    assert "not finished (put 1 key); run it again to continue" in capsys.readouterr().err
    monkeypatch.undo()
    assert take(served, LINES) == ExitCode.OK
    assert capsys.readouterr().out == "put 1 key; 1 unchanged\n"


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_the_items_of_a_listing_are_read(served: Served, other: Served, take: Import, kind: str) -> None:
    fill(served)
    answer = served.call("GET", f"/v1/{kind}?values", headers={"Accept": "application/x-ndjson"})
    assert take(other, answer.body) == ExitCode.OK
    assert state(other) == {name: value for name, value in state(served).items() if name.startswith(kind)}


def test_an_export_to_a_terminal_cannot_steer_it(
    served: Served, export: Export, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.put("/v1/kv/a", "\u009b2J".encode())
    assert "\u009b" in export(served).decode()
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert r"\u009b2J" in export(served).decode()
