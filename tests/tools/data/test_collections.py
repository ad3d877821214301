"""Export, diff and rewind handle counters, sets and maps like ordinary keys."""

import json
from collections.abc import Iterator

import pytest

from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.data import diff_engine
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import Captured
from tests.node_fixtures import server_per_test
from tests.suites import cases
from tests.waiting import until


@pytest.fixture
def server() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        fill(server)
        yield server


other = server_per_test


def fill(server: RunningServer) -> None:
    server.call("POST", "/v1/kv/visits?add=3")
    server.call("POST", "/v1/set/admins", b'{"add": ["ada", "b\\u00f6b"]}')
    server.call("PATCH", "/v1/map/site", b'{"theme": "dark", "raw": {"base64": "/w=="}, "on": true}')
    server.call("POST", "/v1/map/site?field=hits&add=2")
    server.call("PUT", "/v1/set/over?member=x")
    server.call("DELETE", "/v1/set/over")


def state(server: RunningServer) -> list[object]:
    site = server.get("/v1/map/site").json()["fields"]
    return [server.get("/v1/kv/visits").body, server.get("/v1/set/admins").json()["members"], site]


def test_an_export_gives_another_node_the_same_sets_and_maps(
    server, other, tmp_path, capsys, monkeypatch
) -> None:
    monkeypatch.setattr(diff_engine, "RECHECK_DELAY_S", 0.0)
    file = tmp_path / "export"
    assert main(["export", "--to", str(file), "--url", url_of(server)]) == ExitCode.OK
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    assert [line["kind"] for line in lines] == ["kv", "set", "set", "map", "map", "map", "map"]
    assert main(["import", str(file), "--url", url_of(other)]) == ExitCode.OK
    assert state(other) == state(server)
    assert main(["diff", str(file), url_of(other)]) == ExitCode.OK
    assert main(["diff", url_of(server), url_of(other)]) == ExitCode.OK
    assert main(["import", str(file), "--url", url_of(other)]) == ExitCode.OK
    assert "put 0 keys" in capsys.readouterr().out
    other.call("DELETE", "/v1/set/admins?member=ada")
    assert main(["diff", url_of(server), url_of(other)]) == ExitCode.CONFLICT
    assert capsys.readouterr().out == "only-A\tset\tadmins\tada\n"


def test_rewind_restores_sets_maps_and_counters(server, tmp_path, capsys) -> None:
    file, before = str(tmp_path / "backup"), state(server)
    assert main(["backup", file, "--url", url_of(server)]) == ExitCode.OK
    assert main(["backup", "--verify", file]) == ExitCode.OK
    assert "1 kv key, 0 mv keys, 6 elements of sets and maps, 1 deleted" in capsys.readouterr().out
    server.call("POST", "/v1/kv/visits?add=5")
    server.call("POST", "/v1/set/admins", b'{"add": ["eve"], "remove": ["ada"]}')
    server.call("DELETE", "/v1/map/site")
    assert state(server) != before
    assert main(["restore", file, "--rollback", "--yes", "--url", url_of(server)]) == ExitCode.OK
    assert state(server) == before


def test_rewind_does_not_restore_members_of_an_expired_set(server, tmp_path) -> None:
    file = str(tmp_path / "backup")
    assert server.call("POST", "/v1/set/admins?ttl=0.05").status == 204
    assert main(["backup", file, "--url", url_of(server)]) == ExitCode.OK
    until(lambda: not server.get("/v1/set/admins").json()["members"], "the members have expired")
    server.call("PUT", "/v1/set/admins?member=eve")
    assert (
        main(["restore", file, "--rollback", "--yes", "--kind", "set", "--url", url_of(server)])
        == ExitCode.OK
    )
    assert server.get("/v1/set/admins").json()["members"] == []


@cases(
    ("argv", "printed"),
    [
        (["incr", "visits", "-4"], "-1\n"),
        (["set-list"], "admins\n"),
        (["set-list", "admins", "--count"], "2\n"),
        (["set-remove", "admins", "ada", "nobody"], "removed 1\n"),
        (["set-remove", "admins", "--all"], "removed 2\n"),
        (["map-get", "site", "theme"], "dark"),
        (["map-get", "site", "--sum"], "2\n"),
        (["map-get"], "site\n"),
        (["map-get", "site", "-o", "plain"], 'hits\t2\non\ttrue\nraw\t{"base64": "/w=="}\ntheme\tdark\n'),
        (["map-remove", "site", "theme", "raw"], ""),
        (["map-remove", "site", "--all"], "removed 4\n"),
        (["touch", "admins", "--kind", "set", "--ttl", "15m"], ""),
        (["touch", "visits", "--ttl", "never"], ""),
    ],
    quick=3,
)
def test_commands_for_sets_and_maps(server, capfd, argv, printed) -> None:
    assert main([*argv, "--url", url_of(server)]) == ExitCode.OK
    assert capfd.readouterr().out == printed


