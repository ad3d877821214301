"""Runs one child process at a time, and forwards signals to it.

Without a handler, a signal such as SIGUSR1 would kill this process and orphan the child, which is in a
process group of its own. So the signals that terminate a process by default are forwarded, and so is
SIGWINCH, which servers use as a command. SIGINT, SIGTERM and SIGHUP stop both processes instead
(``tools/watch/consumer.py``).

Source: signal(7), "Standard signals".
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import IO

from kvgossip.terminal.exit_code import CommandError

STOP_TIMEOUT_S = 10.0
"""The grace period between SIGTERM and SIGKILL."""
POLL_INTERVAL_S = 0.02


_FORWARDED = "QUIT USR1 USR2 WINCH ALRM VTALRM PROF ABRT TRAP SYS IO PWR STKFLT XCPU"


class Supervisor:
    """The current child process, if there is one. Only the main thread may use it.

    The child is in a process group of its own with its descendants. Terminating the group also stops a server
    that was started through a shell or npm, and frees its port. Ctrl-C on the terminal reaches only the
    parent, which then terminates the group.
    """

    def __init__(self, extra_signals: Iterable[int] = ()) -> None:
        """Install the handlers. A signal that this process inherited as ignored stays ignored."""
        self.child: subprocess.Popen[bytes] | None = None
        self._deferred: list[int] | None = None
        """Signals that arrived while a child was being started; None at other times."""
        named = [getattr(signal, f"SIG{name}", None) for name in _FORWARDED.split()]
        real_time = range(getattr(signal, "SIGRTMIN", 1), getattr(signal, "SIGRTMAX", 0) + 1)
        for signum in (*filter(None, named), *real_time, *extra_signals):
            if signal.getsignal(signum) is not signal.SIG_IGN:
                signal.signal(signum, self._handle)

    def start(
        self,
        argv: Sequence[str],
        environment: Mapping[bytes, bytes],
        *,
        stdin: int | IO[bytes] | None,
        executable: str | None = None,
    ) -> None:
        """Start a child, and forward signals that arrive meanwhile. Raises ``CommandError`` on failure."""
        self._deferred = []
        try:
            self.child = subprocess.Popen(
                argv, executable=executable, stdin=stdin, env=environment, process_group=0
            )
        except OSError as error:
            raise CommandError(f"{argv[0]} cannot be run: {error.strerror}") from None
        finally:
            deferred, self._deferred = self._deferred, None
        for signum in deferred:
            self.child.send_signal(signum)

    def wait(self) -> int:
        """Wait for the child's exit code. As in a shell, death by a signal gives 128 plus its number."""
        assert self.child is not None
        code = self.child.wait()
        return 128 - code if code < 0 else code

    def poll(self) -> int | None:
        """The exit code of the child; None while it runs, or if there is none."""
        return None if self.child is None or self.child.poll() is None else self.wait()

    def stop(self) -> None:
        """Send SIGTERM to the process group, and SIGKILL at most ``STOP_TIMEOUT_S`` later."""
        child, self.child = self.child, None
        if child is None:
            return
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        _signal_group(child.pid, signal.SIGTERM)
        try:
            while _is_group_alive(child) and time.monotonic() < deadline_s:
                time.sleep(POLL_INTERVAL_S)
        finally:
            _signal_group(child.pid, signal.SIGKILL)
            with suppress(subprocess.TimeoutExpired):  # a process of another user cannot be killed
                child.wait(STOP_TIMEOUT_S)

    def _handle(self, signum: int, _: object) -> None:
        """Forward a signal to the child only, which is responsible for notifying its own children.

        Without a child, SIGQUIT exits this process. Other signals are dropped, because delivering them later
        could kill the next child.
        """
        if self._deferred is not None:
            self._deferred.append(signum)
        elif self.child is not None:
            self.child.send_signal(signum)
        elif signum == signal.SIGQUIT:
            sys.exit(128 + signum)


def _is_group_alive(child: subprocess.Popen[bytes]) -> bool:
    if child.poll() is None:
        return True
    with suppress(ChildProcessError):  # as PID 1 in a container, this process must reap orphans
        while os.waitpid(-child.pid, os.WNOHANG)[0]:
            pass
    return _signal_group(child.pid, 0)


def _signal_group(group_id: int, signum: int) -> bool:
    """Return False if the group has no process left that this process may signal."""
    try:
        os.killpg(group_id, signum)
    except ProcessLookupError, PermissionError:
        return False
    return True
