"""A command that runs beside this process, with all that it starts.

They are a process group of their own. So a server that was started by way of a shell or of npm ends, too, and
gives its port back. Ctrl-C at the terminal reaches this process alone, which then ends them.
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
"""How long they have to end after SIGTERM."""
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
        """``executable`` is the file to run, if not the first word. Raises ``CommandError`` if that fails."""
        try:
            self._process = subprocess.Popen(
                argv, executable=executable, stdin=stdin, env=environment, process_group=0
            )
        except OSError as error:
            raise CommandError(f"{argv[0]} cannot be run: {error.strerror}") from None

    def wait(self) -> int:
        """Its exit code, once it has ended; 128 and the number of the signal that ended it, as in a shell."""
        code = self._process.wait()
        return 128 - code if code < 0 else code

    def poll(self) -> int | None:
        """Its exit code, or None while it runs."""
        return None if self._process.poll() is None else self.wait()

    def send_signal(self, signum: int) -> None:
        """Send a signal to the command itself, which tells its processes what they must know."""
        self._process.send_signal(signum)

    def terminate(self) -> None:
        """End the command and all that it has started: by SIGTERM, and ``STOP_S`` later by SIGKILL."""
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        self._signal_group(signal.SIGTERM)
        try:
            while self._is_group_alive() and time.monotonic() < deadline_s:
                time.sleep(POLL_INTERVAL_S)
        finally:
            self._signal_group(signal.SIGKILL)
            with suppress(subprocess.TimeoutExpired):  # one that runs as another user goes on
                self._process.wait(STOP_TIMEOUT_S)

    def _is_group_alive(self) -> bool:
        if self._process.poll() is None:
            return True
        with suppress(ChildProcessError):  # as the first process of a container, this one inherits the others
            while os.waitpid(-self._process.pid, os.WNOHANG)[0]:
                pass
        return self._signal_group(0)

    def _signal_group(self, signum: int) -> bool:
        """False if none of them is left that this process may end."""
        try:
            os.killpg(self._process.pid, signum)
        except (ProcessLookupError, PermissionError):
            return False
        return True
