"""Runs commands as real processes that never outlive their test."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.forked_process import ForkedProcess
from tests.waiting import DEADLINE_S

ROOT = Path(__file__).parents[2]


@contextmanager
def command(
    *argv: object, env: Mapping[str, str] | None = None, cwd: Path = ROOT
) -> Iterator[subprocess.Popen[str]]:
    """Run a command. A node is forked, unless ``env`` configures its interpreter."""
    is_forked = argv[:1] == ("serve",) and not any(name.startswith("PYTHON") for name in env or {})
    process = (ForkedProcess if is_forked else subprocess.Popen)(
        [sys.executable, "-m", "kvgossip", *map(str, argv)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=cwd,
        env={**os.environ, **(env or {})},
        preexec_fn=restore_default_signals,
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def restore_default_signals() -> None:
    """Stop ignoring the signals that a process ignores if it was started in the background or by nohup."""
    for signum in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
        signal.signal(signum, signal.SIG_DFL)


def read_until(process: subprocess.Popen[str], text: str) -> str:
    """The first line of stdout that holds ``text``."""
    assert process.stdout is not None
    for line in process.stdout:
        if text in line:
            return line
    raise AssertionError(
        f"the process exited before it printed {text!r}: {process.stderr and process.stderr.read()}"
    )


def signal_and_wait(process: subprocess.Popen[str], signum: signal.Signals) -> int:
    process.send_signal(signum)
    return process.wait(DEADLINE_S)
