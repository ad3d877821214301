"""The event loop that carries a node: uvloop where it exists, asyncio's own elsewhere.

The garbage collector must not hold it. A start makes some 50,000 objects that live as long as the process. A
full collection walks all of them, which takes 26 ms, and frees none. That is too long: reads shall take 2 ms,
and nothing may hold the loop for 20 ms. So there is one collection at the end of the start, and later ones
leave these objects out.

Nor should it walk the rows of large commits, which have no cycles and are freed soon. So it pauses for them,
but only for a moment. A higher threshold would not do: it counts objects and not bytes, and a request that
failed may leave a cycle with a body of 1 MiB.
"""

import asyncio
import gc
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import TypeVar

LARGE_COMMIT_ROWS = 512
GC_PAUSE_S = 0.25

T = TypeVar("T")


def run(main: Coroutine[None, None, T]) -> T:
    """``asyncio.run`` on the fastest loop there is."""
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        return runner.run(main)


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    try:
        import uvloop
    except ImportError:  # not made for this platform
        return asyncio.new_event_loop
    return uvloop.new_event_loop


def freeze_startup_objects() -> None:
    """Leave all objects that exist now out of later collections. Call it once, at the end of the start."""
    gc.collect()
    gc.freeze()


@contextmanager
def gc_disabled() -> Iterator[None]:
    """Collect no garbage during a short step that creates many containers, such as parsing a large body.

    The collector would walk them again and again, which takes three times as long as the step itself.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def pause_gc_for_commit(row_count: int) -> None:
    """A commit of ``row_count`` rows begins. If those are many, collect no garbage for ``PAUSE_S``.

    Further commits do not extend a pause. It concerns the whole process, so this is not for an embedded node.
    """
    if row_count >= LARGE_COMMIT_ROWS and gc.isenabled():
        gc.disable()
        asyncio.get_running_loop().call_later(GC_PAUSE_S, gc.enable)
