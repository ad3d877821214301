"""Plans the deletion of an entire set or map (a *collection*), which has one row per element.

1. The first batch is a *drop*: a single write that makes the collection's TTL run out now. It removes all
   earlier elements, even those that this node has not seen yet. If the collection never had a TTL, the drop
   removes nothing.
2. Each further batch reads a page of elements. It deletes those that are still live, unless they were written
   after the request began.

For example, a set of 1,200 members without a TTL takes three batches of deletes. With a TTL, the drop removes
all members, and the pages only count them. ``range_delete.py`` has the loop that runs the batches.

A large collection may have an in-memory *index* of its live elements, which saves reading its tombstones.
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
        """The elements left to read according to the index, or None if all rows must be read."""

    def plan(self, rows: RowSource, wall_ms: int) -> Sequence[Change]:
        self.seen_dots = []
        if self._is_first_batch:
            self._is_first_batch = False
            return self._plan_drop(rows, wall_ms)
        return self._plan_page(rows, wall_ms)

    def record(
        self, changes: Sequence[Change], are_written: Sequence[bool], rows: RowSource, wall_ms: int
    ) -> None:
        if isinstance(changes[0], DropCollection):
            self.has_dropped = are_written[0]
        else:
            self.deleted += sum(are_written)

    def _plan_drop(self, rows: RowSource, wall_ms: int) -> list[Change]:
        """Plan the drop, unless the index shows that there is nothing to remove."""
        self._expiry_before_drop = read_collection_expiry(rows, self._scan.prefix)
        index = self._scan.use_index(rows, wall_ms)
        # An index omits expired counters, which need a delete too.
        if index and index.is_complete and not index.has_counters and len(index.keys) <= ELEMENTS_PER_COMMIT:
            self._live_keys = index.first_keys(self._scan.low, self._scan.high, ELEMENTS_PER_COMMIT)
            if not index.keys and not _can_be_revived(self._expiry_before_drop, wall_ms):
                return []
        return [DropCollection(collection_of(self._scan.prefix))]

    def _plan_page(self, rows: RowSource, wall_ms: int) -> list[Change]:
        """Return the deletes for the next page, and count the elements that are kept or were dropped.

        A counter needs a delete even if it has expired. It still holds each writer's running total, which one
        concurrent increment would bring back in full, and only a delete resets those totals.
        """
        expiry = read_collection_expiry(rows, self._scan.prefix)
        if expiry is not None:
            self.seen_dots.append(expiry.dot)
        deletes: list[Change] = []
        already_gone = []
        for key, data in self._read_page(rows):
            is_live, dots = peek_element(key, data, expiry, wall_ms)
            self.seen_dots += dots
            is_counter = data[0] == COUNTER_FORMAT
            needs_delete = (is_live or is_counter) and self._predates_request(dots)
            if needs_delete:
                deletes.append(Write(key, None))
            if is_live:
                if not needs_delete:
                    self.kept += 1
            elif self._was_dropped(key, data, wall_ms):
                self.deleted += 1
            else:
                already_gone.append(key)
        if len(already_gone) >= INDEXED_ROWS_MIN:  # build an index, so that later scans skip these rows
            rows.element_index(already_gone[-1], wall_ms, create=True)
        return deletes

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
        """Return True if an element was live until this request expired its set or map."""
        if not self.has_dropped:
            return False
        was_live, _ = peek_element(key, data, self._expiry_before_drop, wall_ms)
        return was_live


def _can_be_revived(expiry: Expiry | None, wall_ms: int) -> bool:
    """Return True if the collection has expired since it was last deleted.

    Expired elements come back if a renewal of the TTL arrives late from another node. A drop makes their
    removal final, so even a collection that looks empty may need one.
    """
    return expiry is not None and expiry.read_cutoff(wall_ms) > expiry.permanent_cutoff
