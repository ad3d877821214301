"""Finds the keys whose values have expired, by reading the store's GC index (``model/gc/deadline.py``).

While there are watches, ``ExpiryPoller`` reads the index twice a second, from where it last stopped up to the
present. Two ranges of the index hold expiry times:

    plain values             indexed under the time itself
    counters, sets, maps     indexed under ``shared_expiry_deadline(time)``, from ``SHARED_EXPIRY_BIT`` up

The index has only the earliest expiry of each key. If two siblings expire at 10:00 and 11:00, their key stays
indexed at 10:00 until GC removes the first, so the poller tracks the second in memory. Until the index has
been fully built, it tracks the first in memory too.
"""

from collections.abc import Callable, Iterator, Sequence

from sortedcontainers import SortedSet

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.gc.deadline import NEVER, SHARED_EXPIRY_BIT, TOMBSTONE_BIT, shared_expiry_deadline
from kvgossip.model.ids import Key, is_collection_key
from kvgossip.replica.watches.changes import PENDING_KEYS_MAX, ChangeReason
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store

EXPIRY_POLL_MS = 500
POLL_ROWS = 512
BACKLOG_POLL_MS = 10
"""The pause between polls while more than ``POLL_ROWS`` expired rows are waiting."""
UNINDEXED_EXPIRIES_MAX = 65_536
"""The most expiry times that are tracked in memory. Any further ones are dropped."""
_EARLIEST_EXPIRY_MS = 1
"""An expiry time of 0 means that there is no TTL."""


def expiries(entry: Entry | None) -> tuple[int, ...]:
    """Return the expiry time of each value in an entry, with 0 for a value without a TTL."""
    if entry is None:
        return ()
    if isinstance(entry, LwwRegister):
        return () if entry.value is None else (entry.value.expires_ms,)
    if isinstance(entry, CollectionExpiry):
        return (entry.expiry.at_ms,)
    if isinstance(entry, CounterEntry):
        # A later TTL on the base value can override that of the increments, and the reverse.
        expiry = entry.effective_expiry()
        return (*expiries(entry.effective_register()), 0 if expiry is None else expiry.at_ms)
    return tuple(sibling.value.expires_ms for sibling in entry.siblings if sibling.value is not None)


