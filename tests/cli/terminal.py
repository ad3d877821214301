"""A command on a terminal of its own, as a person sees it."""

import os
import pty
import subprocess
import sys
from collections.abc import Mapping, Sequence
from threading import Timer

from tests.cli.processes import ROOT, TIMEOUT_S


def on_terminal(*argv: str, typed: str = "", env: Mapping[str, str] | None = None) -> tuple[int, bytes]:
    """The exit code, and all that the terminal showed, with ``typed``."""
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
        os.write(terminal, typed.encode())
        output = b"".join(iter(lambda: _read(terminal), b""))
        return process.wait(TIMEOUT_S), output.replace(b"\r\n", b"\n")
    finally:
        os.close(terminal)


def conversation(*argv: str, answers: Sequence[tuple[bytes, bytes]]) -> tuple[int, bytes]:
    """The same for a command that asks: each answer is typed once its question is shown.

    The command has no other terminal, so it cannot ask the person who runs the tests.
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
    watchdog = Timer(TIMEOUT_S, process.kill)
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
        return process.wait(TIMEOUT_S), output.replace(b"\r\n", b"\n")
    finally:
        watchdog.cancel()
        process.kill()
        process.wait()
        os.close(terminal)


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 65_536)
    except OSError:  # Linux says so when the last process has closed the other side
        return b""
