"""The event loop that carries a node: uvloop where it exists, asyncio's own elsewhere.

The garbage collector must not hold it. A start makes some 50,000 objects that live as long as the process. A
full collection walks all of them, which takes 26 ms, and frees none. That is too long: reads shall take 2 ms,
and nothing may hold the loop for 20 ms. So there is one collection at the end of the start, and later ones
leave these objects out.

Nor must it walk what is about to be freed anyway. The rows of a commit are thousands of objects without
cycles, and by default each 700 to 2,000 new objects start a collection. So the threshold is higher.
"""

import asyncio
import gc
from collections.abc import Callable, Coroutine
from typing import TypeVar

YOUNG_OBJECTS_MAX = 50_000
"""More than the rows of two commits of an exchange. A collection of them takes some milliseconds."""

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


def freeze_what_started() -> None:
    """Leave all objects that exist now out of later collections, and make those rare.

    Call it once, at the end of the start.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
