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
from kvgossip.node.watches.cursor import CATCH_UP_MS_MAX, RESET_NODE_BEHIND, Watch, WatchStep, WatchTarget
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.member_feed import EndReason

SYNC_AFTER_S = 0.05
"""A node that lacks what a client has seen for so long compares its data with others. Rumors take less."""
CATCH_UP_S_MAX = CATCH_UP_MS_MAX / 1_000
TRACKED_TOKENS_MAX = 16_384
"""Some 2 MB."""


class WatchSubscription:
    """One client. Hand it back to ``KeyFeed.unfollow``."""

    def __init__(
        self,
        engine: Engine,
        target: WatchTarget,
        seen: WatchToken | None,
        reset_reason: str,
        token_hash: int,
        first_seen_s: float,
    ) -> None:
        self.end_reason: EndReason | None = None
        """Set once nothing more is shown."""
        self.token_hash = token_hash
        """The hash of what its client came with; 0 for nothing."""
        self.first_seen_s = first_seen_s
        """When it first came with that, by the clock of the event loop."""
        self._engine = engine
        self._wakeup = asyncio.Event()
        self.watch: Watch = engine.watch(target, self._wakeup.set, seen=seen, reset_reason=reset_reason)

    async def next(
        self, timeout_s: float, admit: Callable[[], Awaitable[None]] | None = None
    ) -> WatchStep | None:
        """The next step. None after ``timeout_s`` without any, or when it has ended.

        ``admit`` is awaited before rows are read, and nothing suspends between it and the return.
        Raises ``CorruptRowError`` if a row on the way cannot be read.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_s
        while self.end_reason is None:
            if admit is not None:
                await admit()
                if self.end_reason is not None:
                    break
            self._wakeup.clear()
            step = self.watch.take(read_now())
            if step is not None:
                return step
            if self.watch.is_behind and loop.time() >= self.first_seen_s + CATCH_UP_S_MAX:
                self._reset()
                continue
            remaining_s = deadline_s - loop.time()
            if remaining_s <= 0:
                return None
            try:
                async with asyncio.timeout(
                    min(remaining_s, SYNC_AFTER_S) if self.watch.is_behind else remaining_s
                ):
                    await self._wakeup.wait()
            except TimeoutError:
                if self.watch.is_behind:
                    self._engine.refresh()
        return None

    def checkpoint(self) -> WatchToken | None:
        """What a client that was shown everything has seen by now; None if there is more to show."""
        return self.watch.current_token()

    def end(self, reason: EndReason) -> None:
        self.end_reason = self.end_reason or reason
        self._wakeup.set()

    def _reset(self) -> None:
        old_watch = self.watch
        self.watch = self._engine.watch(
            old_watch.target, self._wakeup.set, seen=None, reset_reason=RESET_NODE_BEHIND
        )
        self._engine.end_watch(old_watch)


class WatchFeed:
    """All followers of one node."""

    def __init__(self) -> None:
        self._engine: Engine | None = None
        self._subscriptions: dict[WatchSubscription, None] = {}
        self._waiting_tokens: OrderedDict[int, tuple[float, float]] = OrderedDict()
        """Clients that went while this node lacked something: when each first came, and when it went."""
        self._is_closed = False

    def attach(self, engine: Engine) -> None:
        self._engine = engine

    @property
    def count(self) -> int:
        return len(self._subscriptions)

    def subscribe(
        self, target: WatchTarget, *, seen: WatchToken | None, reset_reason: str, token: str = ""
    ) -> WatchSubscription:
        """``seen``: what the client has been shown before, by ``token``; ``anew``: why that is of no use."""
        assert self._engine is not None, "the node was not started"
        now_s = asyncio.get_running_loop().time()
        token_hash = hash(token)  # that of an empty text is 0
        first_seen_s, disconnected_s = self._waiting_tokens.pop(token_hash, (now_s, now_s))
        if now_s > disconnected_s + CATCH_UP_S_MAX:
            first_seen_s = now_s  # it has done something else since
        subscription = WatchSubscription(self._engine, target, seen, reset_reason, token_hash, first_seen_s)
        if self._is_closed:
            subscription.end(EndReason.STOPPING)
        self._subscriptions[subscription] = None
        return subscription

    def unsubscribe(self, subscription: WatchSubscription) -> None:
        assert self._engine is not None
        del self._subscriptions[subscription]
        self._engine.end_watch(subscription.watch)
        if subscription.token_hash and subscription.watch.is_behind:
            self._waiting_tokens[subscription.token_hash] = (
                subscription.first_seen_s,
                asyncio.get_running_loop().time(),
            )
            if len(self._waiting_tokens) > TRACKED_TOKENS_MAX:
                self._waiting_tokens.popitem(last=False)

    def close(self) -> None:
        """End all watches: the node stops."""
        self._is_closed = True
        for subscription in self._subscriptions:
            subscription.end(EndReason.STOPPING)
