"""A background thread that reads a stream, and is safe to use with forks, signals and gevent.

Threads wait for each other by polling. A lock or an event could be held at the moment of a fork or a signal,
or could have been created before gevent patched the threading library.
"""

import _thread
import os
import time
from collections.abc import Callable

from kvgossip.client.http.connection import Stream

STOP_TIMEOUT_S = 1.0
"""How long ``stop`` waits for the thread, which may be in a user's callback, or connecting to a node."""
POLL_INTERVAL_S = 0.002
SLEEP_POLL_INTERVAL_S = 0.05


class ReaderThread:
    """Runs ``read(thread)``, which must return soon after ``thread.should_run`` becomes False."""

    def __init__(self) -> None:
        self.stream: Stream | None = None
        """``read`` stores its current stream here, so that ``stop`` can interrupt it."""
        self._pid = os.getpid()
        self._thread_id: int | None = None
        self._should_stop = False
        self._has_stopped = False

    @property
    def is_inherited(self) -> bool:
        """Whether the thread belongs to the process that this one was forked from."""
        return self._pid != os.getpid()

    @property
    def is_current_thread(self) -> bool:
        return self._thread_id == _thread.get_ident()

    @property
    def should_run(self) -> bool:
        # Unlike a native thread, a green one survives a fork. Its copy in the child has to stop by itself
        # (see also ``client/http/transport.py``).
        return not self._should_stop and not self.is_inherited

    def start(self, read: Callable[["ReaderThread"], None]) -> None:
        # ``threading.Thread`` is unsafe with green threads. Its ``start`` waits for the new thread, and
        # waiting in a fork hook would run the parent's event loop. A green ``Thread`` also raises KeyError if
        # it ends in a forked process.
        _thread.start_new_thread(self._run, (read,))

    def stop(self) -> None:
        """Ask the thread to stop, and wait for it unless the thread itself is the caller."""
        self._should_stop = True
        stream = self.stream
        if stream is not None:
            stream.shut_down()
        if not self.is_current_thread:
            poll_until(lambda: self._has_stopped, STOP_TIMEOUT_S)

    def sleep(self, duration_s: float) -> None:
        """Sleep, but wake early if the thread should stop."""
        poll_until(lambda: not self.should_run, duration_s, SLEEP_POLL_INTERVAL_S)

    def _run(self, read: Callable[["ReaderThread"], None]) -> None:
        self._thread_id = _thread.get_ident()
        read(self)
        self._has_stopped = True


def poll_until(is_done: Callable[[], bool], timeout_s: float, interval_s: float = POLL_INTERVAL_S) -> None:
    deadline_s = time.monotonic() + timeout_s
    while not is_done() and (remaining_s := deadline_s - time.monotonic()) > 0:
        time.sleep(min(interval_s, remaining_s))
