"""Counters, sets and maps go through exports, comparisons and rewinds as keys do."""

import json
from collections.abc import Iterator

import pytest

from kvgossip.cli.data import diff_engine as comparing
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.api.server import Served, memory_node, serving


@pytest.fixture
def served() -> Iterator[Served]:
    with serving(memory_node()) as served:
        fill(served)
        yield served


@pytest.fixture
def other() -> Iterator[Served]:
    with serving(memory_node()) as served:
        yield served


def url(served: Served) -> str:
    return f"http://127.0.0.1:{served.port}"


def fill(served: Served) -> None:
    served.call("POST", "/v1/kv/visits?add=3")
    served.call("POST", "/v1/set/admins", b'{"add": ["ada", "b\\u00f6b"]}')
    served.call("PATCH", "/v1/map/site", b'{"theme": "dark", "raw": {"base64": "/w=="}, "on": true}')
    served.call("POST", "/v1/map/site?field=hits&add=2")
    served.call("PUT", "/v1/set/over?member=x")
    served.call("DELETE", "/v1/set/over")


def state(served: Served) -> list[object]:
    site = served.get("/v1/map/site").json()["fields"]
    return [served.get("/v1/kv/visits").body, served.get("/v1/set/admins").json()["members"], site]


def test_an_export_gives_another_node_the_same_sets_and_maps(
    served, other, tmp_path, capsys, monkeypatch
) -> None:
    monkeypatch.setattr(comparing, "PAUSE_S", 0.0)
    file = tmp_path / "export"
    assert main(["export", "--to", str(file), "--url", url(served)]) == ExitCode.OK
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    assert [line["kind"] for line in lines] == ["kv", "set", "set", "map", "map", "map", "map"]
    assert main(["import", str(file), "--url", url(other)]) == ExitCode.OK
    assert state(other) == state(served)
    assert main(["diff", str(file), url(other)]) == ExitCode.OK
    assert main(["diff", url(served), url(other)]) == ExitCode.OK
    assert main(["import", str(file), "--url", url(other)]) == ExitCode.OK
    assert "put 0 keys" in capsys.readouterr().out
    other.call("DELETE", "/v1/set/admins?member=ada")
    assert main(["diff", url(served), url(other)]) == ExitCode.CONFLICT
    assert capsys.readouterr().out == "only-A\tset\tadmins\tada\n"


def test_a_rewind_brings_back_what_was_in_sets_maps_and_numbers(served, tmp_path, capsys) -> None:
    file, before = str(tmp_path / "backup"), state(served)
    assert main(["backup", file, "--url", url(served)]) == ExitCode.OK
    assert main(["backup", "--verify", file]) == ExitCode.OK
    assert "1 kv key, 0 mv keys, 6 elements of sets and maps, 1 deleted" in capsys.readouterr().out
    served.call("POST", "/v1/kv/visits?add=5")
    served.call("POST", "/v1/set/admins", b'{"add": ["eve"], "remove": ["ada"]}')
    served.call("DELETE", "/v1/map/site")
    assert state(served) != before
    assert main(["restore", file, "--rewind", "--url", url(served)]) == ExitCode.OK
    assert state(served) == before


def test_elements_that_ended_with_their_set_are_not_in_the_state_of_a_backup(served, tmp_path) -> None:
    file = str(tmp_path / "backup")
    assert served.call("POST", "/v1/set/admins?ttl=0.05").status == 204
    assert main(["backup", file, "--url", url(served)]) == ExitCode.OK
    while served.get("/v1/set/admins").json()["members"]:
        pass
    served.call("PUT", "/v1/set/admins?member=eve")
    assert main(["restore", file, "--rewind", "--kind", "set", "--url", url(served)]) == ExitCode.OK
    assert served.get("/v1/set/admins").json()["members"] == []


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("argv", "printed"),
    [
        (["add", "visits", "-4"], "-1\n"),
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
)
def test_commands_for_sets_and_maps(served, capfd, argv, printed) -> None:
    assert main([*argv, "--url", url(served)]) == ExitCode.OK
    assert capfd.readouterr().out == printed


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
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
        ("delete --prefix vis --dry-run", ["visits"]),
    ],
)
def test_listings_can_be_printed_as_json(served, capfd, argv, document) -> None:
    assert main([*argv.split(), "-o", "json", "--url", url(served)]) == ExitCode.OK
    assert json.loads(capfd.readouterr().out) == document


def test_differences_and_dry_runs_can_be_printed_as_json(served, tmp_path, capfd, monkeypatch) -> None:
    def printed(code: ExitCode, *argv: str) -> object:
        capfd.readouterr()
        assert main([*argv, "-o", "json"]) == code
        return json.loads(capfd.readouterr().out)

    monkeypatch.setenv("KVGOSSIP_URL", url(served))
    export, backup = str(tmp_path / "export"), str(tmp_path / "backup")
    assert main(["export", "--to", export]) == main(["backup", backup]) == ExitCode.OK
    assert printed(ExitCode.OK, "diff", export) == []
    served.call("DELETE", "/v1/kv/visits")
    served.call("DELETE", "/v1/set/admins?member=ada")
    missing = [{"kind": "kv", "key": "visits"}, {"kind": "set", "key": "admins", "member": "ada"}]
    assert printed(ExitCode.CONFLICT, "diff", export) == [{"difference": "only-A", **one} for one in missing]
    for argv in (["import", export], ["restore", backup, "--rewind"]):
        assert printed(ExitCode.OK, *argv, "--dry-run") == [{"op": "put", **one} for one in missing]
        with pytest.raises(SystemExit):
            main([*argv, "-o", "json"])
    assert served.get("/v1/kv/visits").status == 404


def test_the_output_setting_does_not_reach_commands_that_used_to_ignore_it(
    served, capfd, monkeypatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_OUTPUT", "json")
    for argv in (["set-list"], ["map-get", "site", "theme"]):
        assert main([*argv, "--url", url(served)]) == ExitCode.OK
    assert capfd.readouterr().out == "admins\ndark"


def test_what_is_not_there_has_its_exit_code(served, capsys) -> None:
    for argv in (["map-get", "site", "none"], ["touch", "none", "--ttl", "15m"]):
        assert main([*argv, "--url", url(served)]) == ExitCode.NOT_FOUND
    served.put("/v1/kv/text", b"x")
    assert main(["add", "text", "--url", url(served)]) == ExitCode.CONFLICT
    for argv in (["set-remove", "admins"], ["map-get", "--sum"], ["set-list", "--count"]):
        with pytest.raises(SystemExit):
            main([*argv, "--url", url(served)])


def test_set_add_gives_its_members_a_ttl(served: Served, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["set-add", "online", "ada", "--url", url(served)]) == ExitCode.OK
    assert (
        main(["set-add", "online", "bob", "eve", "bob", "--ttl", "1h", "--url", url(served)]) == ExitCode.OK
    )
    assert capsys.readouterr().out == "added 1\nadded 2\n"
    answers = [served.get(f"/v1/set/online?member={member}") for member in ("ada", "bob", "eve")]
    assert ["kv-expires" in answer.headers for answer in answers] == [False, True, True]


@pytest.mark.parametrize("flags", [[], ["--ttl", "1h"]])
def test_set_add_writes_nothing_if_a_member_is_too_long(served: Served, flags: list[str]) -> None:
    members = [*map(str, range(699)), "x" * 1_024]
    assert main(["set-add", "many", *members, *flags, "--url", url(served)]) == ExitCode.FAILURE
    assert served.get("/v1/set/many?count").json() == {"count": 0}
