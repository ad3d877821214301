"""``kvgossip history``: its table, diffs, policies and purges."""

import json
import re
from base64 import b64decode

import pytest

from kvgossip import Client, Version
from kvgossip.cli.history import versions as table
from kvgossip.cli.history.times import format_target, since_text, to_text
from kvgossip.cli.history.versions import ShortIds, print_table
from kvgossip.client.history.results import VersionState
from kvgossip.errors import EncodingError
from kvgossip.replica.history.recorder import HistoryRecorder
from kvgossip.service.history.parsing import matches_dot
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.terminal.output import display_width
from tests.cli.commands import Captured, RunWithOutput, cells
from tests.cli.terminal import on_terminal
from tests.client.timestamps import moment
from tests.suites import cases


def test_prefix_is_listed_newest_first_with_escaped_values(kv: Client, run: RunWithOutput) -> None:
    values = [b"\xff\x00", "\x1b[2J\nx", "y" * 5_000, "z" * 20_000, "(deleted)"]
    for index, value in enumerate(values):
        kv.set(f"c/{index % 2}", value)
    kv.delete("c/1")
    code, out, err = run("history", "--prefix", "c/")
    header, *rows = cells(out)
    assert (code, err, header) == (
        0,
        "",
        ["TIME (UTC)", "ACCOUNT", "NODE", "KEY", "CHANGE", "VERSION", "STATE"],
    )
    assert [[*row[3:5], *row[6:]] for row in rows] == [
        ["c/1", "(deleted)", "current"],
        ["c/0", '"(deleted)"', "current"],
        ["c/1", "(text/plain, 20,000 bytes)"],
        ["c/0", "y" * 59 + "…"],
        ["c/1", r"\x1b[2J\nx"],
        ["c/0", "(binary, 2 bytes)"],
    ]
    assert all(row[1:3] == ["anonymous", "n1"] and re.fullmatch(r"\w{4}…-\d+", row[5]) for row in rows)
    listed = json.loads(run("history", "--prefix", "c/", "-o", "json")[1])
    assert [item["value"] for item in listed[1:5]] == values[:0:-1]
    assert b64decode(listed[5]["value_base64"]) == values[0]
    assert run("history", "c/1", "-o", "plain")[1].splitlines()[1].split("\t")[3] == values[3]
    assert rows[0][5] in run("history", "c/1", "--since", rows[0][0])[1]


def test_versions_without_a_record_of_their_own_are_described(kv: Client, run: RunWithOutput) -> None:
    kv.set("late/n", 1)
    kv.history.enable("late/", keep="1d")
    kv.counter("late/n").add()
    kv.set("late/n", 7)
    _, _, snapshot, late = cells(run("history", "late/n")[1])
    assert (snapshot[3], snapshot[5], late[1:4]) == (
        "2",
        "incremented or touched",
        ["unknown", "unknown", "1"],
    )
    assert "-2\n+7\n" in run("history", "late/n", "--diff")[1]


def test_short_ids_grow_when_writer_ids_share_a_prefix(capfd: Captured) -> None:
    def version(dot: str) -> Version:
        return Version("k", dot, "0.0", "unknown", "write", "n1", "ada", (), body=b"")

    first, other = version("31c9f0a2b7d84e15-88"), version("31c9f1a2b7d84e15-88")
    assert ShortIds([first.id])(first.id) == "31c9…-88"
    print_table([first, other], has_keys=False)
    assert cells(capfd.readouterr().out)[2] == [
        *("1970-01-01 00:00:00", "ada", "n1", '""', "31c9f1…-88", "unknown if replaced or lost")
    ]


def test_each_shortened_version_names_only_its_own_dot() -> None:
    counters = ("88", "203011", "1885683011451203011", "1885683011459203011", "1885683011451000012")
    dots = [f"1cd7f0a2b7d84e15-{counter}" for counter in counters]
    assert ShortIds(dots[2:3])(dots[2]) == "1cd7…-…203011"
    for dot in dots:
        name = ShortIds(dots)(dot)
        for text in (name, name.replace("…", "...")):
            assert [item for item in dots if matches_dot(to_text(text), item)] == [dot]


