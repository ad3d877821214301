"""``kvgossip revert``: its reports, exit codes and confirmation."""

import json
import re
import sys

import pytest

from kvgossip import Client
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.history import revert
from kvgossip.service.history import revert as revert_page
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import RunWithOutput, cells
from tests.cli.terminal import on_terminal
from tests.client.timestamps import moment


@pytest.mark.parametrize("ellipsis", ["…", "...", ""])
def test_a_version_from_the_table_is_restored(kv: Client, run: RunWithOutput, ellipsis: str) -> None:
    kv.set("c/a", "old")
    kv.set("c/a", "new")
    version = cells(run("history", "c/a")[1])[2][4].replace("…", ellipsis)
    assert run("revert", "c/a", "--to", version, "--dry-run")[1].endswith(": would restore c/a\n")
    assert kv.get("c/a") == "new"
    assert run("revert", "c/a", "--to", version, "--ttl", "1h")[1].endswith(": restored c/a\n")
    entry = kv.get_entry("c/a")
    assert entry is not None
    assert (entry.value, bool(entry.expires_ms)) == ("old", True)


def test_a_name_without_versions_is_not_found(kv: Client, run: RunWithOutput) -> None:
    kv.set("c/db/host", 1)
    code, out, err = run("revert", "c/db", "--to", moment().isoformat())
    assert (code, out) == (ExitCode.NOT_FOUND, "")
    assert "no version" in err
    assert "use --prefix" in err


