"""Publishes what happens among the members: to streams of events over HTTP, and to hooks in Python.

The replica notifies, and the engine publishes here, on the event loop. A listener has a bounded queue. One
that does not keep up is dropped, and this reason is the last thing that it gets. A hook is called at once, so
it must be quick; one that raises is written to the log and called again the next time. Nothing here can hold
up the loop or the other listeners.
"""

import asyncio
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum

from kvgossip.node.interface.effects import Event, MemberEvent

QUEUED_EVENTS_MAX = 1_024
"""Events that wait for one listener: room for some hundred members that go and come at once."""
SUBSCRIPTIONS_MAX = 64


class MemberEventKind(StrEnum):
    """What can happen to another member. What a node does itself is not an event for it."""

    JOIN = "join"
    """A member that this node had never heard of."""
    ALIVE = "alive"
    """It is live from now on: it is new, back, or no longer suspected."""
    SUSPECT = "suspect"
    DOWN = "down"
    LEAVE = "leave"
    """It announced that it leaves."""
    CHANGE = "change"
    """What it says of itself is new: its start, addresses, zone, tags, version or health."""
    FORGET = "forget"


class EndReason(StrEnum):
    """Why a stream of events is over."""

    SLOW = "slow"
    STOPPING = "stopping"
    FORBIDDEN = "forbidden"
    """The listener may not see them any more."""
    GONE = "gone"
    """Nobody reads it any more."""


Hook = Callable[[MemberEvent], None]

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
    """One stream: its events in order, then the reason of its end."""

    def __init__(self, kinds: frozenset[MemberEventKind]) -> None:
        self.kinds = kinds
        self.end_reason: EndReason | None = None
        """Set once nothing more will be queued."""
        self._queue: deque[MemberEvent] = deque()
        self._wakeup = asyncio.Event()

    async def next(self, timeout_s: float) -> MemberEvent | None:
        """The next event. None after ``timeout_s`` without any, or when the stream has ended and is empty."""
        if not self._queue and self.end_reason is None:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._wakeup.wait(), timeout_s)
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
    """All listeners and hooks of one node."""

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
        """A new listener for events of ``kinds``. Hand it back to ``unlisten``."""
        subscription = MemberSubscription(kinds)
        if self._is_closed:
            subscription.end(EndReason.STOPPING)
        self._subscriptions.append(subscription)
        return subscription

    def unsubscribe(self, subscription: MemberSubscription) -> None:
        self._subscriptions.remove(subscription)

    def publish(self, event: MemberEvent) -> None:
        """Pass an event to all listeners and hooks of its kind. Never raises."""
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
        """End all streams: the node stops."""
        self._is_closed = True
        for subscription in self._subscriptions:
            subscription.end(EndReason.STOPPING)
