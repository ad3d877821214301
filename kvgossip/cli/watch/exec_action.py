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
from kvgossip.cli.watch.child_process import Child
from kvgossip.cli.watch.supervisor import Supervisor

NAMES_BYTES_MAX = 64 << 10
"""Linux gives a variable at most twice as much."""


def signal_named(name: str) -> signal.Signals:
    """Raises ``CommandError``."""
    try:
        return signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]
    except KeyError:
        raise CommandError(f"{name} is not a signal name such as HUP, USR1 or TERM", ExitCode.USAGE) from None


class Reaction:
    """One command. ``goes_on``: it is restarted or signalled, and must not end by itself."""

    def __init__(self, command: str, *, restarts: bool, sends: signal.Signals | None) -> None:
        """Raises ``CommandError`` if the command has no words."""
        try:
            self._words = shlex.split(command)
        except ValueError as error:
            raise CommandError(f"--exec: {error}", ExitCode.USAGE) from None
        if not self._words:
            raise CommandError("--exec: the command is empty", ExitCode.USAGE)
        self._sends = sends
        self._goes_on = restarts or sends is not None
        self._supervisor = Supervisor()
        self._supervisor.forward_signals()

    def react(self, changed: Sequence[str], describe: Callable[[], bytes] | None) -> None:
        """These keys have changed. ``describe`` makes what the command gets on its standard input.

        Raises ``CommandError`` if there is no such command, or if one that should go on has ended.
        """
        if not self._goes_on:
            code = self._start(changed, describe).wait()
            self._supervisor.child = None
            if code:
                print(f"kvgossip: {self._words[0]} exited with code {code}", file=sys.stderr)
            return
        self.check()
        if self._supervisor.child is None:
            self._start(changed, describe)
        elif self._sends is not None:
            self._supervisor.child.send(self._sends)
        else:
            self.stop()
            self._start(changed, describe)

    def check(self) -> None:
        """Raise ``CommandError`` if a command that should go on has ended."""
        code = self._supervisor.poll()
        if code is not None:
            raise CommandError(f"{self._words[0]} exited with code {code}")

    def stop(self) -> None:
        """End the command, if it runs."""
        self._supervisor.stop()

    def _start(self, changed: Sequence[str], describe: Callable[[], bytes] | None) -> Child:
        """Its standard input is a file, so a command that does not read holds up nothing."""
        environment = {**os.environb, CHANGED_VARIABLE.encode(): _names(changed)}
        with ExitStack() as given:
            stdin: int | IO[bytes] = subprocess.DEVNULL
            if describe is not None:
                stdin = given.enter_context(TemporaryFile())
                stdin.write(describe())
                stdin.seek(0)
            return self._supervisor.start(self._words, environment, stdin=stdin)


def _names(keys: Sequence[str]) -> bytes:
    """One a line, with escapes as on a terminal; nothing if they are too many for a variable."""
    names = "\n".join(map(escape_fully, keys)).encode()
    return names if len(names) <= NAMES_BYTES_MAX else b""
