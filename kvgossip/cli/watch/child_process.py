"""A child process that runs in its own process group, together with its descendants.

Terminating the group also stops a server that was started through a shell or npm, and frees its port. Ctrl-C
on the terminal reaches only the parent, which then terminates the group.
"""

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import IO

from kvgossip.cli.terminal.exit_code import CommandError

STOP_TIMEOUT_S = 10.0
"""The grace period between SIGTERM and SIGKILL."""
POLL_INTERVAL_S = 0.02


class ChildProcess:
    """One run of a command."""

    def __init__(
        self,
        argv: Sequence[str],
        environment: Mapping[bytes, bytes],
        *,
        stdin: int | IO[bytes] | None,
        executable: str | None = None,
    ) -> None:
        """Start ``executable``, which defaults to ``argv[0]``. Raises ``CommandError`` on failure."""
        try:
            self._process = subprocess.Popen(
                argv, executable=executable, stdin=stdin, env=environment, process_group=0
            )
        except OSError as error:
            raise CommandError(f"{argv[0]} cannot be run: {error.strerror}") from None

    def wait(self) -> int:
        """Wait for the exit code. As in a shell, death by a signal gives 128 plus its number."""
        code = self._process.wait()
        return 128 - code if code < 0 else code

    def poll(self) -> int | None:
        """Return the exit code, or None while the process is running."""
        return None if self._process.poll() is None else self.wait()

    def send_signal(self, signum: int) -> None:
        """Signal only the child itself, which is responsible for notifying its own children."""
        self._process.send_signal(signum)

    def terminate(self) -> None:
        """Send SIGTERM to the process group, and SIGKILL at most ``STOP_TIMEOUT_S`` later."""
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        self._signal_group(signal.SIGTERM)
        try:
            while self._is_group_alive() and time.monotonic() < deadline_s:
                time.sleep(POLL_INTERVAL_S)
        finally:
            self._signal_group(signal.SIGKILL)
            with suppress(subprocess.TimeoutExpired):  # a process of another user cannot be killed
                self._process.wait(STOP_TIMEOUT_S)

    def _is_group_alive(self) -> bool:
        if self._process.poll() is None:
            return True
        with suppress(ChildProcessError):  # as PID 1 in a container, this process must reap orphans
            while os.waitpid(-self._process.pid, os.WNOHANG)[0]:
                pass
        return self._signal_group(0)

    def _signal_group(self, signum: int) -> bool:
        """Return False if the group has no process left that this process may signal."""
        try:
            os.killpg(self._process.pid, signum)
        except (ProcessLookupError, PermissionError):
            return False
        return True
