"""Tracks the state of watched keys, and debounces the changes to report to a command.

Only names, values and content types count. A touch is not a change, and neither is a watch reset after which
the node resends the same keys.
"""

import json
import time
from typing import Any

from xxhash import xxh3_128_digest

DEBOUNCE_S = 0.2
"""Changes are reported after this long without another, but within ``DEBOUNCE_S_MAX``."""
DEBOUNCE_S_MAX = 2.0

Event = dict[str, Any]


class ChangeTracker:
    """The current state of one watch's keys, and the state that was last reported."""

    def __init__(self, *, keeps_events: bool) -> None:
        self.events: dict[str, Event] | None = {} if keeps_events else None
        """The last event of each key that has a value."""
        self._current: dict[str, bytes] = {}
        """The digest of each key's values."""
        self._not_resent: dict[str, tuple[bytes, Event]] = {}
        """The digests and events from before a reset, which are restored if the resend is partial."""
        self._reported: dict[str, bytes] | None = None
        """The digests as of the last report, or None before the first one."""
        self.is_caught_up = False
        """Whether the watch has received every key that the node stores."""
        self._first_change_s: float | None = None
        """The monotonic time of the first unreported change."""
        self._due_s = 0.0

    def handle_event(self, kind: str, event: Event) -> None:
        if kind == "reset":
            self.is_caught_up = False
            events = self.events or {}
            self._not_resent |= {key: (digest, events.get(key, {})) for key, digest in self._current.items()}
            self._current.clear()
            if self.events is not None:
                self.events.clear()
        elif kind == "present":
            not_resent, self._not_resent = self._not_resent, {}
            if event.get("partial"):
                for key, (digest, last_event) in not_resent.items():
                    self._update(key, digest, last_event)
            self.is_caught_up = True
            self._record_change()
        elif kind in ("put", "conflict"):
            self._update(event["key"], _digest(event), event)
        elif kind in ("delete", "expire"):
            self._update(event["key"], None, event)

    def invalidate(self, key: str) -> None:
        """Report ``key`` again, because the command may have seen a value other than the reported one.

        ``watch --files`` calls this whenever it changes a key's file. If a value goes from A to B and back
        within the debounce delay, the digests show no change, but the command may have read B from the file.
        """
        if self._reported is not None:
            self._reported[key] = b""  # neither a digest nor absent
        self._record_change()

    def mark_reported(self) -> None:
        self._reported = self._current.copy()
        self._first_change_s = None

    def wait_s(self) -> float | None:
        """Return the seconds until ``take_changed`` is due, which is exactly 0.0 once it is.

        Return None if there is no deadline, because nothing has changed or the watch has not caught up.
        """
        if self._first_change_s is None or not self.is_caught_up:
            return None
        return max(self._due_s - time.monotonic(), 0.0)

    def take_changed(self) -> list[str] | None:
        """Return the keys changed since the last report, or all keys the first time.

        Return None if no report is due yet, or if nothing has changed.
        """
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
        self._not_resent.pop(key, None)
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
    """Hash the values and content types, ignoring sibling order, which only reflects write order."""
    fields = ("type", "value", "value_base64")
    values = [[sibling.get(field) for field in fields] for sibling in event.get("values", [event])]
    return xxh3_128_digest(json.dumps(sorted(values, key=json.dumps)).encode())
