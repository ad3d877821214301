"""Tables on a terminal: nothing is cut, whatever the width."""

import os
import struct
import subprocess
import sys
from fcntl import ioctl
from termios import TIOCSWINSZ

import pytest

from kvgossip.terminal.output import print_rows, table_lines
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured
from tests.cli.processes import ROOT
from tests.suites import cases
from tests.waiting import DEADLINE_S

HEADER = ("NODE", "ZONE", "HEALTH")
ROWS = [("n1", "east", "ok"), ("n2", "–", "cannot serve: disk-full, clock-wrong")]


def test_a_table_that_fits_has_a_line_for_each_row() -> None:
    lines = ["NODE  ZONE  HEALTH", "n1    east  ok", "n2    –     cannot serve: disk-full, clock-wrong"]
    assert table_lines(HEADER, ROWS, None) == lines
    assert table_lines(HEADER, ROWS, len(lines[-1])) == lines


def test_the_last_column_is_folded_if_there_is_room() -> None:
    assert table_lines(HEADER, ROWS, 36) == [
        "NODE  ZONE  HEALTH",
        "n1    east  ok",
        "n2    –     cannot serve: disk-full,",
        "            clock-wrong",
    ]


def test_a_long_word_runs_over() -> None:
    assert table_lines(HEADER, [("n1", "east", "ok"), ("n2", "east", "loop-stalled")], 20) == [
        "NODE  ZONE  HEALTH",
        "n1    east  ok",
        "n2    east  loop-stalled",
    ]


def test_a_table_that_is_far_too_wide_has_a_line_for_each_cell() -> None:
    assert table_lines(HEADER, ROWS[:1] * 2, 10) == [
        *("NODE    n1", "ZONE    east", "HEALTH  ok"),
        "",
        *("NODE    n1", "ZONE    east", "HEALTH  ok"),
    ]


def test_names_and_values_need_no_header() -> None:
    rows = [("seed a:1:", "unreachable: nothing listens there"), ("root:", "ab")]
    assert table_lines((), rows, 30) == [
        "seed a:1:  unreachable:",
        "           nothing listens",
        "           there",
        "root:      ab",
    ]
    assert table_lines((), [("root:", "a" * 40)], 30) == ["root:  " + "a" * 40]
    assert table_lines((), [], 80) == []


def test_wide_and_combining_characters_keep_the_columns_aligned() -> None:
    assert table_lines((), [("日本", "1"), ("e\u0301", "2"), ("abcd", "3")], None) == [
        "日本  1",
        "e\u0301     2",
        "abcd  3",
    ]


@pytest.mark.parametrize("width", [10, 40, 80])
def test_no_cell_is_ever_cut(width: int) -> None:
    rows = [("a-long-name.of-a-node.example", "eu-central-1b", "cannot serve: disk-full"), *ROWS]
    printed = " ".join(table_lines(HEADER, rows, width)).split()
    assert {word for row in rows for cell in row for word in cell.split()} <= set(printed)


@cases("argv", [("members",), ("status",), ("check",)], quick=1)
def test_default_tables_fit_an_80_column_terminal(server: RunningServer, argv: tuple[str, ...]) -> None:
    controller, terminal = os.openpty()
    ioctl(terminal, TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
    environment = {name: value for name, value in os.environ.items() if name not in ("COLUMNS", "LINES")}
    url = url_of(server)
    command = [sys.executable, "-m", "kvgossip", *argv, "--url", url]
    result = subprocess.run(command, stdout=terminal, env=environment, cwd=ROOT, timeout=DEADLINE_S)
    lines = os.read(controller, 65_536).decode().splitlines()
    os.close(controller)
    os.close(terminal)
    assert result.returncode == 0
    assert 1 < len(lines) < 24
    assert max(map(len, lines)) <= 80
    assert "…" not in "".join(lines)


def test_plain_lines_do_not_depend_on_the_terminal(monkeypatch: pytest.MonkeyPatch, capfd: Captured) -> None:
    monkeypatch.setenv("COLUMNS", "10")
    print_rows("plain", HEADER, ROWS)
    assert capfd.readouterr().out == "".join("\t".join(row) + "\n" for row in ROWS)
