"""``delete`` never reports success and leaves another type that its arguments match."""

from collections.abc import Callable
from uuid import uuid4

import pytest

from kvgossip import Client
from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote import client
from tests.api.server import RunningServer, url_of
from tests.api.stub_server import respond_with, stub_server
from tests.cli.commands import Captured

Delete = Callable[..., int]
QUERIES = {"kv": "", "mv": "", "set": "?member=m", "map": "?field=f"}


@pytest.fixture
def prefix(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
    return f"{uuid4()}/"


@pytest.fixture(params=["names", "prefix"])
def delete(request: pytest.FixtureRequest, prefix: str) -> Delete:
    selection = [f"{prefix}a", f"{prefix}b"] if request.param == "names" else ["--prefix", prefix, "--yes"]
    return lambda *flags: main(["delete", *selection, *flags])


def write(server: RunningServer, name: str, *kinds: str) -> None:
    for kind in kinds:
        server.call("PUT", f"/v1/{kind}/{name}{QUERIES[kind]}", None if kind == "set" else b"1")


def kinds_of(server: RunningServer, name: str) -> list[str]:
    return [kind for kind, query in QUERIES.items() if server.get(f"/v1/{kind}/{name}{query}").status < 300]


@pytest.mark.parametrize(("kind", "other"), [("kv", "mv"), ("kv", "set"), ("kv", "map"), ("mv", "kv")])
def test_another_type_stops_the_whole_command(
    server: RunningServer, prefix: str, delete: Delete, capfd: Captured, kind: str, other: str
) -> None:
    write(server, f"{prefix}a", kind)
    write(server, f"{prefix}b", other)
    assert delete(*(["--mv"] if kind == "mv" else [])) == ExitCode.CONFLICT
    assert "--types all" in capfd.readouterr().err
    assert (kinds_of(server, f"{prefix}a"), kinds_of(server, f"{prefix}b")) == ([kind], [other])


@pytest.mark.parametrize(
    ("types", "kept"), [("all", []), ("kv", ["mv", "set", "map"]), ("map,mv", ["kv", "set"])]
)
def test_only_the_chosen_types_are_deleted(
    server: RunningServer, prefix: str, delete: Delete, types: str, kept: list[str]
) -> None:
    write(server, f"{prefix}b", *QUERIES)
    assert delete("--types", types) == ExitCode.OK
    assert kinds_of(server, f"{prefix}b") == kept


def test_the_dry_run_and_the_question_count_every_chosen_type(
    server: RunningServer, prefix: str, capfd: Captured
) -> None:
    write(server, f"{prefix}a", *QUERIES)
    assert main(["delete", "--prefix", prefix, "--dry-run"]) == ExitCode.CONFLICT
    assert main(["delete", "--prefix", prefix, "--types", "all", "--dry-run"]) == ExitCode.OK
    assert capfd.readouterr().out == 4 * f"{prefix}a\n"
    assert main(["delete", "--prefix", prefix, "--types", "all"]) == ExitCode.USAGE
    assert "delete 4 keys" in capfd.readouterr().err
    assert kinds_of(server, f"{prefix}a") == list(QUERIES)


@pytest.mark.parametrize("flags", ["--types sets", "--types=", "--mv --types kv"])
def test_unclear_types_are_a_usage_error(delete: Delete, flags: str) -> None:
    with pytest.raises(SystemExit):
        delete(*flags.split())


def test_missing_keys_and_the_claims_of_a_keep_alive_stop_nothing(
    server: RunningServer, prefix: str, delete: Delete
) -> None:
    assert delete() == ExitCode.OK
    with Client(url_of(server)) as kv:
        kv.set(f"{prefix}a", 1)
        kv.maps[f"{prefix}a~holders"]['release "e"'] = True
    assert delete() == ExitCode.OK
    assert kinds_of(server, f"{prefix}a") == []


def test_a_name_is_found_among_more_others_than_one_listing_returns(
    server: RunningServer, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvgossip.cli.keys.delete.NAMES_PER_KEY", 1)
    for name in ("a1", "a2", "b1", "b2", "c1", "d"):
        write(server, prefix + name, "set")
    assert main(["delete", *(prefix + name for name in "abc")]) == ExitCode.OK
    assert main(["delete", *(prefix + name for name in "abcd")]) == ExitCode.CONFLICT


def test_many_keys_share_their_lookups(prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    calls, call = [], client.Client.call
    monkeypatch.setattr(client.Client, "call", lambda *args: calls.append(args) or call(*args))  # type: ignore[func-returns-value]
    assert main(["delete", *(f"{prefix}{number}" for number in range(20))]) == ExitCode.OK
    assert len(calls) == 3


def test_a_key_is_deleted_where_listings_are_forbidden() -> None:
    with stub_server(
        lambda handler: respond_with(204 if handler.command == "DELETE" else 403)(handler)
    ) as proxy:
        assert main(["delete", "a", "--url", proxy.url]) == ExitCode.OK
