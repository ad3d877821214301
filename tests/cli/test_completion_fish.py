"""The fish completion script offers every command, flag and value, when run in a real fish."""

import shutil
import subprocess
from pathlib import Path

import pytest

from kvgossip.cli.flags.command_settings import commands_of
from kvgossip.cli.main import build_parser, main
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured

pytestmark = pytest.mark.skipif(not shutil.which("fish"), reason="needs fish")


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("home")


@pytest.fixture
def script(capfd: Captured) -> str:
    assert main(["completion", "fish"]) == ExitCode.OK
    return capfd.readouterr().out


def complete(script: str, home: Path, *lines: str, directory: Path | None = None) -> list[dict[str, str]]:
    """Return fish's completions for each line, with their descriptions."""
    queries = "".join(f"complete -C {line!r}; echo ---\n" for line in lines)
    program = home / "queries.fish"  # the script is too long for an argument
    program.write_text(f"{script}\n{queries}")
    result = subprocess.run(
        ["fish", "--no-config", program],
        capture_output=True,
        text=True,
        check=True,
        cwd=directory,
        env={"HOME": str(home), "PATH": "/usr/bin:/bin"},
    )
    assert result.stderr == ""
    responses = result.stdout.split("---\n")[:-1]
    return [dict((f"{offer}\t".split("\t")[:2]) for offer in response.splitlines()) for response in responses]


@pytest.mark.slow
def test_every_command_and_every_flag_is_offered(script: str, home: Path) -> None:
    commands = dict(commands_of(build_parser()))
    queries = [f"kvgossip {' '.join(path)} --" for path in commands]
    for (path, command), offers in zip(commands.items(), complete(script, home, *queries), strict=True):
        flags = {flag for action in command._actions for flag in action.option_strings}
        assert offers.keys() == {flag for flag in flags if flag.startswith("--")}, path
        assert all(offers.values())
    first, second = complete(script, home, "kvgossip ", "kvgossip sim ")
    assert first.keys() == {path[0] for path in commands} | {"gc"}
    assert second.keys() == {path[1] for path in commands if path[0] == "sim"}


def test_flag_values_and_file_names_are_completed(script: str, home: Path, tmp_path: Path) -> None:
    (tmp_path / "a-file").touch()
    (tmp_path / "folder").mkdir()
    lines = {
        "kvgossip mem": {"members"},
        "kvgossip --url http://a mem": {"members"},
        "kvgossip gc --out": {"--output"},
        "kvgossip get -o ": {"table", "json", "plain"},
        "kvgossip completion f": {"fish"},
        "kvgossip help mem": {"members"},
        "kvgossip batch a": {"a-file"},
        "kvgossip serve --data-dir f": {"folder/"},
        "kvgossip get --url ": set(),
        "kvgossip get sim --res": {"--resolve"},
    }
    offered = complete(script, home, *lines, directory=tmp_path)
    assert [set(offers) for offers in offered] == list(lines.values())
