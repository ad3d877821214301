"""Finds out which keys of a follower are kept alive, so that its snapshot can say so. It does no I/O.

A watch does not report renewals, because they would wake every follower of a fleet. The expiry time that a
follower was sent therefore does not tell a live instance from a key that is about to expire. So a follower
with a snapshot file reads each value with a TTL again, until it finds a later expiry time. That takes one
read for a keep-alive, however long it runs, and two for a value that expires.

The stream's reader calls ``note``. Another thread may call the other methods without a lock.
"""

from collections.abc import Sequence
from math import inf
from typing import NamedTuple

from kvgossip.client.batch import batch_call, encode_line
from kvgossip.client.entry import Entry
from kvgossip.client.http.request import Call, ClientOperation

CHECK_FRACTIONS = (0.4, 0.8)
"""When to check, as parts of the remaining TTL. A keep-alive renews after a third at the latest."""
INTERVAL_MS = 400
"""The least time between two requests."""
RETRY_MS = 3_000
BATCH_KEYS_MAX = 2_000
BATCH_BYTES_MAX = 1 << 20


class _Check(NamedTuple):
    entry: Entry
    noted_ms: float
    due_ms: float


class RenewalChecks:
    def __init__(self) -> None:
        self._renewed: dict[str, Entry] = {}
        self._noted: dict[str, _Check | None] = {}
        """The reader's changes to ``_checks``, which it must not modify itself."""
        self._checks: dict[str, _Check] = {}
        self._earliest_due_ms = inf
        self._requested_ms = -inf

    def is_renewed(self, entry: Entry) -> bool:
        """Whether this very value is known to live beyond its ``expires_ms``."""
        return self._renewed.get(entry.key) is entry

    def mark_renewed(self, entry: Entry) -> None:
        self._renewed[entry.key] = entry

    def note(self, key: str, entry: Entry | None, now_ms: float) -> None:
        """Note the new value of a key, or that it is gone."""
        previous = self._renewed.pop(key, None)
        if previous is not None and entry is not None and entry.body == previous.body:
            self.mark_renewed(entry)  # another holder has taken the key over
        self._noted[key] = None if entry is None or entry.expires_ms is None else _plan(entry, now_ms, now_ms)

    def take_due(self, now_ms: float) -> list[Entry]:
        """Return the values to read now. Without ``handle_results``, they are due again after a pause."""
        while self._noted:
            key, check = self._noted.popitem()
            if check is None:
                self._checks.pop(key, None)
            else:
                self._schedule(check)
        if now_ms < self._earliest_due_ms or 0 <= now_ms - self._requested_ms < INTERVAL_MS:
            return []
        due: list[Entry] = []
        size = 0
        self._requested_ms, self._earliest_due_ms = now_ms, inf
        for check in list(self._checks.values()):
            if check.due_ms <= now_ms and len(due) < BATCH_KEYS_MAX and size < BATCH_BYTES_MAX:
                due.append(check.entry)
                size += len(check.entry.body)
                self._schedule(check._replace(due_ms=now_ms + RETRY_MS))
            elif check.due_ms < self._earliest_due_ms:
                self._earliest_due_ms = check.due_ms
        return due

    def handle_results(self, due: Sequence[Entry], results: Sequence[object], now_ms: float) -> bool:
        """Take the results of ``read_call(due)``. Return True if they show a renewal."""
        has_found = False
        for entry, current in zip(due, results, strict=False):
            check = self._checks.pop(entry.key)
            if entry.key in self._noted:
                continue  # it has changed meanwhile
            if isinstance(current, Entry) and (current.expires_ms or inf) > (entry.expires_ms or inf):
                self.mark_renewed(entry)
                has_found = True
            else:
                self._schedule(_plan(entry, check.noted_ms, now_ms))
        return has_found

    def _schedule(self, check: _Check) -> None:
        self._checks[check.entry.key] = check
        self._earliest_due_ms = min(self._earliest_due_ms, check.due_ms)


def read_call(entries: Sequence[Entry]) -> Call[list[object]]:
    lines = [encode_line(ClientOperation("get", "kv", entry.key)) for entry in entries]
    return batch_call(lines, list, raise_errors=False, may_retry=True)


def _plan(entry: Entry, noted_ms: float, now_ms: float) -> _Check:
    """Plan the next check. If the watch reports no expiry in time, checks go on at doubling intervals."""
    assert entry.expires_ms is not None
    times_ms = [noted_ms + fraction * (entry.expires_ms - noted_ms) for fraction in CHECK_FRACTIONS]
    end_ms = max(entry.expires_ms, noted_ms)
    overdue_ms = end_ms + max(2 * (now_ms - end_ms), INTERVAL_MS)
    return _Check(entry, noted_ms, next((time_ms for time_ms in times_ms if time_ms > now_ms), overdue_ms))
