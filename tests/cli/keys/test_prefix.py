"""``--prefix``: all keys that begin with a text are read, counted and deleted by one command."""

import json
from collections.abc import Callable

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.client import listings
from tests.api.server import Served
from tests.cli.terminal import on_terminal

Captured = pytest.CaptureFixture[str]
Run = Callable[..., int]

VALUES = {"p/a": b"1\t2", "p/b": "ü\\n\n".encode(), "p/c": b"\xff", "q": b"other"}


@pytest.fixture
def run(served: Served, monkeypatch: pytest.MonkeyPatch, capfd: Captured) -> Run:
    monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{served.port}")
    monkeypatch.setattr(listings, "PAGE_MAX", 2)
    for key, value in VALUES.items():
        served.put(f"/v1/kv/{key}", value)
    return lambda *argv: main(argv)


def left(served: Served) -> object:
    return served.get("/v1/kv?keys").json()["keys"]


@pytest.mark.parametrize("argv", [("--prefix", "p/"), ("p/", "--prefix"), ("--prefix=p/",)])
def test_each_line_has_a_key_and_its_value(run: Run, capfd: Captured, argv: tuple[str, ...]) -> None:
    assert run("get", *argv) == ExitCode.OK
    assert capfd.readouterr().out == "p/a\t1\\t2\np/b\tü\\\\n\\n\np/c\t\\xff\n"


def test_json_has_the_values_unchanged(run: Run, capfd: Captured) -> None:
    assert run("get", "--prefix", "p/", "-o", "json") == ExitCode.OK
    first, second, third = json.loads(capfd.readouterr().out)
    assert (first["value"], second["value"], third["value_base64"]) == ("1\t2", "ü\\n\n", "/w==")


def test_siblings_have_a_line_each(run: Run, served: Served, capfd: Captured) -> None:
    for body in (b"1", b"2"):
        served.put("/v1/mv/siblings/a", body)
    assert run("get", "--mv", "--prefix", "siblings/") == ExitCode.OK
    assert capfd.readouterr().out == "siblings/a\t1\nsiblings/a\t2\n"


def test_keys_can_be_counted(run: Run, capfd: Captured) -> None:
    assert run("list", "p/", "--count") == ExitCode.OK
    assert run("list", "p/", "--count", "--start", "p/b") == ExitCode.OK
    assert capfd.readouterr().out == "3\n2\n"


def test_a_prefix_is_deleted_and_nothing_else(run: Run, served: Served, capfd: Captured) -> None:
    assert run("delete", "--prefix", "p/") == ExitCode.OK
    assert capfd.readouterr().out == "deleted 3 keys\n"
    assert left(served) == ["q"]


def test_what_was_written_meanwhile_is_counted(
    run: Run, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = {"count": 3, "deleted": 2, "kept": 1}
    monkeypatch.setattr("kvgossip.cli.client.client.Client.expect", lambda *_: answer)
    assert run("delete", "--prefix", "p/") == ExitCode.OK
    assert capfd.readouterr().out == "deleted 2 keys; 1 key written meanwhile stayed\n"


def test_a_dry_run_lists_the_keys_and_deletes_none(run: Run, served: Served, capfd: Captured) -> None:
    assert run("delete", "--prefix", "p/", "--dry-run") == ExitCode.OK
    out, err = capfd.readouterr()
    assert out.splitlines() == ["p/a", "p/b", "p/c"]
    assert err == "would delete 3 keys\n"
    assert left(served) == list(VALUES)


@pytest.mark.parametrize(
    "argv",
    [
        (),
        ("--prefix",),
        ("--prefix", ""),
        ("", "--prefix"),
        ("--prefix", "p/", "q"),
        ("q", "--dry-run"),
        ("--mv", "--prefix", "p/", "--context", "x"),
    ],
)
def test_what_is_not_clearly_one_prefix_deletes_nothing(run: Run, served: Served, argv: tuple[str]) -> None:
    with pytest.raises(SystemExit) as end:
        run("delete", *argv)
    assert end.value.code == ExitCode.USAGE
    assert left(served) == list(VALUES)


def test_a_prefix_in_the_environment_is_not_meant_for_delete(
    run: Run, served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_PREFIX", "p/")
    assert run("delete", "q") == ExitCode.OK
    assert left(served) == ["p/a", "p/b", "p/c"]
    with pytest.raises(SystemExit):
        run("delete")
    assert left(served) == ["p/a", "p/b", "p/c"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("typed", "code", "count"), [("y\n", 0, 1), ("\n", 1, 4), ("n\n", 1, 4), ("\x04", 1, 4)]
)
def test_a_person_at_a_terminal_is_asked(run: Run, served: Served, typed: str, code: int, count: int) -> None:
    ended, shown = on_terminal("delete", "--prefix", "p/", typed=typed)
    assert b"delete 3 keys under the prefix p/? [y/N] " in shown
    assert ended == code
    assert len(served.get("/v1/kv?keys").json()["keys"]) == count


def test_nobody_is_asked_who_said_yes(run: Run, served: Served) -> None:
    assert on_terminal("delete", "--prefix", "p/", "--yes") == (ExitCode.OK, b"deleted 3 keys\n")
