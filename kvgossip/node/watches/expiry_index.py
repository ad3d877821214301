"""Searches the store's *GC index* for the keys that expire in a given period, which watches then report.

The index orders keys by the time at which the garbage collector must next examine them, which for a live key
is its earliest expiry (``model/gc/deadline.py``). Two separate ranges of it hold expiry times:

    plain values             indexed under the time itself
    counters, sets, maps     indexed under ``shared_expiry_deadline(time)``, from ``SHARED_EXPIRY_BIT`` up

The second group has a *shared expiry*: one TTL for the writes of many nodes. Its range is skipped unless the
node has ever stored such a type (``has_extended_types``).
"""

from collections.abc import Iterator, Sequence
from enum import Enum, auto

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.gc.deadline import SHARED_EXPIRY_BIT, shared_expiry_deadline
from kvgossip.model.ids import Key, is_collection_key
from kvgossip.node.watches.notifications import PENDING_KEYS_MAX
from kvgossip.node.write_path.committed_rows import RowReader
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store

_EARLIEST_EXPIRY_MS = 1
"""An expiry time of 0 means that there is no TTL."""


class ExpirySearch(Enum):
    EXACT = auto()
    """Search only the given period. This suffices for keys with a single value."""
    INCLUDE_EARLIER = auto()
    """Also search all earlier times, which multi-value keys require. The result has false positives.

    Suppose that two siblings expire at 10:00 and 11:00. Their key stays indexed at 10:00 until GC removes the
    first sibling, so an exact search from 10:30 would miss the second expiry.
    """


class ExpiryIndex:
    def __init__(self, store: Store, group_commit: GroupCommit) -> None:
        self._store = store
        self._group_commit = group_commit

    @property
    def is_complete(self) -> bool:
        """False while the index is being built, so that a search may miss keys."""
        return self._group_commit.gc_index.is_complete

    def plain_values(
        self, first_ms: int, last_ms: int, *, rows_max: int, after: Key | None
    ) -> Sequence[tuple[int, Key]]:
        """Return one page of expiry times and keys. At ``first_ms``, it skips the keys up to ``after``."""
        return self._store.scan_gc_deadlines(first_ms, last_ms, rows_max=rows_max, after=after)

    def counters_and_collections(self, first_ms: int, last_ms: int, *, page_rows: int) -> Iterator[Key]:
        """Yield all counters, sets and maps that expire from ``first_ms`` to ``last_ms``."""
        if not self._group_commit.formats.has_extended_types:
            return
        first, last = shared_expiry_deadline(first_ms), shared_expiry_deadline(last_ms)
        after = None
        while True:
            page = self._store.scan_gc_deadlines(first, last, rows_max=page_rows, after=after)
            for _, key in page:
                yield key
            if len(page) < page_rows:
                return
            first, after = page[-1]

    def is_removed_ttl(self, key: Key) -> bool:
        """Return True for a set or map that was deleted or made persistent. It is indexed only for GC."""
        if not is_collection_key(key):
            return False
        try:
            entry = RowReader(self._store).get(key)
        except (CorruptRowError, EncodingError):
            return False  # each watch handles the error when it reads the row
        return entry is not None and entry.is_tombstone

    def find_expired(self, after_ms: int, until_ms: int, search: ExpirySearch) -> Sequence[Key]:
        """Return keys that expired between two times. The result may be truncated.

        Each of the two ranges yields at most ``PENDING_KEYS_MAX + 1`` keys. That is one more than a watch can
        queue, which tells the watch to rescan all its keys instead.
        """
        # Stay below the index range of counters, sets and maps, which is searched separately.
        until_ms = min(until_ms, SHARED_EXPIRY_BIT - 1)
        if until_ms <= after_ms:
            return ()
        rows_max = PENDING_KEYS_MAX + 1
        first_ms = max(after_ms + 1, _EARLIEST_EXPIRY_MS)
        plain_first_ms = _EARLIEST_EXPIRY_MS if search is ExpirySearch.INCLUDE_EARLIER else first_ms
        rows = self._store.scan_gc_deadlines(plain_first_ms, until_ms, rows_max=rows_max)
        if self._group_commit.formats.has_extended_types:
            first, last = shared_expiry_deadline(first_ms), shared_expiry_deadline(until_ms)
            rows += self._store.scan_gc_deadlines(first, last, rows_max=rows_max)
        return [key for _, key in rows]
