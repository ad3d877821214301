"""Runs commands in the test's own process, against a loopback node."""

import re
from collections.abc import Callable, Mapping
from subprocess import CompletedProcess

import pytest

from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, url_of
from tests.cli.in_process import run_in_process

Captured = pytest.CaptureFixture[str]
Run = Callable[..., int]
RunWithOutput = Callable[..., tuple[int, str, str]]


def exit_code(*argv: object) -> int:
    """Run a command, and leave its output to ``capsys`` or ``capfd``."""
    try:
        return main([str(word) for word in argv])
    except SystemExit as error:  # from argparse
        return int(error.code or 0)


def run_at(server: RunningServer, *argv: object) -> int:
    return exit_code(*argv, "--url", url_of(server))


def result_at(
    server: RunningServer, *argv: object, env: Mapping[str, str] | None = None
) -> CompletedProcess[str]:
    return run_in_process(*argv, "--url", url_of(server), env=env)


def output(server: RunningServer, *argv: object) -> tuple[int, str]:
    """Return the exit code, and both streams without line wrapping."""
    done = result_at(server, *argv)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


def successful_output(server: RunningServer, *argv: object) -> str:
    code, text = output(server, *argv)
    assert code == ExitCode.OK, text
    return text


@pytest.fixture
def run_at_server(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Make ``server`` the default node of all commands."""
    monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
    return exit_code


def printed(capfd: Captured, *argv: str) -> dict[str, str]:
    """The lines of ``--print-config`` that set a key: the value and its source, by key."""
    capfd.readouterr()
    assert main([*argv, "--print-config"]) == ExitCode.OK
    return dict(line.split(" = ", 1) for line in capfd.readouterr().out.splitlines() if " = " in line)


def settings_error(capfd: Captured, *argv: str) -> str:
    capfd.readouterr()
    assert main([*argv, "--print-config"]) == ExitCode.USAGE
    return capfd.readouterr().err


def cells(text: str) -> list[list[str]]:
    return [re.split(r" {2,}", line) for line in text.splitlines()]
