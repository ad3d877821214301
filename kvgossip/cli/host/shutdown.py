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


class Stopping:
    """Waits for signals, and limits the time of the stop that follows."""

    def __init__(self, *, limit_s: float = STOP_LIMIT_S, last_resort_s: float = LAST_RESORT_S) -> None:
        """Call this before other threads start: a signal goes to any thread that does not block it."""
        self.report_hang: Callable[[], None] = lambda: None
        """Called before the process is ended by force. It may take a second."""
        self.is_asked = False
        """True once a signal has come."""
        self._limit_s = limit_s
        self._last_resort_s = last_resort_s
        self._lock = Lock()
        self._is_limited = False
        self._numbers = {signal.SIGTERM, signal.SIGINT}
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # or somebody has used nohup(1)
            self._numbers.add(signal.SIGHUP)
        signal.pthread_sigmask(signal.SIG_BLOCK, self._numbers)

    def start(self, ask: Callable[[], None]) -> None:
        """Call ``ask`` in a thread at the first signal, also at one that came since this was made."""
        Thread(target=self._wait, args=(ask,), name="signals", daemon=True).start()

    def limit(self) -> None:
        """From now on the process has ``STOP_LIMIT_S``. A second call changes nothing."""
        with self._lock:
            if self._is_limited:
                return
            self._is_limited = True
        with suppress(OSError, RuntimeError, ValueError):  # stderr is closed, and it writes there
            faulthandler.dump_traceback_later(self._last_resort_s, exit=True)
        timer = Timer(self._limit_s, self._end)
        timer.daemon = True
        timer.start()

    def _wait(self, ask: Callable[[], None]) -> None:
        signal.sigwait(self._numbers)
        self.is_asked = True
        self.limit()
        with suppress(RuntimeError):  # the loop is closed: the process ends anyway
            ask()
        os._exit(128 + signal.sigwait(self._numbers))

    def _end(self) -> None:
        self.report_hang()
        os._exit(0)
