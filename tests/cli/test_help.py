"""``--help``: every command explains each argument and shows an example that its own parser takes."""

import re
import shlex

import pytest

from kvgossip.cli.flags.command_settings import commands_of
from kvgossip.cli.main import GROUPS, build_parser, main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.cli.processes import command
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
def test_every_command_says_what_it_does(path: str) -> None:
    assert len((COMMANDS[path].description or "").split()) > 2


@pytest.mark.parametrize("path", COMMANDS)
def test_every_argument_says_what_it_is(path: str) -> None:
    for action in COMMANDS[path]._actions:
        assert action.help, f"{path}: {action.dest}"


def test_the_overview_has_first_steps_and_then_every_command_in_its_group(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    parser = build_parser()
    text = parser.format_help()
    assert max(map(len, text.splitlines())) <= 80
    sections = dict(re.findall(r"^(\S.*):\n((?:  .*\n)+)", text, re.MULTILINE))
    assert list(sections) == ["First steps", *GROUPS]
    for title, names in GROUPS.items():
        assert re.findall(r"^  (\S+) +\S", sections[title], re.MULTILINE) == list(names)
    for line in sections["First steps"].splitlines():
        parser.parse_args(line.strip().partition("  ")[0].split()[1:])


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("path", "flags"), [([], []), ([], ["--url", "http://a"]), (["account"], []), (["sim"], [])]
)
def test_a_missing_command_prints_the_commands_and_is_a_usage_error(
    path: list[str], flags: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["help", *path]) == ExitCode.OK
    expected = capsys.readouterr().out
    with pytest.raises(SystemExit) as exit_info:
        main([*flags, *path])
    assert (exit_info.value.code, *capsys.readouterr()) == (ExitCode.USAGE, "", expected)


def test_abbreviated_flag_is_rejected() -> None:
    with pytest.raises(SystemExit) as exit_info:
        build_parser().parse_args(["get", "key", "--ur", "http://a"])
    assert exit_info.value.code == ExitCode.USAGE


@pytest.mark.long
def test_a_terminal_that_is_not_utf_8_gets_escapes() -> None:
    with command("help", "batch", env={"PYTHONIOENCODING": "ascii"}) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, err) == (ExitCode.OK, "")
    assert '"key": \\u2026' in out


def test_the_footer_lists_every_exit_code() -> None:
    _, _, footer = PARSER.format_help().partition("Exit codes:")
    assert {int(code) for code in re.findall(r"\d+", footer)} == set(ExitCode)
