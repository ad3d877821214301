"""Runs one child process at a time, and forwards signals to it.

Without a handler, a signal such as SIGUSR1 would kill this process and orphan the child, which is in a
process group of its own. So the signals that terminate a process by default are forwarded, and so is
SIGWINCH, which servers use as a command. SIGINT, SIGTERM and SIGHUP stop both processes instead
(``cli/watch/consumer.py``).

Source: signal(7), "Standard signals".
"""

import signal
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import IO

from kvgossip.cli.watch.child_process import ChildProcess

_FORWARDED = "QUIT USR1 USR2 WINCH ALRM VTALRM PROF ABRT TRAP SYS IO PWR STKFLT XCPU"


class Supervisor:
    """The current child process, if there is one. Only the main thread may use it."""

    def __init__(self) -> None:
        self.child: ChildProcess | None = None
        self._deferred: list[int] | None = None
        """Signals that arrived while a child was being started; None at other times."""

    def forward_signals(self, extra: Iterable[int] = ()) -> None:
        """Install the handlers. A signal that this process inherited as ignored stays ignored."""
        named = [getattr(signal, f"SIG{name}", None) for name in _FORWARDED.split()]
        real_time = range(getattr(signal, "SIGRTMIN", 1), getattr(signal, "SIGRTMAX", 0) + 1)
        for signum in (*filter(None, named), *real_time, *extra):
            if signal.getsignal(signum) is not signal.SIG_IGN:
                signal.signal(signum, self._handle)

    def start(
        self,
        argv: Sequence[str],
        environment: Mapping[bytes, bytes],
        *,
        stdin: int | IO[bytes] | None,
        executable: str | None = None,
    ) -> ChildProcess:
        """Start a child, and forward signals that arrive meanwhile. Raises ``CommandError`` on failure."""
        self._deferred = []
        try:
            self.child = ChildProcess(argv, environment, stdin=stdin, executable=executable)
        finally:
            deferred, self._deferred = self._deferred, None
        for signum in deferred:
            self.child.send_signal(signum)
        return self.child

    def poll(self) -> int | None:
        """The exit code of the child; None while it runs, or if there is none."""
        return None if self.child is None else self.child.poll()

    def stop(self) -> None:
        """Terminate the child and its process group, if there is a child."""
        child, self.child = self.child, None
        if child is not None:
            child.terminate()

    def _handle(self, signum: int, _: object) -> None:
        """Forward a signal to the child.

        Without a child, SIGQUIT exits this process. Other signals are dropped, because delivering them later
        could kill the next child.
        """
        if self._deferred is not None:
            self._deferred.append(signum)
        elif self.child is not None:
            self.child.send_signal(signum)
        elif signum == signal.SIGQUIT:
            sys.exit(128 + signum)
