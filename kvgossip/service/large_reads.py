"""Makes reads with large results take turns, so that their memory does not grow with the number of clients.

A result uses memory twice: while it is built, and until its client has read it. The first is limited by
``PageTurns``, and the second by the stream budget (``runtime/streams/stream_budget.py``).

The size of a result is not known in advance, and a small one must not wait behind large ones. While memory
is short, a read therefore begins as a *trial*, which is given up once it exceeds
``SMALL_BYTES_MAX``. It keeps nothing while it waits, and starts again in its turn, with the data and the
permissions of that time.

The front end must hand a result to its connection before it next awaits, so that the budget counts it.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

from kvgossip.model.ids import Key
from kvgossip.replica.reads.view import View
from kvgossip.runtime.streams.stream_budget import SMALL_BYTES_MAX
from kvgossip.service import operations
from kvgossip.service.cached_reads import stop_recording
from kvgossip.service.caller import Caller
from kvgossip.service.ranges import PageTooLargeError

RECORDED_TOTALS_MAX = 4
PAGE_BUILD_BYTES = 16 << 20
"""A page can take several times its 4 MiB to build."""


async def read(caller: Caller, key: Key) -> View:
    """Like ``operations.read``, but wait until there is memory for a large value."""
    view, budget = operations.read(caller, key), caller.node.streams
    if view.size <= SMALL_BYTES_MAX or budget.has_room:
        return view
    del view
    _restart_recording(caller)
    async with budget.turn():
        caller.check_may_continue()
        return operations.read(caller, key)


async def build_page[T](caller: Caller, build: Callable[[int | None], Awaitable[T]]) -> T:
    """Return the result of ``build``, which raises ``PageTooLargeError`` beyond the size that it is given.

    It may be called twice, and must begin a new scan each time. It must wait for nothing but the event loop.
    """
    budget = caller.node.streams
    if budget.page_turns.large.locked() or not budget.has_room:
        async with budget.page_turns.trials:
            if budget.has_free(budget.page_turns.extra_bytes + PAGE_BUILD_BYTES):
                budget.page_turns.extra_bytes += PAGE_BUILD_BYTES
                try:
                    caller.check_may_continue()
                    return await build(None)
                finally:
                    budget.page_turns.extra_bytes -= PAGE_BUILD_BYTES
            with suppress(PageTooLargeError):
                return await build(SMALL_BYTES_MAX)
        _restart_recording(caller)
    async with budget.page_turns.large:
        if budget.has_room:
            caller.check_may_continue()
            return await build(None)
    async with budget.turn():
        caller.check_may_continue()
        return await build(None)


@contextmanager
def limit_recording(caller: Caller) -> Iterator[None]:
    """Record a count or a sum for the read cache only while few others are being recorded.

    They can take too long to hold a turn, and need no memory other than for that record.
    """
    turns = caller.node.streams.page_turns
    if turns.recorded_total_count >= RECORDED_TOTALS_MAX:
        stop_recording(caller)
    added_count = int(caller.recorder is not None)
    turns.recorded_total_count += added_count
    try:
        yield
    finally:
        turns.recorded_total_count -= added_count


def _restart_recording(caller: Caller) -> None:
    if caller.recorder is not None:
        caller.recorder.restart()