@cases(
    ("argv", "document"),
    [
        ("set-list", ["admins"]),
        ("set-list admins", ["ada", "böb"]),
        ("set-list none", []),
        ("set-list admins --count", 2),
        ("map-get", ["site"]),
        ("map-get site --sum", 2),
        (
            "map-get site raw",
            {"key": "site", "field": "raw", "value_base64": "/w==", "type": "application/octet-stream"},
        ),
    ],
    quick=3,
)
def test_listings_can_be_printed_as_json(server, capfd, argv, document) -> None:
    assert main([*argv.split(), "-o", "json", "--url", url_of(server)]) == ExitCode.OK
    assert json.loads(capfd.readouterr().out) == document


def test_differences_and_dry_runs_can_be_printed_as_json(server, tmp_path, capfd, monkeypatch) -> None:
    def printed(code: ExitCode, *argv: str) -> object:
        capfd.readouterr()
        assert main([*argv, "-o", "json"]) == code
        return json.loads(capfd.readouterr().out)

    monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
    export, backup = str(tmp_path / "export"), str(tmp_path / "backup")
    assert main(["export", "--to", export]) == main(["backup", backup]) == ExitCode.OK
    assert printed(ExitCode.OK, "diff", export) == []
    server.call("DELETE", "/v1/kv/visits")
    server.call("DELETE", "/v1/set/admins?member=ada")
    missing = [{"kind": "kv", "key": "visits"}, {"kind": "set", "key": "admins", "member": "ada"}]
    assert printed(ExitCode.CONFLICT, "diff", export) == [
        {"difference": "only-A", **item} for item in missing
    ]
    for argv in (["import", export], ["restore", backup, "--rollback", "--yes"]):
        assert printed(ExitCode.OK, *argv, "--dry-run") == [{"op": "put", **item} for item in missing]
        with pytest.raises(SystemExit):
            main([*argv, "-o", "json"])
    assert server.get("/v1/kv/visits").status == 404


def test_the_output_setting_does_not_reach_commands_that_used_to_ignore_it(
    server, capfd, monkeypatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_OUTPUT", "json")
    for argv in (["set-list"], ["map-get", "site", "theme"]):
        assert main([*argv, "--url", url_of(server)]) == ExitCode.OK
    assert capfd.readouterr().out == "admins\ndark"


def test_exit_codes_for_missing_data_and_invalid_arguments(server, capsys) -> None:
    for argv in (["map-get", "site", "none"], ["touch", "none", "--ttl", "15m"]):
        assert main([*argv, "--url", url_of(server)]) == ExitCode.NOT_FOUND
    server.put("/v1/kv/text", b"x")
    assert main(["incr", "text", "--url", url_of(server)]) == ExitCode.CONFLICT
    for argv in (["set-remove", "admins"], ["map-get", "--sum"], ["set-list", "--count"]):
        with pytest.raises(SystemExit):
            main([*argv, "--url", url_of(server)])


def test_set_add_gives_its_members_a_ttl(server: RunningServer, capsys: Captured) -> None:
    assert main(["set-add", "online", "ada", "--url", url_of(server)]) == ExitCode.OK
    assert (
        main(["set-add", "online", "bob", "eve", "bob", "--ttl", "1h", "--url", url_of(server)])
        == ExitCode.OK
    )
    assert capsys.readouterr().out == "added 1\nadded 2\n"
    responses = [server.get(f"/v1/set/online?member={member}") for member in ("ada", "bob", "eve")]
    assert ["kv-expires" in response.headers for response in responses] == [False, True, True]


@pytest.mark.parametrize("flags", [[], ["--ttl", "1h"]])
def test_set_add_writes_nothing_if_a_member_is_too_long(server: RunningServer, flags: list[str]) -> None:
    members = [*map(str, range(699)), "x" * 1_024]
    assert main(["set-add", "many", *members, *flags, "--url", url_of(server)]) == ExitCode.FAILURE
    assert server.get("/v1/set/many?count").json() == {"count": 0}
