"""Looks up the TTL of a set or map (a *collection*), and whether it is empty, for the write path.

Each element is a row, and one more row holds the expiry of the whole collection. When the collection expires,
the elements' rows do not change. They count as gone because they were written before a *cutoff* timestamp.

No element count is stored, so ``has_elements`` has to search the rows for a live element. All lookups include
uncommitted writes.
"""

from itertools import chain

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.mv_registers import peek_sibling
from kvgossip.model.ids import Key, element_bounds
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows

SCAN_BUDGET_ROWS = 10_000
"""The most deleted or expired elements that one request reads, to bound its latency.

Beyond that, the set or map is assumed to be nonempty. At worst, an empty one then keeps or gets a TTL.
"""
SCAN_ROWS_MIN = 64
"""Each search may read this many rows regardless of the budget, so small collections get an exact result."""
DECODING_COST = 5
"""An element that must be decoded counts as this many rows."""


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
    cutoff = STAMP_ZERO if expiry is None else expiry.read_cutoff(now.wall_ms)
    return has_elements_from(group_commit, collection, cutoff, now)


def has_elements_from(group_commit: GroupCommit, collection: Key, cutoff: Stamp, now: Now) -> bool:
    """Search for a live element, ignoring writes before ``cutoff``.

    The search starts where the last one ended and wraps around, so removing all elements one by one visits
    each row about once.
    """
    # The hints remember where the last search ended, and how many rows the current request has read.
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
            # All searches of one request share ``now``, and the total restarts when ``now`` changes.
            spent = scan_hints.spend(cost, now.monotonic_ms)
            is_over_budget = spent > SCAN_BUDGET_ROWS and scanned >= SCAN_ROWS_MIN
        if is_live or is_over_budget:
            scan_hints.record_position(collection, key)
            return True
    return False


def _check_element(key: Key, data: bytes, cutoff: Stamp, now: Now) -> tuple[bool, int]:
    """Return whether an element is live, and how many rows the check takes from the scan budget."""
    # An element with a single write and no TTL of its own can be checked without decoding it.
    sibling = peek_sibling(data)
    if sibling is not None:
        _, stamp, has_value = sibling
        return has_value and stamp >= cutoff, 1
    entry = decode_entry(key, data)
    assert not isinstance(entry, CollectionExpiry)
    return visible_value(entry, now.wall_ms, cutoff=cutoff) is not None, DECODING_COST