@pytest.mark.parametrize(
    ("width", "has_keys", "line_count"), [(80, False, 4), (80, True, 8), (120, False, 4), (120, True, 4)]
)
@pytest.mark.parametrize("filler", ["x", "設"])
def test_the_table_fits_the_terminal(
    capfd: Captured,
    monkeypatch: pytest.MonkeyPatch,
    width: int,
    has_keys: bool,
    line_count: int,
    filler: str,
) -> None:
    monkeypatch.setattr(table, "terminal_width", lambda: width)
    states: tuple[VersionState, ...] = ("current", "lost", "unknown")
    versions = [
        Version(
            "config/db/host",
            f"1cd7f0a2b7d84e15-188568301145120301{index}",
            "0.0",
            state,
            "write",
            "alpha",
            None,
            (),
            body=filler.encode() * 100,
        )
        for index, state in enumerate(states)
    ]
    assert print_table(versions, has_keys=has_keys) == versions
    out = capfd.readouterr().out
    assert (len(out.splitlines()), max(map(display_width, out.splitlines())) <= width) == (line_count, True)
    assert all(
        text in out for text in ("STATE", "1cd7…-…203011", "lost", filler * (11 // display_width(filler)))
    )
    assert ("config/db/host" in out) == has_keys


def test_a_diff_is_against_the_parent_even_if_that_is_filtered_out(kv: Client, run: RunWithOutput) -> None:
    shared = "line\n" * 1_000
    kv.set("c/a", f"{shared}old\n")
    since = moment().isoformat()
    kv.set("c/a", f"{shared}\x1bnew", type="text/html")
    kv.set("c/b", b"\xff")
    kv.delete("c/b")
    deleted, created, changed = run("history", "--prefix", "c/", "--since", since, "--diff")[1].split("\n\n")
    assert deleted.splitlines()[2:] == ["+++ /dev/null", "-(binary, 1 byte)"]
    assert created.splitlines()[1] == "--- /dev/null"
    lines = changed.splitlines()
    assert lines[1] == "content type: text/plain -> text/html"
    assert lines[4:] == [
        "@@ -998,4 +998,4 @@",
        *[" line"] * 3,
        "-old",
        r"+\x1bnew",
        r"\ No newline at end of value",
    ]


def test_policies_are_set_and_listed(kv: Client, run: RunWithOutput) -> None:
    assert "90m, at most 5" in run("history", "--keep=1h30m", "--versions=5", "--all", "--mv")[1]
    assert "30d, at most 7" in run("history", "--versions", "7", "--prefix", "c/", "--yes")[1]
    assert "expire as scheduled" in run("history", "--keep", "off", "--prefix", "c/x/")[1]
    assert "nothing was changed" in run("history", "--keep", "off", "--prefix", "d/")[1]
    assert [row[:4] for row in cells(run("history")[1])[1:]] == [
        ["c/", "kv", "30d", "7"],
        ["c/x/", "kv", "off", "-"],
        ["(all keys)", "mv", "90m", "5"],
    ]
    assert [item["keep_ms"] for item in json.loads(run("history", "--mv", "-o", "json")[1])] == [5_400_000]


@pytest.mark.parametrize(
    ("argv", "reason"),
    [
        (["--prefix", "d/"], "`kvgossip history --keep 30d --prefix d/`"),
        (["--mv", "--prefix", "c/"], "multi-value keys"),
        (["--prefix", "c"], "no versions"),
        (["--conflicts"], "no lost writes"),
    ],
)
def test_an_empty_listing_says_why(kv: Client, run: RunWithOutput, argv: list[str], reason: str) -> None:
    code, out, err = run("history", *argv)
    assert (code, out) == (ExitCode.OK, "")
    assert reason in err


def test_a_key_without_versions_is_not_found_but_an_empty_selection_is_no_error(
    kv: Client, run: RunWithOutput
) -> None:
    kv.set("c/a", 1)
    for flags in ([], ["--conflicts"], ["--since", moment().isoformat()]):
        assert run("history", "c/a", *flags)[0] == ExitCode.OK
        code, out, err = run("history", "c/", *flags)
        assert (code, out, "use --prefix" in err) == (ExitCode.NOT_FOUND, "", True)
    code, _, err = run("history", "other")
    assert (code, "off for other" in err) == (ExitCode.NOT_FOUND, True)


@cases(
    "argv",
    [
        "history {}a",
        "history --prefix {}",
        "history --purge {}a",
        "revert {}a --to 1s",
        "revert --prefix {} --to 1s",
    ],
    quick=2,
)
def test_a_policy_for_the_other_type_of_key_is_mentioned(kv: Client, run: RunWithOutput, argv: str) -> None:
    kv.mv.history.enable("m/", keep="1d")
    assert "add --mv" in run(*argv.format("m/").split())[2]
    assert "leave out --mv" in run(*argv.format("c/").split(), "--mv")[2]
    assert "--mv" not in run(*argv.format("other/").split())[2]


@pytest.mark.slow
def test_a_purge_of_an_unknown_name_warns_first(kv: Client) -> None:
    code, output = on_terminal("history", "--purge", "c/pasword")
    assert (code, b"no versions of c/pasword" in output.splitlines()[0]) == (ExitCode.OK, True)
    assert b"purged the values" not in output


def test_a_purge_leaves_no_other_type_unless_it_is_chosen(kv: Client, run: RunWithOutput) -> None:
    kv.mv.history.enable("c/", keep="1d")
    kv.set("c/password", "hunter2")
    kv.mv.set("c/password", "hunter2")

    def kept() -> list[bool]:
        return ["hunter2" in run("history", "c/password", *flags)[1] for flags in ((), ("--mv",))]

    for flags in ((), ("--mv",)):
        assert run("history", "--purge", "c/password", *flags)[0] == ExitCode.CONFLICT
    assert kept() == [True, True]
    assert run("history", "--purge", "c/password", "--types", "mv")[0] == ExitCode.OK
    assert kept() == [True, False]


def test_purge_warns_about_remaining_copies(kv: Client, run: RunWithOutput) -> None:
    kv.set("c/password", "hunter2")
    kv.set("c/password", "changed")
    _, _, err = run("history", "--purge", "c/password")
    assert "unchanged" in err
    assert "backups" in err
    assert "no versions" not in err
    assert [row[3] for row in cells(run("history", "c/password")[1])[1:]] == ["(purged)"] * 2
    assert "hunter2" not in run("history", "c/password", "--diff")[1]


def test_an_unrecorded_delete_is_reported(
    kv: Client, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise EncodingError("a damaged record")

    for name in "abcd":
        kv.set(f"c/{name}", 1)
    assert run("delete", "c/a") == (ExitCode.OK, "", "")
    monkeypatch.setattr(HistoryRecorder, "_record_write", fail)
    assert "delete of c/b" in run("delete", "c/b")[2]
    assert "of 2 keys" in run("delete", "--prefix", "c/", "--yes")[2]


@cases(
    ("argv", "message"),
    [
        ("history a --prefix b", "no KEY"),
        ("history --keep 30d", "--keep requires --prefix"),
        ("history a --versions 3", "--versions requires --prefix"),
        ("history --keep soon --prefix a", "not a duration"),
        ("history --keep off --versions 3 --prefix a", "cannot be combined"),
        ("history --keep 1d --prefix a --diff", "--keep cannot be combined with --diff"),
        ("history --purge a --keep 1d", "--purge cannot be combined with --keep"),
        ("history --purge --prefix a", "one KEY"),
        ("history a --mv --conflicts", "siblings"),
        ("history a --since soon", "is not a time"),
        ("history --keep 30 --prefix a", "needs a unit"),
        ("history a --since 1.5", "needs a unit"),
        ("revert a --to 30", "needs a unit"),
        ("history --prefix", "--prefix needs a value"),
        ("revert --to 10m --prefix", "--prefix needs a value"),
        ("revert a --to 31-4", "such as 31c9-88"),
        ("history --keep 9999d --prefix a", "kvgossip: --keep must be"),
        ("history --keep 1d --versions 10001 --prefix a", "kvgossip: --versions must be"),
        ("revert c/a --to 1s --ttl 1h", "kvgossip: --ttl applies only"),
        ("revert c/a --to 2999-01-01T00:00Z", "in the future"),
        ("revert --prefix c/ --to 31c9-88", "one key"),
        ("revert a", "--to"),
        ("revert a --to soon", "or a time"),
        ("revert --to 10m", "specify a KEY"),
        ("revert --prefix a/ --to 10m --ttl 1h", "single key"),
        ("revert --prefix a/ --to 2026-12-26 10:04:11", "in quotes"),
    ],
    quick=3,
)
def test_contradictory_flags_are_a_usage_error(
    kv: Client, run: RunWithOutput, argv: str, message: str
) -> None:
    code, _, err = run(*argv.split())
    assert (code, message in err.splitlines()[-1]) == (ExitCode.USAGE, True)


def test_a_time_from_the_table_is_in_utc_and_covers_its_whole_second() -> None:
    assert since_text("2026-12-26 10:04:11") == "2026-12-26T10:04:11.000Z"
    assert to_text("2026-12-26 10:04:11 UTC") == "2026-12-26T10:04:11.999Z"
    assert to_text("2026-12-26 10:04") == "2026-12-26T10:04:00.000Z"
    assert all(to_text(text) == text for text in ("10m", "31c9…-88", "2026-12-26T10:04:11+01:00"))


def test_the_printed_target_of_a_revert_keeps_its_milliseconds():
    for at_ms, instant in ((1_798_360_200_063, "08:30:00.063Z"), (1_798_360_200_999, "08:30:00.999Z")):
        assert to_text(f"{format_target(at_ms)} UTC") == f"2026-12-27T{instant}"
