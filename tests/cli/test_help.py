"""``--help``: every command explains each argument and shows an example that its own parser takes."""

import re
import shlex

import pytest

from kvgossip.cli.flags.command_settings import commands_of
from kvgossip.cli.main import GROUPS, build_parser, main
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured, exit_code
from tests.cli.processes import command
from tests.suites import cases
from tests.waiting import DEADLINE_S

PARSER = build_parser()
COMMANDS = {" ".join(path): command for path, command in commands_of(PARSER)}


@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_shows_an_example_that_can_be_run(path: str) -> None:
    _, _, examples = (COMMANDS[path].epilog or "").partition(":")
    assert examples.strip()
    for example in map(str.strip, examples.strip().splitlines()):
        assert example in COMMANDS[path].format_help(), "it is not wrapped, so it can be pasted"
        program, *argv = shlex.split(example)
        assert (program, *PARSER.parse_args(argv).path) == ("kvgossip", *path.split())


@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_and_argument_is_described(path: str) -> None:
    assert len((COMMANDS[path].description or "").split()) > 2
    for action in COMMANDS[path]._actions:
        assert action.help, f"{path}: {action.dest}"


def help_text(capsys: Captured, *argv: str) -> str:
    assert exit_code(*argv) == ExitCode.OK
    return capsys.readouterr().out


@pytest.mark.parametrize("flag", ["--help", "-h"])
def test_the_overview_fits_one_screen_and_points_to_the_full_list(flag: str, capsys: Captured) -> None:
    text = help_text(capsys, flag)
    assert len(text.splitlines()) < 24, "the next prompt needs a line too"
    assert max(map(len, text.splitlines())) <= 80
    assert "`kvgossip help` lists all" in text
    examples = [line.split("  ")[1].split() for line in text.splitlines() if line.startswith("  ")]
    assert 10 <= len(examples) <= 14
    for words in examples:
        PARSER.parse_args(words)


def test_help_lists_every_command_in_its_group(monkeypatch: pytest.MonkeyPatch, capsys: Captured) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    text = help_text(capsys, "help")
    assert max(map(len, text.splitlines())) <= 80
    sections = dict(re.findall(r"^(\S.*):\n((?:  .*\n)+)", text, re.MULTILINE))
    assert list(sections) == ["First steps", *GROUPS]
    for title, names in GROUPS.items():
        assert re.findall(r"^  (\S+) +\S", sections[title], re.MULTILINE) == list(names)
    for line in sections["First steps"].splitlines():
        PARSER.parse_args(line.strip().partition("  ")[0].split()[1:])


@cases(("path", "flags"), [([], []), ([], ["--url", "http://a"]), (["account"], []), (["sim"], [])], quick=1)
def test_a_missing_command_prints_the_commands_and_is_a_usage_error(
    path: list[str], flags: list[str], capsys: Captured
) -> None:
    expected = help_text(capsys, *path, "--help")
    with pytest.raises(SystemExit) as exit_info:
        main([*flags, *path])
    assert (exit_info.value.code, *capsys.readouterr()) == (ExitCode.USAGE, "", expected)


@pytest.mark.slow
def test_a_terminal_that_is_not_utf_8_gets_escapes() -> None:
    with command("help", "batch", env={"PYTHONIOENCODING": "ascii"}) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, err) == (ExitCode.OK, "")
    assert '"key": \\u2026' in out


def test_the_footer_lists_every_exit_code(capsys: Captured) -> None:
    _, _, footer = help_text(capsys, "help").partition("Exit codes:")
    assert {int(code) for code in re.findall(r"\d+", footer)} == set(ExitCode)
