"""The signals that stop a node, and the limit within which its process ends whatever hangs.

SIGTERM, SIGINT and SIGHUP ask for an orderly stop, and a second one ends the process at once. A thread waits
for them, because the event loop may be held: by a look-up of the address to listen on, by a disk.

All that was acknowledged is durable, so the end by force loses nothing. It is the last of three steps: every
part of an orderly stop has a limit of its own; then a timer ends the process; and where code outside Python
holds the interpreter, so that no timer runs, faulthandler's own thread does it, which needs no interpreter.
"""

import faulthandler
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from threading import Lock, Thread, Timer

STOP_LIMIT_S = 8.5
LAST_RESORT_S = 9.7


class ShutdownController:
    """Waits for signals, and limits the time of the stop that follows."""

    def __init__(self, *, limit_s: float = STOP_LIMIT_S, last_resort_s: float = LAST_RESORT_S) -> None:
        """Call this before other threads start: a signal goes to any thread that does not block it."""
        self.report_hang: Callable[[], None] = lambda: None
        """Called before the process is ended by force. It may take a second."""
        self.was_signaled = False
        """True once a signal has come."""
        self._limit_s = limit_s
        self._last_resort_s = last_resort_s
        self._lock = Lock()
        self._has_deadline = False
        self._signals = {signal.SIGTERM, signal.SIGINT}
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # or somebody has used nohup(1)
            self._signals.add(signal.SIGHUP)
        signal.pthread_sigmask(signal.SIG_BLOCK, self._signals)

    def start(self, request_stop: Callable[[], None]) -> None:
        """Call ``ask`` in a thread at the first signal, also at one that came since this was made."""
        Thread(target=self._wait_for_signals, args=(request_stop,), name="signals", daemon=True).start()

    def start_deadline(self) -> None:
        """From now on the process has ``STOP_LIMIT_S``. A second call changes nothing."""
        with self._lock:
            if self._has_deadline:
                return
            self._has_deadline = True
        with suppress(OSError, RuntimeError, ValueError):  # stderr is closed, and it writes there
            faulthandler.dump_traceback_later(self._last_resort_s, exit=True)
        timer = Timer(self._limit_s, self._force_exit)
        timer.daemon = True
        timer.start()

    def _wait_for_signals(self, request_stop: Callable[[], None]) -> None:
        signal.sigwait(self._signals)
        self.was_signaled = True
        self.start_deadline()
        with suppress(RuntimeError):  # the loop is closed: the process ends anyway
            request_stop()
        os._exit(128 + signal.sigwait(self._signals))

    def _force_exit(self) -> None:
        self.report_hang()
        os._exit(0)
