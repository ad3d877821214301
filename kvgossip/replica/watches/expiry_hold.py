"""Keeps watches from reporting an expiry while the node is catching up (``bootstrap/catch_up.py``).

After a pause or a restart, a value may look expired only because its renewals have not arrived yet. Until
shortly after the catch-up, the node therefore does not poll for expiries, and the time in new tokens stands
still. The first poll afterwards reports the values that nobody has renewed. Meanwhile::

    a running watch   sends all changes, except those that leave a value expired since the last poll
    a resuming watch  does the same, and makes that poll begin at the time of its token
    a reset           waits, because the client would drop every key that it omits
    a first scan      waits if a key looks expired, for as long as its client allows (``scan_wait_ms``)

Reads are not affected, and never return an expired value.
"""

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key, is_element
from kvgossip.replica.reads.view import read_collection_expiry
from kvgossip.replica.watches.expiry import expiries
from kvgossip.replica.writes.committed_rows import RowReader

GRACE_MS = 2_000
"""How long the hold outlasts the catch-up. After an outage of all nodes, no peer has the renewals either, and
clients retry them once a second."""


class ExpiryHold:
    """The queries apply only while ``is_active``."""

    def __init__(self, rows: RowReader) -> None:
        self.is_active = False
        self._rows = rows
        self._started_ms: int | None = None
        self._ends_ms: int | None = None
        self._grace_ms = GRACE_MS

    def note_catch_up(self, started_ms: int | None, now_ms: int, *, has_watches: bool) -> None:
        if started_ms is None and self._started_ms is not None:
            self._ends_ms = now_ms + self._grace_ms
        elif self._started_ms is None:
            # Watches that are still held get no second grace period, or frequent pauses would never end it.
            self._grace_ms = 0 if self.is_active and has_watches else GRACE_MS
        self._started_ms = started_ms

    def advance(self, now_ms: int) -> bool:
        """Return True if the hold has just ended."""
        was_active = self.is_active
        is_in_grace = self._ends_ms is not None and now_ms < self._ends_ms
        self.is_active = self._started_ms is not None or is_in_grace
        return was_active and not self.is_active

    def blocks_scan_at(self, key: Key, entry: Entry, wall_ms: int) -> bool:
        """Return True if a scan would omit a value that a missing renewal can bring back."""
        if isinstance(entry, LwwRegister) and entry.value is None:
            return entry.touch is not None  # a sweep has removed a value that was being renewed
        expiry = read_collection_expiry(self._rows, key) if is_element(key) else None
        times = expiries(entry) if expiry is None else (*expiries(entry), expiry.at_ms)
        return any(0 < time_ms <= wall_ms for time_ms in times)
