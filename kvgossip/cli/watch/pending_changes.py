"""What the keys of a watch hold, and which of them a command has yet to hear of.

Only names, values and types count. A renewal by ``ttl`` changes none of them, and neither does a node that
begins anew and shows everything again.
"""

import json
import time
from typing import Any

from xxhash import xxh3_128_digest

DEBOUNCE_S = 0.2
"""A command hears of a change once there was no other for this long."""
DEBOUNCE_S_MAX = 2.0

Event = dict[str, Any]


class ChangeTracker:
    """The keys of one watch."""

    def __init__(self, *, keeps_events: bool) -> None:
        self.events: dict[str, Event] | None = {} if keeps_events else None
        """The last event of each key that has a value."""
        self._current: dict[str, bytes] = {}
        """What each key holds, as a digest."""
        self._reported: dict[str, bytes] | None = None
        """The same when the command last heard of it; None before the first time."""
        self.is_caught_up = False
        """Whether the watch has caught up: all keys that the node holds were shown."""
        self._first_change_s: float | None = None
        """When the first change came that the command has not heard of."""
        self._due_s = 0.0

    def handle_event(self, kind: str, event: Event) -> None:
        if kind == "reset":
            self.is_caught_up = False
            self._current.clear()
            if self.events is not None:
                self.events.clear()
        elif kind == "present":
            self.is_caught_up = True
            self._record_change()
        elif kind in ("put", "conflict"):
            self._update(event["key"], _digest(event), event)
        elif kind in ("delete", "expire"):
            self._update(event["key"], None, event)

    def invalidate(self, key: str) -> None:
        """The command may have seen something else than what it was last told of this key."""
        if self._reported is not None:
            self._reported[key] = b""  # neither a digest nor absent
        self._record_change()

    def mark_reported(self) -> None:
        """The command need not hear of what the keys hold now."""
        self._reported = self._current.copy()
        self._first_change_s = None

    def wait_s(self) -> float | None:
        """How long until ``take_changed`` may have something; None if that takes another event."""
        if self._first_change_s is None or not self.is_caught_up:
            return None
        return max(self._due_s - time.monotonic(), 0.0)

    def take_changed(self) -> list[str] | None:
        """The keys that the command hears of now, at first all; None if it is not time or nothing changed."""
        if self.wait_s() != 0.0:
            return None
        self._first_change_s = None
        reported, current = self._reported, self._current
        if reported == current:
            return None
        self._reported = current.copy()
        before = reported or {}
        return sorted(key for key in before.keys() | current.keys() if before.get(key) != current.get(key))

    def _update(self, key: str, digest: bytes | None, event: Event) -> None:
        if self._current.get(key) != digest:
            self._record_change()
        self._current.pop(key, None)
        if digest is not None:
            self._current[key] = digest
        if self.events is not None:
            self.events.pop(key, None)
            if digest is not None:
                self.events[key] = event

    def _record_change(self) -> None:
        now_s = time.monotonic()
        self._first_change_s = self._first_change_s or now_s
        self._due_s = min(now_s + DEBOUNCE_S, self._first_change_s + DEBOUNCE_S_MAX)


def _digest(event: Event) -> bytes:
    """Equal for equal values and types. The order of siblings says only which was written last."""
    fields = ("type", "value", "value_base64")
    values = [[sibling.get(field) for field in fields] for sibling in event.get("values", [event])]
    return xxh3_128_digest(json.dumps(sorted(values, key=json.dumps)).encode())