def test_rejected_revert_is_explained_with_a_remedy(
    kv: Client, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    kv.set("c/a", 1, ttl=60)
    code, _, err = run("revert", "c/a", "--to", "1d")
    assert (code, err.startswith("kvgossip: cannot revert to ")) == (ExitCode.CONFLICT, True)
    version = kv.history.versions("c/a")[0].id
    monkeypatch.setattr(Caller, "wall_ms", lambda _: int(moment().timestamp() * 1_000) + 120_000)
    code, _, err = run("revert", "c/a", "--to", version)
    assert (code, err.count("expired"), "--ttl" in err) == (ExitCode.CONFLICT, 1, True)


@pytest.mark.parametrize("keys", ["c/a", "--prefix=c/"])
def test_a_dry_run_shows_the_version_to_restore(kv: Client, run: RunWithOutput, keys: str) -> None:
    kv.set("c/a", "old")
    to = moment().isoformat()
    kv.set("c/a", "new")
    version = cells(run("history", "c/a")[1])[2][4]
    output = cells(run("revert", keys, "--to", to, "--dry-run")[1])
    assert output[:-1] == [["ACTION", "KEY", "VERSION"], ["restore", "c/a", version]]


def test_keys_that_were_not_in_the_preview_are_named(
    kv: Client, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    def confirm(_: str) -> bool:
        kv.batch().set("c/b", 2).set("c/new", 2).run()
        return True

    kv.batch().set("c/a", 1).set("c/b", 1).run()
    to = moment().isoformat()
    kv.set("c/a", 2)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr("kvgossip.terminal.output.confirm", confirm)
    err = run("revert", "--prefix", "c/", "--to", to)[2]
    assert re.findall(r"also (\w+ \S+),", err) == ["restored c/b", "deleted c/new"]


def test_the_time_of_a_row_includes_its_version(kv: Client, run: RunWithOutput) -> None:
    kv.set("c/a", "first")
    code, out, _ = run("revert", "c/a", "--to", cells(run("history", "c/a")[1])[1][0])
    assert (code, out.endswith("UTC: nothing to change\n"), kv.get("c/a")) == (ExitCode.OK, True, "first")


def test_skipped_and_failed_keys_are_listed(
    kv: Client, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    unreachable = ["n2", "n3"]

    async def synchronize(_: object) -> list[str]:
        return unreachable

    kv.batch().set("c/counter", 1).set("c/deleted", 1).set("c/e/expired", 1, ttl=3_600).run()
    kv.sets["c/set"].add("x")
    to = moment().isoformat()
    kv.batch().delete("c/deleted").delete("c/e/expired").set("c/new", 1).run()
    kv.counter("c/counter").add()
    monkeypatch.setattr(revert, "synchronize", synchronize)
    monkeypatch.setattr(Caller, "wall_ms", lambda _: int(moment().timestamp() * 1_000) + 7_200_000)
    code, out, _ = run("revert", "--prefix", "c/", "--to", to, "--dry-run", "-o", "json")
    actions = [item["action"] for item in json.loads(out)["keys"]]
    assert actions == ["incremented", "restore", "expired", "delete"]
    assert (code, kv.get("c/new")) == (ExitCode.FAILURE, 1)
    code, out, err = run("revert", "--prefix", "c/", "--yes", "--to", to)
    assert code == ExitCode.FAILURE
    assert [row[:2] for row in cells(out)[1:-1]] == [["failed", "c/counter"], ["skipped", "c/e/expired"]]
    assert all(part in out for part in ("restored 1", "deleted 1", "skipped 1", "revert 1 key", "2 members"))
    assert "n2, n3" in err
    assert "set c/set" in err
    assert run("revert", "--prefix", "c/e/", "--yes", "--to", to)[0] == ExitCode.FAILURE, "members are down"
    unreachable.clear()
    assert run("revert", "--prefix", "c/e/", "--yes", "--to", to)[0] == ExitCode.OK, (
        "a skipped key is no failure"
    )


def test_deleted_data_of_other_types_is_named_and_fails_the_revert(kv: Client, run: RunWithOutput) -> None:
    kv.mv.history.enable("c/", keep="1d")
    kv.mv.set("c/d/doc", 1)
    kv.sets["c/admins"].add("ada")
    to = moment().isoformat()
    kv.mv.delete("c/d/doc")
    kv.sets["c/admins"].clear()
    code, out, err = run("revert", "--prefix", "c/", "--yes", "--to", to)
    assert (code, "2 changed keys" in out) == (ExitCode.FAILURE, True)
    assert "with --mv" in err
    assert "set c/admins" in err
    assert run("revert", "--prefix", "c/d/", "--yes", "--to", to, "--mv")[0] == ExitCode.OK
    assert run("revert", "--prefix", "c/d/", "--yes", "--to", to)[0] == ExitCode.OK


def test_a_time_beyond_the_retention_period_fails(
    kv: Client, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    to = moment()
    monkeypatch.setattr(Caller, "wall_ms", lambda _: int(to.timestamp() * 1_000) + 31 * 86_400_000)
    code, _, err = run("revert", "--prefix", "c/", "--yes", "--to", to.isoformat())
    assert (code, "is beyond" in err) == (ExitCode.FAILURE, True)


def test_a_confirmed_revert_goes_to_the_time_of_its_preview(
    kv: Client, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the question is open, the node's clock advances, so that ``1h`` would name another time."""
    kv.set("c/a", "old")
    clock_ms = [int(moment().timestamp() * 1_000) + 3_600_000]
    kv.set("c/a", "new")

    def confirm(_: str) -> bool:
        clock_ms[0] += 3_600_000
        return True

    monkeypatch.setattr(Caller, "wall_ms", lambda _: clock_ms[0])
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr("kvgossip.terminal.output.confirm", confirm)
    code, _, err = run("revert", "--prefix", "c/", "--to", "1h")
    assert (code, "would restore 1 key" in err, kv.get("c/a")) == (ExitCode.OK, True, "old")


@pytest.mark.slow
def test_revert_asks_for_confirmation_on_a_terminal(kv: Client) -> None:
    to = moment().isoformat()
    kv.set("c/a", 1)
    code, output = on_terminal("revert", "--prefix", "c/", "--to", to, typed="n\n")
    assert (code, kv.get("c/a")) == (ExitCode.FAILURE, 1)
    assert b"1 key? [y/N]" in output


def test_an_interrupted_revert_says_how_to_continue(
    kv: Client, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise OperationError(Reason.NOT_READY, "the node is stopping")

    to = moment().isoformat(timespec="milliseconds").replace("+00:00", "Z")
    kv.set("c/a", 1)
    monkeypatch.setattr(revert_page, "PAGE_TIME_LIMIT_S", 0)
    monkeypatch.setattr(revert_page.RevertPage, "_report_keys_without_records", fail)
    code, _, err = run("revert", "--prefix", "c/", "--yes", "--to", to)
    assert code == ExitCode.UNHEALTHY
    assert f"--to {to}\n" in err
