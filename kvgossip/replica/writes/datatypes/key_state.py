"""The state that a write reads before it changes a counter, an element or a TTL, including staged changes.

For example, an increment takes these steps::

    state = KeyState(group_commit, key, now)    # reads the key's entry
    event = state.next_write_event()            # chooses the write's dot and timestamp
    entry = increment_counter(state.entry, amount, expires_ms, event)
    result = state.stage(entry, event)

No element count is stored, so ``has_elements`` has to search the rows of a collection for a live element.
"""

from itertools import chain

from kvgossip.config import ENTRY_BYTES_MAX
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.entry import visible_value
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.mutations import WriteEvent
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest, format_digest
from kvgossip.model.encoding.entries import decode_entry, encode_entry, encode_without_touch
from kvgossip.model.encoding.mv_registers import peek_sibling
from kvgossip.model.ids import Key, collection_of, element_bounds, is_element
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import NO_CONDITION, Condition
from kvgossip.replica.writes.staging_area import NO_PREFETCH, PrefetchedRows
from kvgossip.store.interface import RowSummary

SCAN_BUDGET_ROWS = 10_000
"""The most deleted or expired elements that one request reads, to bound its latency.

Beyond that, the set or map is assumed to be nonempty. At worst, an empty one then keeps or gets a TTL.
"""
SCAN_ROWS_MIN = 64
"""Each search may read this many rows regardless of the budget, so small collections get an exact result."""
DECODING_COST = 5
"""An element that must be decoded counts as this many rows."""
LATEST_TIMESTAMPS_MAX = 1_024


class KeyState:
    """A key before one write. Raises ``CorruptRowError``."""

    def __init__(
        self, group_commit: GroupCommit, key: Key, now: Now, prefetched: PrefetchedRows = NO_PREFETCH
    ) -> None:
        self._group_commit = group_commit
        self.key = key
        self.now = now
        self.collection: Key | None = None
        self.collection_expiry: Expiry | None = None
        """The TTL of that set or map as a whole, if it has ever had one."""
        if is_element(key):
            self.collection = collection_of(key)
            self.collection_expiry = find_collection_expiry(group_commit, self.collection, prefetched)
        self._old_data, entry = group_commit.find_entry(key, prefetched)
        assert not isinstance(entry, CollectionExpiry), "an expiry row is not an element"
        self.entry: Register | CounterEntry | None = entry
        """The CRDT state, including deleted and expired data. None if the key has no row."""
        self.value = self.read_value(entry)

    def read_value(self, entry: Register | CounterEntry | None) -> Value | None:
        """Return what a client would read now if the key held ``entry``."""
        cutoff = TIMESTAMP_ZERO
        if self.collection_expiry is not None:
            cutoff = self.collection_expiry.read_cutoff(self.now.wall_ms)
        return visible_value(entry, self.now.wall_ms, cutoff=cutoff)

    def check_condition(self, condition: Condition) -> Rejected | None:
        if condition is NO_CONDITION:
            return None
        etag = None
        if self.entry is not None and self._old_data is not None:
            etag = etag_of(self._group_commit, self.key, self.entry, self._old_data, self.now)
        if condition.holds(etag, is_live=self.value is not None):
            return None
        detail = f"the key is at version {etag or 'none'} on this node; read it again before you retry"
        return Rejected(RejectReason.PRECONDITION_FAILED, detail)

    def next_write_event(self) -> WriteEvent:
        """Return the dot, the timestamp and the other inputs that a CRDT mutation of this key needs."""
        dot = self._group_commit.writer.next_dot()
        old_timestamp = TIMESTAMP_ZERO if self.entry is None else self.entry.last_timestamp
        timestamp = next_write_timestamp(self._group_commit, self.now, old_timestamp, self.collection_expiry)
        return WriteEvent(dot, timestamp, self.now.wall_ms, self.collection_expiry)

    def stage(
        self,
        entry: Register | CounterEntry,
        event: WriteEvent,
        *,
        is_ttl_only: bool = False,
        expires_ms: int = 0,
        counter_value: int | None = None,
    ) -> Written | Rejected:
        """Stage ``entry``, and return the result for the client.

        ``is_ttl_only`` tells watches that the value has not changed. The other keywords go into the result.
        """
        group_commit = self._group_commit
        data = encode_entry(entry)
        rejection = self._check_limits(event, data)
        if rejection is not None:
            return rejection
        summary = self._old_row_summary()
        group_commit.stage_own_dot(event.dot)
        group_commit.stage_entry(
            self.key, entry, data, replaced=summary, source=None, is_local_write=True, is_ttl_only=is_ttl_only
        )
        group_commit.formats.mark_extended_types()
        group_commit.hlc.use(event.timestamp, self.now)
        etag = etag_of(group_commit, self.key, entry, data, self.now)
        return Written(event.dot, event.timestamp, etag, self.value is None, None, counter_value, expires_ms)

    def _check_limits(self, event: WriteEvent, data: bytes) -> Rejected | None:
        if event.timestamp > TIMESTAMP_MAX:
            detail = "the entry has the highest possible timestamp (year 3000)"
            return Rejected(RejectReason.STAMPS_EXHAUSTED, detail)
        # Merges can push an entry over the size limit. It stays writable as long as it does not grow.
        old_size = len(self._old_data or b"")
        if len(data) > ENTRY_BYTES_MAX and len(data) > old_size:
            detail = f"the entry would have {len(data)} bytes: at most {ENTRY_BYTES_MAX} are allowed"
            return Rejected(RejectReason.ENTRY_TOO_LARGE, detail)
        return None

    def _old_row_summary(self) -> RowSummary | None:
        if self.entry is None or self._old_data is None:
            return None
        digest = self._group_commit.digest_of(self.key, self._old_data)
        return self._group_commit.summary_of(self.key, self.entry, digest)


