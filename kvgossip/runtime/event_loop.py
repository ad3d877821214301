"""Selects the event loop (uvloop if available), and limits pauses from Python's garbage collector.

Startup creates about 50,000 objects that live as long as the process. A full collection takes 26 ms to scan
them and frees none, while the targets are 2 ms for a read and under 20 ms for any loop stall. The node
therefore collects at the end of startup and freezes the survivors.

The rows of large commits are short-lived and have no cycles, so collection is paused briefly for them.
Raising the threshold instead would be unsafe: it counts objects rather than bytes, and a failed request can
leave a cycle that holds a 1 MiB body.
"""

import asyncio
import gc
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from time import monotonic

LARGE_COMMIT_ROWS = 512
GC_PAUSE_S = 0.25
POSTPONE_S = 10.0
POSTPONE_S_MAX = 300.0
_NEVER = 1 << 30


def run[T](main: Coroutine[None, None, T]) -> T:
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        return runner.run(main)


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    try:
        import uvloop
    except ImportError:  # not available on this platform
        return asyncio.new_event_loop
    return uvloop.new_event_loop


def freeze_startup_objects() -> None:
    """Exclude all existing objects from future collections. Call this only during startup."""
    gc.collect()
    gc.freeze()


@contextmanager
def gc_disabled() -> Iterator[None]:
    """Disable the collector for a short, allocation-heavy step, such as parsing a large body.

    Repeated scans of the new objects would take three times as long as the step itself.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def pause_gc_for_commit(row_count: int) -> None:
    """Disable the collector for ``GC_PAUSE_S`` if the commit that is starting is large.

    Further commits do not extend the pause. It affects the whole process, so embedded nodes do not use it.
    """
    if row_count >= LARGE_COMMIT_ROWS and gc.isenabled():
        gc.disable()
        asyncio.get_running_loop().call_later(GC_PAUSE_S, gc.enable)


class FullCollections:
    """Postpones full collections until shortly after a large request. Young objects are still collected.

    A transaction of 60,000 rows holds so many objects that each full collection would take over 200 ms.
    This affects the whole process, so embedded nodes do not use it.
    """

    def __init__(self) -> None:
        self._thresholds = gc.get_threshold()
        self._timer: asyncio.TimerHandle | None = None
        self._postponed_since_s = 0.0

    def postpone(self) -> None:
        """Skip them for the next ``POSTPONE_S``, but for no more than ``POSTPONE_S_MAX`` in a row."""
        if self._timer is None:
            self._postponed_since_s = monotonic()
            young, middle, _ = self._thresholds
            gc.set_threshold(young, middle, _NEVER)
        else:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(POSTPONE_S, self._resume)
        if monotonic() - self._postponed_since_s >= POSTPONE_S_MAX:
            gc.collect()
            self._postponed_since_s = monotonic()

    def _resume(self) -> None:
        self._timer = None
        gc.set_threshold(*self._thresholds)
