"""Approximates Windows by hiding the POSIX modules and signals."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import kvgossip
from kvgossip.__main__ import run
from kvgossip.cli import main
from tests.waiting import DEADLINE_S

HIDE_POSIX = """
import asyncio, os, select, signal, sys
del select.poll, select.POLLIN, select.POLLOUT
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "uvloop"]))
for name in ("SIGCHLD", "SIGHUP", "SIGKILL", "SIGPIPE", "SIGQUIT", "pthread_sigmask", "sigwait"):
    delattr(signal, name)
for name in ("fork", "getuid", "killpg", "register_at_fork"):
    delattr(os, name)
"""
COMMAND = "from kvgossip.__main__ import run; sys.exit(run())"


def without_posix(directory: Path, code: str, *argv: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(Path(kvgossip.__file__).parent.parent)}
    command = [sys.executable, "-c", HIDE_POSIX + code, *argv]
    return subprocess.run(
        command, capture_output=True, text=True, cwd=directory, env=environment, timeout=DEADLINE_S
    )


@pytest.mark.slow
@pytest.mark.parametrize(("flag", "expected"), [("--version", kvgossip.__version__), ("--help", "serve")])
def test_version_and_help_work(tmp_path: Path, flag: str, expected: str) -> None:
    done = without_posix(tmp_path, COMMAND, flag)
    assert (done.returncode, done.stderr) == (0, "")
    assert expected in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "serve --data-dir data",
        f"serve --data-dir data --invitation {'0' * 40}@127.0.0.1:1",
        "demo",
        "bench partition",
        "account add ada --token --read",
    ],
)
def test_unsupported_command_fails_with_one_line_and_leaves_no_files(tmp_path: Path, line: str) -> None:
    done = without_posix(tmp_path, COMMAND, *line.split())
    assert (done.returncode, done.stderr) == (1, f"kvgossip: this command {kvgossip.NEEDS_POSIX}\n")
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_the_client_can_be_imported_and_the_node_says_why_it_cannot(tmp_path: Path) -> None:
    done = without_posix(tmp_path, "from kvgossip import AsyncClient, Client, Node")
    assert done.stderr.endswith(f"ImportError: kvgossip.Node {kvgossip.NEEDS_POSIX}\n")


def test_on_posix_a_bug_keeps_its_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(main, "main", lambda: vars(os.no_such_function))  # type: ignore[attr-defined]
    with pytest.raises(AttributeError):
        run()
