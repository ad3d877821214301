"""``get`` and ``delete`` with several keys."""

import json
from collections.abc import Callable

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.api.server import Served

Captured = pytest.CaptureFixture[str]
Run = Callable[..., int]


@pytest.fixture
def run(served: Served, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{served.port}")
    for key, value in {"several/a": b"1\t2", "several/b": b"2", "several/c": b"3"}.items():
        served.put(f"/v1/kv/{key}", value)
    return lambda *argv: main(argv)


def test_each_key_has_a_line(run: Run, capfd: Captured) -> None:
    assert run("get", "several/b", "several/a") == ExitCode.OK
    assert run("get", "several/b", "-o", "plain", "several/a") == ExitCode.OK
    assert capfd.readouterr().out == 2 * "several/b\t2\nseveral/a\t1\\t2\n"


def test_one_without_a_value_is_named_and_the_others_are_shown(run: Run, capfd: Captured) -> None:
    assert run("get", "several/none", "several/a", "-o", "json") == ExitCode.NOT_FOUND
    out, err = capfd.readouterr()
    assert [(item["key"], item["value"]) for item in json.loads(out)] == [("several/a", "1\t2")]
    assert err == "kvgossip: several/none has no value\n"


def test_siblings_have_a_line_each(run: Run, served: Served, capfd: Captured) -> None:
    for key, value in (("one", b"1"), ("two", b"2"), ("two", b"3")):
        served.put(f"/v1/mv/several/{key}", value)
    assert run("get", "--mv", "several/one", "several/two") == ExitCode.OK
    assert capfd.readouterr().out == "several/one\t1\nseveral/two\t2\nseveral/two\t3\n"
    assert run("delete", "--mv", "several/one", "several/two") == ExitCode.OK
    assert len(capfd.readouterr().out.splitlines()) == 2, "the context of each"


def test_all_are_deleted_up_to_one_that_is_refused(run: Run, served: Served, capfd: Captured) -> None:
    assert run("delete", "several/a", "", "several/b") == ExitCode.FAILURE
    assert "; 1 key before it was deleted" in capfd.readouterr().err
    assert served.get("/v1/kv?keys&prefix=several/").json()["keys"] == ["several/b", "several/c"]
    assert run("delete", "several/b", "several/c") == ExitCode.OK
    assert served.get("/v1/kv?keys&prefix=several/").json()["keys"] == []


@pytest.mark.parametrize(
    "argv",
    [
        ("get", "a", "b", "--etag"),
        ("get", "--mv", "a", "b", "--resolve", "x"),
        ("delete", "--mv", "a", "b", "--context", "x"),
    ],
)
def test_what_is_about_one_key_takes_one(run: Run, argv: tuple[str, ...]) -> None:
    with pytest.raises(SystemExit) as end:
        run(*argv)
    assert end.value.code == ExitCode.USAGE
