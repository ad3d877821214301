"""Reading, counting and deleting all keys under a prefix."""

import json
import re

import pytest

from kvgossip.cli.main import build_parser
from kvgossip.client import listings
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer
from tests.cli.commands import Captured, Run
from tests.cli.terminal import on_terminal
from tests.suites import cases

VALUES = {"p/a": b"1\t2", "p/b": "ü\\n\n".encode(), "p/c": b"\xff", "q": b"other"}


@pytest.fixture(autouse=True)
def _keys(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listings, "PAGE_MAX", 2)
    for key, value in VALUES.items():
        server.put(f"/v1/kv/{key}", value)


def remaining_keys(server: RunningServer) -> object:
    return server.get("/v1/kv?keys").json()["keys"]


@pytest.mark.parametrize("argv", [("--prefix", "p/"), ("p/", "--prefix"), ("--prefix=p/",)])
def test_each_line_has_a_key_and_its_value(run: Run, capfd: Captured, argv: tuple[str, ...]) -> None:
    assert run("get", *argv) == ExitCode.OK
    assert capfd.readouterr().out == "p/a\t1\\t2\np/b\tü\\\\n\\n\np/c\t\\xff\n"


def test_json_has_the_values_unchanged(run: Run, capfd: Captured) -> None:
    assert run("get", "--prefix", "p/", "-o", "json") == ExitCode.OK
    first, second, third = json.loads(capfd.readouterr().out)
    assert (first["value"], second["value"], third["value_base64"]) == ("1\t2", "ü\\n\n", "/w==")


def test_siblings_have_a_line_each(run: Run, server: RunningServer, capfd: Captured) -> None:
    for body in (b"1", b"2"):
        server.put("/v1/mv/siblings/a", body)
    assert run("get", "--mv", "--prefix", "siblings/") == ExitCode.OK
    assert capfd.readouterr().out == "siblings/a\t1\nsiblings/a\t2\n"


def test_keys_can_be_counted(run: Run, capfd: Captured) -> None:
    assert run("list", "p/", "--count") == ExitCode.OK
    assert run("list", "p/", "--count", "--start", "p/b") == ExitCode.OK
    assert capfd.readouterr().out == "3\n2\n"


def test_a_prefix_is_deleted_and_nothing_else(run: Run, server: RunningServer, capfd: Captured) -> None:
    assert run("delete", "--prefix", "p/", "--yes") == ExitCode.OK
    assert capfd.readouterr().out == "deleted 3 keys\n"
    assert remaining_keys(server) == ["q"]


@pytest.mark.parametrize(("prefix", "amount"), [("p/", "3 keys"), ("none/", "0 keys")])
def test_a_script_must_confirm(
    run: Run, server: RunningServer, capfd: Captured, prefix: str, amount: str
) -> None:
    assert run("delete", "--prefix", prefix) == ExitCode.USAGE
    assert re.search(f"delete {amount} .*{prefix}.*--yes", capfd.readouterr().err)
    assert remaining_keys(server) == list(VALUES)


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["p", "p/1", "p/*", "p\n", "\udcff"])
@pytest.mark.parametrize(
    "command",
    [
        *(
            "delete --yes",
            "revert --to 1s --yes",
            "restore file --rollback --yes",
            "apply file",
            "import file",
        ),
        *(
            "export",
            "diff file",
            "watch",
            "run true",
            "mirror --from http://127.0.0.1:0 --to http://127.0.0.1:0",
        ),
    ],
)
def test_a_prefix_must_end_at_a_separator(
    run: Run, server: RunningServer, capfd: Captured, command: str, prefix: str
) -> None:
    assert run(*command.split(), "--prefix", prefix) == ExitCode.USAGE
    error = capfd.readouterr().err
    assert error.startswith("kvgossip: the prefix ")
    assert ("--partial-prefix" in error) == prefix[-1].isalnum()
    assert build_parser().parse_args([*command.split(), "--prefix=p", "--partial-prefix"]).partial_prefix
    assert remaining_keys(server) == list(VALUES)


