"""Waiting for a condition: the one polling loop of the tests, in a blocking and an asyncio form.

The deadline only ends a test that would otherwise hang. It makes no claim about speed, so a test cannot
shorten it. A test that is about time asserts the order of events, and latencies are measured in ``bench/``.

To see a failure sooner in a local run, set ``TEST_DEADLINE_S``. It applies to the polling loop alone, because
many tests give ``DEADLINE_S`` to the product as a timer that must not fire.
"""

import asyncio
import os
import time
from collections.abc import Callable, Generator
from contextlib import suppress

from tests.condition_report import describe

Errors = type[Exception] | tuple[type[Exception], ...]

DEADLINE_S = 180.0
"""Also the timeout for a socket, thread or process that is expected to respond."""

_PAUSE_S_MIN = 0.002
_PAUSE_S_MAX = 0.05


def until[T](
    condition: Callable[[], T], description: str = "", *, ignoring: Errors = (), pause_s: float = _PAUSE_S_MAX
) -> T:
    """Call ``condition`` until it returns a true value, and return that value.

    The exceptions in ``ignoring`` count as false. The pauses between calls grow up to ``pause_s``.
    A timeout shows the source of ``condition``, its last result and the values that it captured.
    """
    __tracebackhide__ = True
    polls = _poll(condition, description, ignoring, pause_s)
    while isinstance(step := next(polls), float):
        time.sleep(step)
    return step[0]


async def until_async[T](
    condition: Callable[[], T], description: str = "", *, ignoring: Errors = (), pause_s: float = 0.005
) -> T:
    """Like ``until``, but let the event loop run between calls."""
    __tracebackhide__ = True
    polls = _poll(condition, description, ignoring, pause_s)
    while isinstance(step := next(polls), float):
        await asyncio.sleep(step)
    return step[0]


def polling_deadline_s() -> float:
    """Return how long ``until`` waits. Raises ``ValueError`` if ``TEST_DEADLINE_S`` is invalid."""
    text = os.environ.get("TEST_DEADLINE_S", "").strip()
    if not text:
        return DEADLINE_S
    with suppress(ValueError):
        if 0 < float(text) <= DEADLINE_S:
            return float(text)
    raise ValueError(
        f"TEST_DEADLINE_S is {text!r}, but must be a number of seconds above 0 and at most {DEADLINE_S:g}. "
        "Set it to a number such as 10, or unset it."
    )


def _poll[T](
    condition: Callable[[], T], description: str, ignoring: Errors, pause_s_max: float
) -> Generator[float | tuple[T]]:
    """Yield the length of each pause, and finally the result in a tuple."""
    __tracebackhide__ = True
    limit_s = polling_deadline_s()
    deadline_s, pause_s = time.monotonic() + limit_s, _PAUSE_S_MIN
    while True:
        is_last, cause = time.monotonic() > deadline_s, None
        try:
            if result := condition():
                break
        except ignoring as error:
            cause = error
        if is_last:
            what = description or "the condition"
            report = describe(condition, result if cause is None else cause)
            raise AssertionError(f"still waiting after {limit_s:g} s for: {what}\n{report}") from cause
        yield float(min(pause_s, pause_s_max))
        pause_s = min(pause_s * 1.5, pause_s_max)
    yield (result,)
