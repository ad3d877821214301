"""Waiting for a condition: the one polling loop of the tests, in a blocking and an asyncio form.

The deadline only ends a test that would otherwise hang. It makes no claim about speed, so a test cannot
shorten it. A test that is about time asserts the order of events, and latencies are measured in ``bench/``.
"""

import asyncio
import time
from collections.abc import Callable, Generator
from typing import TypeVar

T = TypeVar("T")
Errors = type[Exception] | tuple[type[Exception], ...]

DEADLINE_S = 180.0
"""Also the timeout for a socket, thread or process that is expected to respond."""

_PAUSE_S_MIN = 0.002
_PAUSE_S_MAX = 0.05


def until(
    condition: Callable[[], T], description: str = "", *, ignoring: Errors = (), pause_s: float = _PAUSE_S_MAX
) -> T:
    """Call ``condition`` until it returns a true value, and return that value.

    The exceptions in ``ignoring`` count as false. The pauses between calls grow up to ``pause_s``.
    """
    polls = _poll(condition, description, ignoring, pause_s)
    while isinstance(step := next(polls), float):
        time.sleep(step)
    return step[0]


async def until_async(
    condition: Callable[[], T], description: str = "", *, ignoring: Errors = (), pause_s: float = 0.005
) -> T:
    """Like ``until``, but let the event loop run between calls."""
    polls = _poll(condition, description, ignoring, pause_s)
    while isinstance(step := next(polls), float):
        await asyncio.sleep(step)
    return step[0]


def _poll(
    condition: Callable[[], T], description: str, ignoring: Errors, pause_s_max: float
) -> Generator[float | tuple[T], None, None]:
    """Yield the length of each pause, and finally the result in a tuple."""
    deadline_s, pause_s = time.monotonic() + DEADLINE_S, _PAUSE_S_MIN
    while True:
        is_last, cause = time.monotonic() > deadline_s, None
        try:
            if result := condition():
                break
        except ignoring as error:
            cause = error
        if is_last:
            what = description or "the condition"
            raise AssertionError(f"still waiting after {DEADLINE_S:g} s for: {what}") from cause
        yield float(min(pause_s, pause_s_max))
        pause_s = min(pause_s * 1.5, pause_s_max)
    yield (result,)
