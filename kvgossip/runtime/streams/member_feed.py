"""Publishes membership events to HTTP event streams and to Python hooks.

The engine publishes each event here, on the event loop. Every subscription has a bounded queue. If it
overflows, the subscription ends with the reason ``slow``, so a slow client blocks neither the loop nor other
clients. Hooks are called synchronously and must be fast. A hook that raises is logged and stays registered.
"""

import asyncio
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum

from kvgossip.replica.interface.effects import Event, MemberEvent

QUEUED_EVENTS_MAX = 1_024
"""The queue limit per subscription: enough for several hundred members that restart at once."""
SUBSCRIPTIONS_MAX = 64


class MemberEventKind(StrEnum):
    """The kinds of membership event. A node receives no events about itself."""

    JOIN = "join"
    ALIVE = "alive"
    """The member became alive: it is new, has returned, or is no longer suspected."""
    SUSPECT = "suspect"
    DOWN = "down"
    LEAVE = "leave"
    CHANGE = "change"
    """The member restarted, or its addresses, zone, tags, version or health changed."""
    FORGET = "forget"
    """The member, which was down or had left, was removed from the member list."""


class EndReason(StrEnum):
    SLOW = "slow"
    STOPPING = "stopping"
    FORBIDDEN = "forbidden"
    """The subscriber has lost the required permission."""
    GONE = "gone"
    """The subscriber has disconnected."""


type Hook = Callable[[MemberEvent], None]

_KINDS = {
    "member-joined": MemberEventKind.JOIN,
    "member-alive": MemberEventKind.ALIVE,
    "member-suspect": MemberEventKind.SUSPECT,
    "member-down": MemberEventKind.DOWN,
    "member-left": MemberEventKind.LEAVE,
    "member-changed": MemberEventKind.CHANGE,
    "member-restarted": MemberEventKind.CHANGE,
    "member-forgotten": MemberEventKind.FORGET,
}


def kind_of(event: MemberEvent) -> MemberEventKind:
    return _KINDS[event.name]


class MemberSubscription:
    """The event queue of one subscriber. Queued events remain readable after the stream ends."""

    def __init__(self, kinds: frozenset[MemberEventKind]) -> None:
        self.kinds = kinds
        self.end_reason: EndReason | None = None
        """Set once nothing more will be queued."""
        self._queue: deque[MemberEvent] = deque()
        self._wakeup = asyncio.Event()

    async def next(self, timeout_s: float) -> MemberEvent | None:
        """Return the next event, or None on timeout or once the stream is finished."""
        if not self._queue and self.end_reason is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._wakeup.wait()
        self._wakeup.clear()
        return self._queue.popleft() if self._queue else None

    @property
    def is_finished(self) -> bool:
        return self.end_reason is not None and not self._queue

    def push(self, event: MemberEvent) -> None:
        if self.end_reason is not None:
            return
        if len(self._queue) >= QUEUED_EVENTS_MAX:
            self.end(EndReason.SLOW)
            return
        self._queue.append(event)
        self._wakeup.set()

    def end(self, reason: EndReason) -> None:
        self.end_reason = self.end_reason or reason
        self._wakeup.set()


class MemberFeed:
    def __init__(self, write_event: Callable[[Event], None]) -> None:
        self._write_event = write_event
        self._hooks: dict[MemberEventKind, list[Hook]] = {kind: [] for kind in MemberEventKind}
        self._subscriptions: list[MemberSubscription] = []
        self._is_closed = False

    @property
    def is_full(self) -> bool:
        return len(self._subscriptions) >= SUBSCRIPTIONS_MAX

    def add_hook(self, kind: MemberEventKind, hook: Hook) -> None:
        self._hooks[kind].append(hook)

    def subscribe(self, kinds: frozenset[MemberEventKind]) -> MemberSubscription:
        """Subscribe to events of ``kinds``. The caller must eventually call ``unsubscribe``."""
        subscription = MemberSubscription(kinds)
        if self._is_closed:
            subscription.end(EndReason.STOPPING)
        self._subscriptions.append(subscription)
        return subscription

    def unsubscribe(self, subscription: MemberSubscription) -> None:
        self._subscriptions.remove(subscription)

    def publish(self, event: MemberEvent) -> None:
        """Pass an event to all subscriptions and hooks for its kind. Never raises."""
        kind = kind_of(event)
        for subscription in self._subscriptions:
            if kind in subscription.kinds:
                subscription.push(event)
        for hook in tuple(self._hooks[kind]):
            try:
                hook(event)
            except Exception:
                fields: dict[str, str | int] = {"kind": kind.value, "trace": traceback.format_exc()}
                self._write_event(Event("member-hook-failed", fields))

    def close(self) -> None:
        self._is_closed = True
        for subscription in self._subscriptions:
            subscription.end(EndReason.STOPPING)