def next_write_timestamp(
    group_commit: GroupCommit, now: Now, above: Timestamp, collection_expiry: Expiry | None
) -> Timestamp:
    """Return a timestamp above those of an entry and its collection, even if a fast clock set them."""
    if collection_expiry is not None:
        # Deleting a set or map removes all writes below ``permanent_cutoff``. This write must be later.
        above = max(above, collection_expiry.timestamp, collection_expiry.permanent_cutoff)
    return group_commit.hlc.next(now, above=above)


def etag_of(
    group_commit: GroupCommit, key: Key, entry: Register | CounterEntry, data: bytes, now: Now
) -> str:
    """Return the ETag of ``entry``, whose encoding is ``data``. It ignores a touch."""
    digest = entry_digest(group_commit.digest_seed, key, encode_without_touch(entry, data))
    return entry.version(format_digest(digest), now.wall_ms)


# -- collections


def find_collection_expiry(
    group_commit: GroupCommit, collection: Key, prefetched: PrefetchedRows = NO_PREFETCH
) -> Expiry | None:
    """Return the expiry of a set or map, including staged changes. Raises ``CorruptRowError``."""
    data = group_commit.find(collection, prefetched)
    if data is None:
        return None
    row = decode_entry(collection, data)
    assert isinstance(row, CollectionExpiry)
    return row.expiry


def has_elements(group_commit: GroupCommit, collection: Key, now: Now) -> bool:
    """Return True if a collection has a live element, or may have one. Raises ``CorruptRowError``."""
    expiry = find_collection_expiry(group_commit, collection)
    cutoff = TIMESTAMP_ZERO if expiry is None else expiry.read_cutoff(now.wall_ms)
    return has_elements_from(group_commit, collection, cutoff, now)


def has_elements_from(group_commit: GroupCommit, collection: Key, cutoff: Timestamp, now: Now) -> bool:
    """Search for a live element, ignoring writes before ``cutoff``.

    The search starts where the last one ended and wraps around, so removing all elements one by one visits
    each row about once.
    """
    scan_hints = group_commit.scan_hints
    first, last = element_bounds(collection)
    start = scan_hints.find_position(collection) or first
    # If the element at which the last search ended is still live, a point read is enough.
    data = group_commit.find(start)
    if data is not None:
        is_live, _ = _check_element(start, data, cutoff, now)
        if is_live:
            return True
    rows = group_commit.scan(start, last)
    if start > first:
        rows = chain(rows, group_commit.scan(first, start))
    for scanned, (key, data) in enumerate(rows):
        is_live, cost = _check_element(key, data, cutoff, now)
        is_over_budget = False
        if not is_live:
            spent = scan_hints.spend(cost, now.monotonic_ms)
            is_over_budget = spent > SCAN_BUDGET_ROWS and scanned >= SCAN_ROWS_MIN
        if is_live or is_over_budget:
            scan_hints.record_position(collection, key)
            return True
    return False


def sample_element_timestamp(group_commit: GroupCommit, collection: Key, now: Now) -> None:
    """Tell the HLC if the element that was found last is ahead, which it may not know after an upgrade."""
    key = group_commit.scan_hints.find_position(collection)
    data = None if key is None else group_commit.find(key)
    if key is not None and data is not None:
        hlc, timestamp = group_commit.hlc, _element_timestamp(key, data)
        if timestamp > hlc.latest_ahead and hlc.is_ahead(timestamp, now):
            hlc.record_ahead(timestamp)


def latest_element_timestamp(group_commit: GroupCommit, collection: Key) -> Timestamp:
    """Return a timestamp that only elements which the HLC has observed can exceed.

    This reads the whole collection, unless it has done so since the last timestamp that was ahead.
    """
    known = group_commit.hlc.latest_timestamps
    if collection not in known:
        if len(known) >= LATEST_TIMESTAMPS_MAX:
            del known[next(iter(known))]
        rows = group_commit.scan(*element_bounds(collection))
        known[collection] = max((_element_timestamp(key, data) for key, data in rows), default=TIMESTAMP_ZERO)
    return known[collection]


def _element_timestamp(key: Key, data: bytes) -> Timestamp:
    sibling = peek_sibling(data)
    return decode_entry(key, data).last_timestamp if sibling is None else sibling[1]


def _check_element(key: Key, data: bytes, cutoff: Timestamp, now: Now) -> tuple[bool, int]:
    """Return whether an element is live, and how many rows the check takes from the scan budget."""
    sibling = peek_sibling(data)
    if sibling is not None:
        _, timestamp, has_value = sibling
        return has_value and timestamp >= cutoff, 1
    entry = decode_entry(key, data)
    assert not isinstance(entry, CollectionExpiry)
    return visible_value(entry, now.wall_ms, cutoff=cutoff) is not None, DECODING_COST
