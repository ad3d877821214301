"""Finds the data under a prefix that has no history, so that a revert can name it.

A *revert* restores the keys under a prefix to their values at a target time. Sets and maps have no version
history, so it leaves them unchanged and reports them as *not covered*.

A set or map has changed since the target time if one of its rows is newer, tombstones included. Once GC has
removed those, the evidence is its *change marker*, a longer-lived row that holds the time of the last change
(``model/history/change_marker.py``).
"""

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.change_marker import decode_marker, marked_key
from kvgossip.model.ids import COLLECTIONS, Key, Kind, collection_of, element_bounds, is_element
from kvgossip.node.history.history_rows import as_register
from kvgossip.node.read_path.scan import STEP_ROWS, Scan
from kvgossip.service import ranges
from kvgossip.service.caller import Caller

COLLECTIONS_MAX = 100
"""The maximum number of existing sets, and of maps, that a revert reports as not covered."""


async def find_collections(caller: Caller, prefix: bytes) -> list[Key]:
    """Return the first sets and maps under ``prefix``, whether or not they have changed."""
    collections: list[Key] = []
    for kind in COLLECTIONS:
        scan = ranges.scan_names(caller, kind, prefix)
        keys, _ = await ranges.read_page(caller, scan, COLLECTIONS_MAX, lambda view: collection_of(view.key))
        collections += keys
    return collections


def read_changed(caller: Caller, scan: Scan, since_ms: int) -> list[Key]:
    """Read one step of a scan over sets, maps or change markers. Return what changed after ``since_ms``."""
    changed = []
    for row_key, data in scan.raw_step(caller.node.replica, STEP_ROWS):
        entry = decode_entry(row_key, data)
        # Change markers are stored under this kind, which they share with idempotency records.
        if row_key[0] == Kind.RECEIPT:
            if decode_marker(as_register(entry).value) > since_ms:
                changed.append(marked_key(row_key))
        elif stamp_ms(entry.last_stamp) > since_ms:
            # The row is either an element (a member or field), or holds the TTL of the whole collection.
            collection = collection_of(row_key) if is_element(row_key) else row_key
            changed.append(collection)
            _, end = element_bounds(collection)
            scan.seek(max(scan.position, end))  # its other elements no longer matter
    return changed
