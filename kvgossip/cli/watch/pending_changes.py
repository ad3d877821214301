"""What the keys of a watch hold, and which of them a command has yet to hear of.

Only names, values and types count. A renewal by ``ttl`` changes none of them, and neither does a node that
begins anew and shows everything again.
"""

import json
import time
from typing import Any

from xxhash import xxh3_128_digest

SETTLE_S = 0.2
"""A command hears of a change once there was no other for this long."""
SETTLE_S_MAX = 2.0

Event = dict[str, Any]


class Held:
    """The keys of one watch."""

    def __init__(self, *, keeps_events: bool) -> None:
        self.events: dict[str, Event] | None = {} if keeps_events else None
        """The last event of each key that has a value."""
        self._now: dict[str, bytes] = {}
        """What each key holds, as a digest."""
        self._told: dict[str, bytes] | None = None
        """The same when the command last heard of it; None before the first time."""
        self.is_present = False
        """Whether the watch has caught up: all keys that the node holds were shown."""
        self._changed_s: float | None = None
        """When the first change came that the command has not heard of."""
        self._due_s = 0.0

    def take(self, kind: str, event: Event) -> None:
        if kind == "reset":
            self.is_present = False
            self._now.clear()
            if self.events is not None:
                self.events.clear()
        elif kind == "present":
            self.is_present = True
            self._note_change()
        elif kind in ("put", "conflict"):
            self._hold(event["key"], _digest(event), event)
        elif kind in ("delete", "expire"):
            self._hold(event["key"], None, event)

    def doubt(self, key: str) -> None:
        """The command may have seen something else than what it was last told of this key."""
        if self._told is not None:
            self._told[key] = b""  # neither a digest nor absent
        self._note_change()

    def skip(self) -> None:
        """The command need not hear of what the keys hold now."""
        self._told = self._now.copy()
        self._changed_s = None

    def wait_s(self) -> float | None:
        """How long until ``take_changed`` may have something; None if that takes another event."""
        if self._changed_s is None or not self.is_present:
            return None
        return max(self._due_s - time.monotonic(), 0.0)

    def take_changed(self) -> list[str] | None:
        """The keys that the command hears of now, at first all; None if it is not time or nothing changed."""
        if self.wait_s() != 0.0:
            return None
        self._changed_s = None
        told, now = self._told, self._now
        if told == now:
            return None
        self._told = now.copy()
        before = told or {}
        return sorted(key for key in before.keys() | now.keys() if before.get(key) != now.get(key))

    def _hold(self, key: str, digest: bytes | None, event: Event) -> None:
        if self._now.get(key) != digest:
            self._note_change()
        self._now.pop(key, None)
        if digest is not None:
            self._now[key] = digest
        if self.events is not None:
            self.events.pop(key, None)
            if digest is not None:
                self.events[key] = event

    def _note_change(self) -> None:
        now_s = time.monotonic()
        self._changed_s = self._changed_s or now_s
        self._due_s = min(now_s + SETTLE_S, self._changed_s + SETTLE_S_MAX)


def _digest(event: Event) -> bytes:
    """Equal for equal values and types. The order of siblings says only which was written last."""
    fields = ("type", "value", "value_base64")
    values = [[one.get(field) for field in fields] for one in event.get("values", [event])]
    return xxh3_128_digest(json.dumps(sorted(values, key=json.dumps)).encode())
