"""Runs a command on a pseudo-terminal."""

import os
import pty
import select
import subprocess
import sys
from collections.abc import Mapping, Sequence
from threading import Timer

from tests.cli.processes import ROOT
from tests.waiting import DEADLINE_S, until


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
        os.write(terminal, typed.encode())
        output = b"".join(iter(lambda: read_output(terminal, process), b""))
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
                chunk = read_output(terminal, process)
                assert chunk, f"{question!r} was not asked: {output!r}"
                output += chunk
            os.write(terminal, answer + b"\n")
            output = b""
        output = b"".join(iter(lambda: read_output(terminal, process), b""))
        return process.wait(DEADLINE_S), output.replace(b"\r\n", b"\n")
    finally:
        watchdog.cancel()
        process.kill()
        process.wait()
        os.close(terminal)


def read_output(terminal: int, process: subprocess.Popen) -> bytes:
    """Return the next output, or nothing once the process has exited, which gVisor does not signal."""

    def is_readable() -> bool:
        poller = select.poll()
        poller.register(terminal, select.POLLIN)
        return bool(poller.poll(0))

    until(lambda: is_readable() or process.poll() is not None, "output on the terminal")
    try:
        return os.read(terminal, 65_536) if is_readable() else b""
    except OSError:  # Linux reports EIO once the last process has closed the other end
        return b""
