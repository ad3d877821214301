"""``-o``: tables for people, JSON for programs, plain lines; and a terminal that stays safe."""

import io
import json
from collections.abc import Callable

import pytest

from kvgossip.cli.main import main
from kvgossip.formats.text import pluralize
from kvgossip.terminal.output import escape, print_rows, write_value
from tests.api.server import RunningServer, url_of

Captured = pytest.CaptureFixture[bytes]
OutputOf = Callable[..., str]


@pytest.fixture
def expected(server: RunningServer, capfdbinary: Captured) -> OutputOf:
    def run(*argv: str) -> str:
        capfdbinary.readouterr()
        main([*argv, "--url", url_of(server)])
        return capfdbinary.readouterr().out.decode()

    return run


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_members_status_and_check_support_json(expected: OutputOf) -> None:
    assert json.loads(expected("members", "-o", "json"))["members"][0]["name"] == "n1"
    assert json.loads(expected("status", "-o", "json"))["is_ready"] is True
    assert json.loads(expected("check", "-o", "json"))["converged"] is True


def test_plain_lines_have_tabs_and_no_header(expected: OutputOf) -> None:
    (member,) = expected("members", "-o", "plain").splitlines()
    assert member.split("\t")[:3] == ["n1", "alive", "itself"]
    assert "entries\t" in expected("status", "-o", "plain")
    (member,) = expected("check", "-o", "plain").splitlines()
    assert member.split("\t")[:2] == ["n1", "alive"]


def test_get_prints_text_and_binary_values_as_json(expected: OutputOf, server: RunningServer) -> None:
    server.put("/v1/kv/out/text", "ü".encode(), Content_Type="text/plain")
    server.put("/v1/kv/out/bytes", b"\xff")
    document = json.loads(expected("get", "out/text", "-o", "json"))
    assert (document["key"], document["value"], document["type"]) == ("out/text", "ü", "text/plain")
    assert document["etag"]
    assert json.loads(expected("get", "out/bytes", "-o", "json"))["value_base64"] == "/w=="


def test_get_prints_siblings_as_json_and_as_a_table(expected: OutputOf, server: RunningServer) -> None:
    for body in (b"1", b"2"):
        server.put("/v1/mv/out/mv", body)
    document = json.loads(expected("get", "--mv", "out/mv", "-o", "json"))
    assert [sibling["value"] for sibling in document["siblings"]] == ["1", "2"]
    assert document["context"]
    header, *rows = expected("get", "--mv", "out/mv", "-o", "table").splitlines()
    assert header.split() == ["DOT", "TYPE", "BYTES", "VALUE"]
    assert len(rows) == 2


def test_an_mv_key_with_one_value_has_the_same_json(expected: OutputOf, server: RunningServer) -> None:
    server.put("/v1/mv/out/one", b"1")
    (sibling,) = json.loads(expected("get", "--mv", "out/one", "-o", "json"))["siblings"]
    assert sibling["value"] == "1"


def test_control_sequences_in_a_value_are_escaped_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout", terminal := Terminal())
    write_value(b"a\n\x1b[2J\xff\n")
    assert terminal.getvalue() == "a\n\\x1b[2J\\xff\n"


def test_table_cells_are_escaped_and_not_read_as_markup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout", terminal := Terminal())
    print_rows("table", ("NODE",), [("[bold]n1\x07",)])
    assert "[bold]n1\\x07" in terminal.getvalue()


@pytest.mark.parametrize(
    ("text", "expected"),
    [("a\\b ü", "a\\b ü"), ("a\nb", "a\\nb"), ("\x1b\\", "\\x1b\\\\"), ("\udcff", "\\xff")],
)
def test_unprintable_characters_are_escaped(text: str, expected: str) -> None:
    assert escape(text) == expected


def test_pluralize_matches_the_count() -> None:
    assert [pluralize(count, "key") for count in (0, 1, 1_200)] == ["0 keys", "1 key", "1,200 keys"]
    assert [pluralize(count, "entry", "entries") for count in (1, 2)] == ["1 entry", "2 entries"]