class ExpiryPoller:
    """Calls ``notify`` for each key with a value that has expired since the previous poll."""

    def __init__(
        self, store: Store, group_commit: GroupCommit, notify: Callable[[Key, ChangeReason], None]
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._notify = notify
        self.next_poll_ms = 0
        """When the next poll is due, in monotonic time. Expiry times are wall times."""
        self._polled_ms = 0
        """The expiry time up to which the GC index has been read."""
        self._stopped_at: Key | None = None
        """The last key read in that millisecond, or None if all of its keys are done."""
        self._deferred_until_ms = 0
        """The latest expiry time that a watch has left to the next poll."""
        self._unindexed_expiries: SortedSet[tuple[int, Key]] = SortedSet()
        """The expiry times that may be missing from the GC index."""

    @property
    def is_index_complete(self) -> bool:
        """False while the index is being built, so that a search may miss keys."""
        return self._group_commit.gc_index.is_complete

    @property
    def notified_until_ms(self) -> int:
        """All expiries up to this time have been reported."""
        return self._polled_ms if self._stopped_at is None else self._polled_ms - 1

    def start(self, *, wall_ms: int, monotonic_ms: int) -> None:
        """Start polling from the present."""
        self._polled_ms, self._stopped_at = wall_ms, None
        self.next_poll_ms = monotonic_ms + EXPIRY_POLL_MS

    def poll(self, *, wall_ms: int, monotonic_ms: int) -> None:
        seen_ms, self._deferred_until_ms = max(self._polled_ms, self._deferred_until_ms), 0
        # If the clock was moved back, these values are live again.
        for key in self.find_expired(wall_ms, seen_ms, include_earlier=True):
            self._notify(key, ChangeReason.CHANGED)
        if wall_ms < self._polled_ms:
            self._polled_ms, self._stopped_at = wall_ms, None
        self._poll_unindexed(wall_ms)
        is_done = self._poll_index(wall_ms)
        self.next_poll_ms = monotonic_ms + (EXPIRY_POLL_MS if is_done else BACKLOG_POLL_MS)

    def skip_poll(self, monotonic_ms: int) -> None:
        self.next_poll_ms = monotonic_ms + EXPIRY_POLL_MS

    def rewind(self, wall_ms: int) -> None:
        """Make the next poll report all expiries after this time, even if that repeats some."""
        if wall_ms < self._polled_ms:
            self._deferred_until_ms = max(self._deferred_until_ms, self._polled_ms)
            self._polled_ms, self._stopped_at = wall_ms, None

    def try_defer(self, entry: Entry | None, wall_ms: int) -> bool:
        """Return True if a value has expired since the last poll, so that the next one reports the entry."""
        is_due = any(self.notified_until_ms < time_ms <= wall_ms for time_ms in expiries(entry))
        if is_due:
            self._deferred_until_ms = max(self._deferred_until_ms, wall_ms)
        return is_due

    def track(self, key: Key, entry: Entry | None) -> None:
        """Remember an entry's next expiry time, unless the GC index has it.

        Later times need no memory yet, because a watch reads the key at each expiry and calls this again.
        """
        if isinstance(entry, LwwRegister) and self.is_index_complete:
            return  # it has only one expiry time
        times = sorted(time_ms for time_ms in expiries(entry) if time_ms)  # 0 is a value without a TTL
        upcoming = [time_ms for time_ms in times if time_ms > self.notified_until_ms]
        if not upcoming:
            return
        is_indexed = self.is_index_complete and upcoming[0] == times[0]
        if not is_indexed and len(self._unindexed_expiries) < UNINDEXED_EXPIRIES_MAX:
            self._unindexed_expiries.add((upcoming[0], key))

    def has_polled_past(self, entry: Entry | None) -> bool:
        """Return True if all values of an entry expired by the last poll, so that no later poll finds it."""
        times = expiries(entry)
        return bool(times) and all(0 < time_ms <= self.notified_until_ms for time_ms in times)

    def may_have_expired(self, gc_deadline: int, wall_ms: int) -> bool:
        """Return True if a client may have found a row with this GC deadline expired by ``wall_ms``."""
        if gc_deadline == NEVER:
            return not self.is_index_complete
        expires_ms = gc_deadline & ~(SHARED_EXPIRY_BIT | TOMBSTONE_BIT)
        return expires_ms <= max(wall_ms, self.notified_until_ms)

    def find_expired(self, after_ms: int, until_ms: int, *, include_earlier: bool) -> Sequence[Key]:
        """Return keys that expired between two times. The result may be truncated.

        Only ``include_earlier`` finds the later siblings of multi-value keys, at the cost of false positives.

        Each of the two ranges yields at most ``PENDING_KEYS_MAX + 1`` keys. That is one more than a watch can
        queue, which tells the watch to rescan all its keys instead.
        """
        # Stay below the index range of counters, sets and maps, which is searched separately.
        until_ms = min(until_ms, SHARED_EXPIRY_BIT - 1)
        if until_ms <= after_ms:
            return ()
        rows_max = PENDING_KEYS_MAX + 1
        first_ms = max(after_ms + 1, _EARLIEST_EXPIRY_MS)
        plain_first_ms = _EARLIEST_EXPIRY_MS if include_earlier else first_ms
        rows = self._store.scan_gc_deadlines(plain_first_ms, until_ms, rows_max=rows_max)
        if self._group_commit.formats.has_extended_types:
            first, last = shared_expiry_deadline(first_ms), shared_expiry_deadline(until_ms)
            rows += self._store.scan_gc_deadlines(first, last, rows_max=rows_max)
        return [key for _, key in rows]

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
        rows = self._store.scan_gc_deadlines(first_ms, wall_ms, rows_max=POLL_ROWS, after=self._stopped_at)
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
            for key in self._counters_and_collections(first_ms, last_ms):
                if not self._is_removed_ttl(key):
                    self._notify(key, ChangeReason.EXPIRED)
        return is_done

    def _counters_and_collections(self, first_ms: int, last_ms: int) -> Iterator[Key]:
        """Yield all counters, sets and maps that expire from ``first_ms`` to ``last_ms``."""
        if not self._group_commit.formats.has_extended_types:
            return
        first, last = shared_expiry_deadline(first_ms), shared_expiry_deadline(last_ms)
        after = None
        while True:
            page = self._store.scan_gc_deadlines(first, last, rows_max=POLL_ROWS, after=after)
            for _, key in page:
                yield key
            if len(page) < POLL_ROWS:
                return
            first, after = page[-1]

    def _is_removed_ttl(self, key: Key) -> bool:
        """Return True for a set or map that was deleted or made persistent. It is indexed only for GC."""
        if not is_collection_key(key):
            return False
        try:
            entry = RowReader(self._store).get(key)
        except CorruptRowError, EncodingError:
            return False  # each watch handles the error when it reads the row
        return entry is not None and entry.is_tombstone
