"""Deletes an entire set or map (a *collection*), as Redis ``DEL`` does, in batches of bounded size.

Each element is a row. A collection that has ever had a TTL also has an *expiry row*, which hides all elements
written before some timestamp. That gives two ways to delete, which are tried in this order:

1. The *drop* is a single write that raises this timestamp to the present. It also removes earlier elements
   that this node has not seen yet. It is planned even if no expiry row is visible here, as one may be waiting
   for its commit. The write path checks that, and skips the drop if there is none.
2. Each further batch reads a page of elements, and deletes those that remain one by one, unless they were
   written after the request began.

For example, a set of 1,200 members that never had a TTL takes three batches of deletes. With a TTL, the drop
removes all members, and the pages only count them. The caller repeats ``plan``, a commit, and ``record``.
"""

from collections.abc import Sequence

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.ids import Key, collection_of
from kvgossip.node.read_path.index_policy import INDEXED_ROWS_MIN
from kvgossip.node.read_path.range_delete import RangeDelete
from kvgossip.node.read_path.scan import STEP_BYTES, Scan
from kvgossip.node.read_path.view import RowSource, peek_element, read_collection_expiry
from kvgossip.node.write_path.operations import Change, DropCollection, Write

ELEMENTS_PER_COMMIT = 500
"""Smaller commits make the deletion slower, and larger ones delay other writes."""


class CollectionDelete(RangeDelete):
    def __init__(self, scan: Scan, clock_at_start: NodeClock) -> None:
        super().__init__(scan, clock_at_start)
        self._is_first_batch = True
        self._expiry_before_drop: Expiry | None = None
        self._live_keys: list[Key] | None = None
        """The live elements left to read, or None if they are unknown and all rows must be scanned."""

    def plan(self, rows: RowSource, wall_ms: int) -> Sequence[Change]:
        self.seen_dots = []
        if self._is_first_batch:
            self._is_first_batch = False
            self._expiry_before_drop = read_collection_expiry(rows, self._scan.prefix)
            self._live_keys = self._cached_live_keys(rows, wall_ms)
            return self._plan_drop(wall_ms)
        return self._plan_page(rows, wall_ms)

    def record(
        self, changes: Sequence[Change], are_written: Sequence[bool], rows: RowSource, wall_ms: int
    ) -> None:
        if isinstance(changes[0], DropCollection):
            self.has_dropped = are_written[0]
        else:
            # Deleting a counter that the drop has removed is reported as not written, so it counts only once.
            self.deleted += sum(are_written)

    def _cached_live_keys(self, rows: RowSource, wall_ms: int) -> list[Key] | None:
        """Return the live elements if an in-memory index lists them all, and they fit in one batch.

        Reading only these saves scanning the collection's tombstones.
        """
        index = self._scan.use_index(rows, wall_ms)
        if index is None or not index.lists_all_deletable or len(index.keys) > ELEMENTS_PER_COMMIT:
            return None
        return index.first_keys(self._scan.low, self._scan.high, ELEMENTS_PER_COMMIT)

    def _plan_drop(self, wall_ms: int) -> list[Change]:
        is_known_empty = self._live_keys == []
        if is_known_empty and not _can_be_revived(self._expiry_before_drop, wall_ms):
            return []
        return [DropCollection(collection_of(self._scan.prefix))]

    def _plan_page(self, rows: RowSource, wall_ms: int) -> list[Change]:
        """Return the deletes for the next page of elements.

        A counter needs a delete even if it has expired. It still holds each writer's running total, which one
        concurrent increment would bring back in full, and only a delete resets those totals.
        """
        expiry = read_collection_expiry(rows, self._scan.prefix)
        if expiry is not None:
            self.seen_dots.append(expiry.dot)
        deletes: list[Change] = []
        absent: list[tuple[Key, bytes]] = []
        for key, data in self._read_page(rows):
            is_live, dots = peek_element(key, data, expiry, wall_ms)
            self.seen_dots += dots
            is_counter = data[0] == COUNTER_FORMAT
            if (is_live or is_counter) and self._predates_request(dots):
                deletes.append(Write(key, None))
            elif is_live:
                self.kept += 1
            if not is_live:
                absent.append((key, data))
        self._account_for_absent(rows, absent, wall_ms)
        return deletes

    def _account_for_absent(self, rows: RowSource, absent: list[tuple[Key, bytes]], wall_ms: int) -> None:
        """Count the elements that the drop has removed. The others were gone before this request."""
        already_gone = [key for key, data in absent if not self._was_dropped(key, data, wall_ms)]
        self.deleted += len(absent) - len(already_gone)
        if len(already_gone) >= INDEXED_ROWS_MIN:  # build an index, so that later scans skip these rows
            rows.element_index(already_gone[-1], wall_ms, create=True)

    def _read_page(self, rows: RowSource) -> Sequence[tuple[Key, bytes]]:
        """Read the next page of encoded rows: those of ``_live_keys`` if it is set, and otherwise all."""
        if self._live_keys is None:
            return self._scan.raw_step(rows, ELEMENTS_PER_COMMIT)
        page: list[tuple[Key, bytes]] = []
        page_bytes = 0
        while self._live_keys and page_bytes < STEP_BYTES:
            key = self._live_keys.pop(0)
            for _, data in rows.scan_bytes(key, Key(key + b"\0"), rows_max=1, bytes_max=STEP_BYTES):
                page.append((key, data))
                page_bytes += len(data)
        if not self._live_keys:
            self._scan.seek(self._scan.high)  # ends the scan
        return page

    def _was_dropped(self, key: Key, data: bytes, wall_ms: int) -> bool:
        """Return True if an element was live until the drop."""
        if not self.has_dropped:
            return False
        was_live, _ = peek_element(key, data, self._expiry_before_drop, wall_ms)
        return was_live


def _can_be_revived(expiry: Expiry | None, wall_ms: int) -> bool:
    """Return True if the collection has expired since it was last deleted.

    Expired elements come back if a renewal of the TTL arrives late from another node. A drop makes their
    removal final, so even a collection that looks empty may need one.
    """
    if expiry is None:
        return False
    hidden_before = expiry.read_cutoff(wall_ms)  # elements with earlier timestamps read as absent for now
    deleted_before = expiry.permanent_cutoff  # elements with earlier timestamps are gone for good
    return hidden_before > deleted_before
