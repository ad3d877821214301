"""Runs a command on a pseudo-terminal."""

import os
import pty
import subprocess
import sys
from collections.abc import Mapping, Sequence
from threading import Timer

from tests.cli.processes import ROOT
from tests.waiting import DEADLINE_S


def on_terminal(*argv: str, typed: str = "", env: Mapping[str, str] | None = None) -> tuple[int, bytes]:
    """Type ``typed``, and return the exit code and all terminal output, including the echo."""
    terminal, child_end = pty.openpty()
    try:
        process = subprocess.Popen(
            [sys.executable, "-m", "kvgossip", *argv],
            stdin=child_end,
            stdout=child_end,
            stderr=child_end,
            cwd=ROOT,
            env={**os.environ, **(env or {})},
        )
        os.close(child_end)
        if typed:  # under gVisor, an empty write blocks forever
            os.write(terminal, typed.encode())
        output = b"".join(iter(lambda: _read(terminal), b""))
        return process.wait(DEADLINE_S), output.replace(b"\r\n", b"\n")
    finally:
        os.close(terminal)


def conversation(*argv: str, answers: Sequence[tuple[bytes, bytes]]) -> tuple[int, bytes]:
    """Like ``on_terminal``, but type each answer once its prompt appears.

    The command runs in a new session, so it cannot prompt on the terminal of the test run.
    """
    terminal, child_end = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "kvgossip", *argv],
        stdin=child_end,
        stdout=child_end,
        stderr=child_end,
        cwd=ROOT,
        start_new_session=True,
    )
    os.close(child_end)
    watchdog = Timer(DEADLINE_S, process.kill)
    watchdog.start()
    output = b""
    try:
        for question, answer in answers:
            while question not in output:
                chunk = _read(terminal)
                assert chunk, f"{question!r} was not asked: {output!r}"
                output += chunk
            os.write(terminal, answer + b"\n")
            output = b""
        output = b"".join(iter(lambda: _read(terminal), b""))
        return process.wait(DEADLINE_S), output.replace(b"\r\n", b"\n")
    finally:
        watchdog.cancel()
        process.kill()
        process.wait()
        os.close(terminal)


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 65_536)
    except OSError:  # Linux reports EIO once the last process has closed the other end
        return b""
