"""Shares one view of the node's health among all its watches, and tells them when to report it.

No event announces that a disk has been silent for too long, so the verdict is polled. One timer serves all
streams, and runs only while there are any.
"""

import asyncio
from collections.abc import Callable
from math import inf

from kvgossip.model.health import Reaction, causes

CACHE_S = 0.05
"""How long a verdict is reused, so that many clients that connect at once share it."""
POLL_INTERVAL_S = 0.5
REPEAT_INTERVAL_S = 3.0
"""The heartbeat interval of an unhealthy node. Each heartbeat prompts a client to look for another node.

A node that is merely cut off keeps its usual interval, because its clients search on their own timer.
"""

REPORTED = Reaction.MOVES_FOLLOWERS | Reaction.REPORTS_CUT_OFF
"""A watch reports the problems that cause one of these."""

Problems = tuple[str, ...]


def event_fields(problems: Problems) -> dict[str, Problems]:
    """Return ``problems`` by the field of a watch event that lists them. Empty fields are left out."""
    fields = {"health": Reaction.MOVES_FOLLOWERS, "cut_off": Reaction.REPORTS_CUT_OFF}
    return {
        field: names
        for field, reaction in fields.items()
        if (names := tuple(problem for problem in problems if causes([problem], reaction)))
    }


class WatchHealth:
    """``find_problems`` is an argument because the code that computes a verdict depends on the node."""

    def __init__(self) -> None:
        self._problems: Problems = ()
        self._read_at_s = -inf
        self._report_due_s = inf
        self._listeners: dict[Callable[[], None], None] = {}
        self._timer: asyncio.TimerHandle | None = None

    def read(self, find_problems: Callable[[], Problems]) -> Problems:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._read_at_s + CACHE_S:
            problems, self._read_at_s = find_problems(), now_s
            if problems != self._problems:
                self._problems = problems
                self._report_due_s = now_s
        return self._problems

    def add_listener(self, listener: Callable[[], None], find_problems: Callable[[], Problems]) -> None:
        """Call ``listener`` when the problems have changed, and periodically while the node is unhealthy."""
        self._listeners[listener] = None
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._poll, find_problems)

    def remove_listener(self, listener: Callable[[], None]) -> None:
        self._listeners.pop(listener, None)
        if not self._listeners and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _poll(self, find_problems: Callable[[], Problems]) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(POLL_INTERVAL_S, self._poll, find_problems)
        problems = self.read(find_problems)
        if loop.time() >= self._report_due_s:
            is_unhealthy = causes(problems, Reaction.MOVES_FOLLOWERS)
            self._report_due_s = loop.time() + REPEAT_INTERVAL_S if is_unhealthy else inf
            for listener in self._listeners:
                listener()