def test_a_partial_prefix_needs_its_flag(
    run: Run, server: RunningServer, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_PARTIAL_PREFIX", "true")
    assert run("delete", "--prefix", "p", "--yes") == ExitCode.USAGE
    monkeypatch.delenv("KVGOSSIP_PARTIAL_PREFIX")
    assert run("delete", "--prefix", "p", "--yes") == ExitCode.USAGE
    assert "add --partial-prefix" in capfd.readouterr().err
    assert run("delete", "--prefix", "p*", "--partial-prefix", "--yes") == ExitCode.USAGE
    for argv in (("--prefix", ""), ("--prefix",), ("p",)):
        assert run("delete", *argv, "--partial-prefix", "--yes") == ExitCode.USAGE
    assert run("export", "p", "--partial-prefix") == ExitCode.OK
    assert len(capfd.readouterr().out.splitlines()) == 3
    assert run("delete", "--prefix", "p", "--partial-prefix", "--yes") == ExitCode.OK
    assert remaining_keys(server) == ["q"]


@pytest.mark.parametrize("command", ["list", "get", "history", "history --keep 1d"])
def test_a_search_or_policy_may_end_within_a_name_but_takes_no_pattern(run: Run, command: str) -> None:
    assert run(*command.split(), "--prefix", "p/a") == ExitCode.OK
    assert run(*command.split(), "--prefix", "p/*") == ExitCode.USAGE


def test_all_keys_are_read_with_a_flag(run: Run, capfd: Captured) -> None:
    assert run("get", "--all", "-o", "json") == ExitCode.OK
    assert [item["key"] for item in json.loads(capfd.readouterr().out)] == list(VALUES)
    assert run("get", "--all", "--prefix", "p/") == ExitCode.USAGE


def test_concurrently_written_keys_are_reported_as_kept(
    run: Run, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    response = {"count": 3, "deleted": 2, "kept": 1}
    monkeypatch.setattr("kvgossip.tools.remote.client.Client.request_json", lambda *_: response)
    monkeypatch.setattr("kvgossip.tools.remote.client.Client.read_account", lambda _: {"redis_databases": 1})
    assert run("delete", "--prefix", "p/", "--yes") == ExitCode.OK
    assert "kept 1 key" in capfd.readouterr().out


def test_a_dry_run_lists_the_keys_and_deletes_none(run: Run, server: RunningServer, capfd: Captured) -> None:
    assert run("delete", "--prefix", "p/", "--dry-run") == ExitCode.OK
    out, err = capfd.readouterr()
    assert out.splitlines() == ["p/a", "p/b", "p/c"]
    assert err == "would delete 3 keys\n"
    assert run("delete", "--prefix", "p/", "--dry-run", "-o", "json") == ExitCode.OK
    assert json.loads(capfd.readouterr().out) == ["p/a", "p/b", "p/c"]
    assert remaining_keys(server) == list(VALUES)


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
def test_ambiguous_prefix_arguments_delete_nothing(run: Run, server: RunningServer, argv: tuple[str]) -> None:
    assert run("delete", *argv) == ExitCode.USAGE
    assert remaining_keys(server) == list(VALUES)


def test_delete_ignores_a_prefix_from_the_environment(
    run: Run, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_PREFIX", "p/")
    assert run("delete", "q") == ExitCode.OK
    assert remaining_keys(server) == ["p/a", "p/b", "p/c"]
    assert run("delete") == ExitCode.USAGE
    assert remaining_keys(server) == ["p/a", "p/b", "p/c"]


@cases(("typed", "code", "count"), [("y\n", 0, 1), ("\n", 1, 4), ("n\n", 1, 4), ("\x04", 1, 4)], quick=1)
def test_delete_asks_for_confirmation_on_a_terminal(
    run: Run, server: RunningServer, typed: str, code: int, count: int
) -> None:
    exit_code, output = on_terminal("delete", "--prefix", "p/", typed=typed)
    assert b"3 keys under the prefix p/? [y/N] " in output
    assert exit_code == code
    assert len(server.get("/v1/kv?keys").json()["keys"]) == count


@pytest.mark.slow
def test_yes_skips_the_confirmation(run: Run, server: RunningServer) -> None:
    assert on_terminal("delete", "--prefix", "p/", "--yes") == (ExitCode.OK, b"deleted 3 keys\n")
