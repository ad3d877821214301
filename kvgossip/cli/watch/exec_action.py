"""What ``kvgossip watch --exec`` does after a change: run a command, restart it, or send it a signal.

The command is split into words as a shell does, and run without one. What changed never gets into the words.
It is in ``KVGOSSIP_CHANGED``: the names of the keys, one a line.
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

from kvgossip.cli.flags.configuration import CHANGED_VARIABLE
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.names import escape_fully
from kvgossip.cli.watch.child_process import ChildProcess
from kvgossip.cli.watch.supervisor import Supervisor

NAMES_BYTES_MAX = 64 << 10
"""Linux gives a variable at most twice as much."""


def parse_signal(name: str) -> signal.Signals:
    """Raises ``CommandError``."""
    try:
        return signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]
    except KeyError:
        raise CommandError(f"{name} is not a signal name such as HUP, USR1 or TERM", ExitCode.USAGE) from None


class ExecAction:
    """One command. ``goes_on``: it is restarted or signalled, and must not end by itself."""

    def __init__(self, command: str, *, restarts: bool, reload_signal: signal.Signals | None) -> None:
        """Raises ``CommandError`` if the command has no words."""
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
        """These keys have changed. ``describe`` makes what the command gets on its standard input.

        Raises ``CommandError`` if there is no such command, or if one that should go on has ended.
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
        """Raise ``CommandError`` if a command that should go on has ended."""
        code = self._supervisor.poll()
        if code is not None:
            raise CommandError(f"{self._argv[0]} exited with code {code}")

    def stop(self) -> None:
        """End the command, if it runs."""
        self._supervisor.stop()

    def _start(self, changed: Sequence[str], make_stdin: Callable[[], bytes] | None) -> ChildProcess:
        """Its standard input is a file, so a command that does not read holds up nothing."""
        environment = {**os.environb, CHANGED_VARIABLE.encode(): _names(changed)}
        with ExitStack() as stack:
            stdin: int | IO[bytes] = subprocess.DEVNULL
            if make_stdin is not None:
                stdin = stack.enter_context(TemporaryFile())
                stdin.write(make_stdin())
                stdin.seek(0)
            return self._supervisor.start(self._argv, environment, stdin=stdin)


def _names(keys: Sequence[str]) -> bytes:
    """One a line, with escapes as on a terminal; nothing if they are too many for a variable."""
    names = "\n".join(map(escape_fully, keys)).encode()
    return names if len(names) <= NAMES_BYTES_MAX else b""
