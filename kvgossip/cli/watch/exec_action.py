"""Implements ``kvgossip watch --exec``: run, restart or signal a command after each change.

The command is split with shell syntax, but runs without a shell. Changed keys never become part of its
arguments. Their names are passed in ``KVGOSSIP_CHANGED``, one per line.
"""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from tempfile import TemporaryFile
from typing import IO

from kvgossip.cli.flags.setting import CHANGED_VARIABLE
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.names import escape_fully
from kvgossip.cli.watch.child_process import ChildProcess
from kvgossip.cli.watch.supervisor import Supervisor

NAMES_BYTES_MAX = 64 << 10
"""Half of the Linux limit for one environment variable."""


def parse_signal(name: str) -> signal.Signals:
    """Parse a name such as ``HUP`` or ``SIGHUP``. Raises ``CommandError``."""
    try:
        return signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]
    except KeyError:
        raise CommandError(f"{name} is not a signal name such as HUP, USR1 or TERM", ExitCode.USAGE) from None


class ExecAction:
    """The ``--exec`` command. One that is restarted or signaled is long-running and must not exit."""

    def __init__(self, command: str, *, restarts: bool, reload_signal: signal.Signals | None) -> None:
        """Raises ``CommandError`` if the command is empty or malformed."""
        try:
            self._argv = shlex.split(command)
        except ValueError as error:
            raise CommandError(f"--exec: {error}", ExitCode.USAGE) from None
        if not self._argv:
            raise CommandError("--exec: the command is empty", ExitCode.USAGE)
        self._reload_signal = reload_signal
        self._is_long_running = restarts or reload_signal is not None
        self._supervisor = Supervisor()
        self._supervisor.forward_signals()

    def react(self, changed: Sequence[str], make_stdin: Callable[[], bytes] | None) -> None:
        """Notify the command of the ``changed`` keys. ``make_stdin`` produces its standard input.

        Raises ``CommandError`` if the command cannot be run, or if a long-running command has exited.
        """
        if not self._is_long_running:
            code = self._start(changed, make_stdin).wait()
            self._supervisor.child = None
            if code:
                print(f"kvgossip: {self._argv[0]} exited with code {code}", file=sys.stderr)
            return
        self.check_running()
        if self._supervisor.child is None:
            self._start(changed, make_stdin)
        elif self._reload_signal is not None:
            self._supervisor.child.send_signal(self._reload_signal)
        else:
            self.stop()
            self._start(changed, make_stdin)

    def check_running(self) -> None:
        """Raise ``CommandError`` if a long-running command has exited."""
        code = self._supervisor.poll()
        if code is not None:
            raise CommandError(f"{self._argv[0]} exited with code {code}")

    def stop(self) -> None:
        """End the command, if it runs."""
        self._supervisor.stop()

    def _start(self, changed: Sequence[str], make_stdin: Callable[[], bytes] | None) -> ChildProcess:
        """Start the command. Its stdin is a file, so a command that never reads cannot block the watch."""
        environment = {**os.environb, CHANGED_VARIABLE.encode(): _names(changed)}
        with ExitStack() as stack:
            stdin: int | IO[bytes] = subprocess.DEVNULL
            if make_stdin is not None:
                stdin = stack.enter_context(TemporaryFile())
                stdin.write(make_stdin())
                stdin.seek(0)
            return self._supervisor.start(self._argv, environment, stdin=stdin)


def _names(keys: Sequence[str]) -> bytes:
    """Return the escaped names, one per line, or nothing if they do not fit in a variable."""
    names = "\n".join(map(escape_fully, keys)).encode()
    return names if len(names) <= NAMES_BYTES_MAX else b""
