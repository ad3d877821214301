"""Finds the keys whose values have expired, so that watches can report them.

A value expires without any commit, so expiries must be polled. While there are watches, the poller reads the
store's index of expiry times (the *GC index*) twice a second, from where it last stopped up to the present.

The index has only the earliest expiry of each key. If two siblings of a key expire at 10:00 and 11:00, it
reports the first, and the second is then tracked in memory. Until the index has been fully built, the first
is tracked in memory too.
"""

from collections.abc import Callable

from sortedcontainers import SortedSet

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.ids import Key
from kvgossip.node.watches.expiry_index import ExpiryIndex, ExpirySearch
from kvgossip.node.watches.expiry_times import expiries
from kvgossip.node.watches.notifications import ChangeReason

EXPIRY_POLL_MS = 500
POLL_ROWS = 512
BACKLOG_POLL_MS = 10
"""The pause between polls while more than ``POLL_ROWS`` expired rows are waiting."""
UNINDEXED_EXPIRIES_MAX = 65_536
"""The most expiry times that are tracked in memory. Any further ones are dropped."""


class ExpiryPoller:
    """Calls ``notify`` for each key with a value that has expired since the previous poll."""

    def __init__(self, index: ExpiryIndex, notify: Callable[[Key, ChangeReason], None]) -> None:
        self._index = index
        self._notify = notify
        self.next_poll_ms = 0
        """When the next poll is due, in monotonic time. Expiry times are wall times."""
        self._polled_ms = 0
        """The expiry time up to which the GC index has been read."""
        self._stopped_at: Key | None = None
        """The last key read in that millisecond, or None if all of its keys are done."""
        self._unindexed_expiries: SortedSet[tuple[int, Key]] = SortedSet()
        """The expiry times that may be missing from the GC index."""

    @property
    def notified_until_ms(self) -> int:
        """All expiries up to this time have been reported."""
        return self._polled_ms if self._stopped_at is None else self._polled_ms - 1

    def start(self, *, wall_ms: int, monotonic_ms: int) -> None:
        """Start polling from the present."""
        self._polled_ms, self._stopped_at = wall_ms, None
        self.next_poll_ms = monotonic_ms + EXPIRY_POLL_MS

    def poll(self, *, wall_ms: int, monotonic_ms: int) -> None:
        if wall_ms < self._polled_ms:  # the clock was moved back, so these values are live again
            # Search earlier times too, because a key may be indexed under another sibling's expiry.
            for key in self._index.find_expired(wall_ms, self._polled_ms, ExpirySearch.INCLUDE_EARLIER):
                self._notify(key, ChangeReason.CHANGED)
            self._polled_ms, self._stopped_at = wall_ms, None
        self._poll_unindexed(wall_ms)
        is_done = self._poll_index(wall_ms)
        self.next_poll_ms = monotonic_ms + (EXPIRY_POLL_MS if is_done else BACKLOG_POLL_MS)

    def track(self, key: Key, entry: Entry | None) -> None:
        """Remember an entry's next expiry time, unless the GC index has it.

        Later times need no memory yet, because a watch reads the key at each expiry and calls this again.
        """
        times = sorted(time_ms for time_ms in expiries(entry) if time_ms)  # 0 is a value without a TTL
        upcoming = [time_ms for time_ms in times if time_ms > self.notified_until_ms]
        if not upcoming:
            return
        is_indexed = self._index.is_complete and upcoming[0] == times[0]
        if not is_indexed and len(self._unindexed_expiries) < UNINDEXED_EXPIRIES_MAX:
            self._unindexed_expiries.add((upcoming[0], key))

    def has_polled_past(self, entry: Entry | None) -> bool:
        """Return True if all values of an entry expired by the last poll, so that no later poll finds it."""
        times = expiries(entry)
        return bool(times) and all(0 < time_ms <= self.notified_until_ms for time_ms in times)

    def check_invariants(self) -> None:
        assert len(self._unindexed_expiries) <= UNINDEXED_EXPIRIES_MAX

    def _poll_unindexed(self, wall_ms: int) -> None:
        while self._unindexed_expiries:
            expires_ms, key = self._unindexed_expiries[0]
            if expires_ms > wall_ms:
                return
            self._unindexed_expiries.pop(0)
            self._notify(key, ChangeReason.EXPIRED)

    def _poll_index(self, wall_ms: int) -> bool:
        """Report the next values that expired by ``wall_ms``. Return True if none remain."""
        first_ms = self.notified_until_ms + 1
        if first_ms > wall_ms:
            return True
        rows = self._index.plain_values(first_ms, wall_ms, rows_max=POLL_ROWS, after=self._stopped_at)
        for _, key in rows:
            self._notify(key, ChangeReason.EXPIRED)
        is_done = len(rows) < POLL_ROWS
        if is_done:
            self._polled_ms, self._stopped_at = wall_ms, None
        else:
            self._polled_ms, self._stopped_at = rows[-1]
        # Counters, sets and maps are indexed separately. Read them just as far, to keep a single position.
        last_ms = self.notified_until_ms
        if first_ms <= last_ms:
            for key in self._index.counters_and_collections(first_ms, last_ms, page_rows=POLL_ROWS):
                # A set or map that was deleted or made persistent is indexed too, but has not expired.
                if not self._index.is_removed_ttl(key):
                    self._notify(key, ChangeReason.EXPIRED)
        return is_done
