"""Watches of keys for coroutines: one ``Follower`` for each client that follows some.

The replica says what to show next, and when there is something (``node/watches/cursor.py``). Here a coroutine
waits for that. A client that is slow holds up nobody, because it asks for each step itself.

A watch gives up what this node lacks after a while, and begins anew. A client that asks for a few seconds at
a time, or whose proxy ends its streams, comes back with the same token each time. So the node remembers since
when.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable

from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.watches.cursor import CATCH_UP_MS_MAX, LACKING, Step, Target, Watch
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.member_feed import EndReason

BEHIND_S = 0.05
"""A node that lacks what a client has seen for so long compares its data with others. Rumors take less."""
CATCH_UP_S_MAX = CATCH_UP_MS_MAX / 1_000
TOKENS_KEPT = 16_384
"""Some 2 MB."""


class Follower:
    """One client. Hand it back to ``KeyFeed.unfollow``."""

    def __init__(
        self, engine: Engine, target: Target, seen: WatchToken | None, anew: str, token: int, since_s: float
    ) -> None:
        self.ended: EndReason | None = None
        """Set once nothing more is shown."""
        self.token = token
        """The hash of what its client came with; 0 for nothing."""
        self.since_s = since_s
        """When it first came with that, by the clock of the event loop."""
        self._engine = engine
        self._has_news = asyncio.Event()
        self.watch: Watch = engine.watch(target, self._has_news.set, seen=seen, anew=anew)

    async def next(self, timeout_s: float, admit: Callable[[], Awaitable[None]] | None = None) -> Step | None:
        """The next step. None after ``timeout_s`` without any, or when it has ended.

        ``admit`` is awaited before rows are read, and nothing suspends between it and the return.
        Raises ``CorruptRowError`` if a row on the way cannot be read.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + timeout_s
        while self.ended is None:
            if admit is not None:
                await admit()
                if self.ended is not None:
                    break
            self._has_news.clear()
            step = self.watch.take(read_now())
            if step is not None:
                return step
            if self.watch.is_behind and loop.time() >= self.since_s + CATCH_UP_S_MAX:
                self._begin_anew()
                continue
            left_s = until_s - loop.time()
            if left_s <= 0:
                return None
            try:
                async with asyncio.timeout(min(left_s, BEHIND_S) if self.watch.is_behind else left_s):
                    await self._has_news.wait()
            except TimeoutError:
                if self.watch.is_behind:
                    self._engine.refresh()
        return None

    def mark(self) -> WatchToken | None:
        """What a client that was shown everything has seen by now; None if there is more to show."""
        return self.watch.mark()

    def end(self, reason: EndReason) -> None:
        self.ended = self.ended or reason
        self._has_news.set()

    def _begin_anew(self) -> None:
        behind = self.watch
        self.watch = self._engine.watch(behind.target, self._has_news.set, seen=None, anew=LACKING)
        self._engine.end_watch(behind)


class KeyFeed:
    """All followers of one node."""

    def __init__(self) -> None:
        self._engine: Engine | None = None
        self._followers: dict[Follower, None] = {}
        self._behind: OrderedDict[int, tuple[float, float]] = OrderedDict()
        """Clients that went while this node lacked something: when each first came, and when it went."""
        self._is_closed = False

    def attach(self, engine: Engine) -> None:
        self._engine = engine

    @property
    def count(self) -> int:
        return len(self._followers)

    def follow(self, target: Target, *, seen: WatchToken | None, anew: str, token: str = "") -> Follower:
        """``seen``: what the client has been shown before, by ``token``; ``anew``: why that is of no use."""
        assert self._engine is not None, "the node was not started"
        now_s = asyncio.get_running_loop().time()
        name = hash(token)  # that of an empty text is 0
        since_s, left_s = self._behind.pop(name, (now_s, now_s))
        if now_s > left_s + CATCH_UP_S_MAX:
            since_s = now_s  # it has done something else since
        follower = Follower(self._engine, target, seen, anew, name, since_s)
        if self._is_closed:
            follower.end(EndReason.STOPPING)
        self._followers[follower] = None
        return follower

    def unfollow(self, follower: Follower) -> None:
        assert self._engine is not None
        del self._followers[follower]
        self._engine.end_watch(follower.watch)
        if follower.token and follower.watch.is_behind:
            self._behind[follower.token] = follower.since_s, asyncio.get_running_loop().time()
            if len(self._behind) > TOKENS_KEPT:
                self._behind.popitem(last=False)

    def close(self) -> None:
        """End all watches: the node stops."""
        self._is_closed = True
        for follower in self._followers:
            follower.end(EndReason.STOPPING)
