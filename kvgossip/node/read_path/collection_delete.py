"""Deletes an entire set or map (a *collection*), as Redis ``DEL`` does, in batches of bounded size.

Each element (a set member or map field) is a row. The deletion has two phases:

1. The *drop*. A collection that has ever had a TTL has an *expiry row*, which hides all elements written
   before some timestamp. The drop is one write that raises this timestamp to the present. The write path
   skips it if there is no expiry row or nothing to hide. Only it can tell, as rows may be uncommitted.
2. The pages. Each batch reads a page of elements, and deletes those that are still live one by one. Elements
   that were written after the request began are kept.

For example, a set of 1,200 members that never had a TTL takes three pages of deletes. With a TTL, the drop
hides all members, even those that have not reached this node yet, and the pages are read to count them.

A map field can be a counter (``HINCRBY``), which gets its own delete even if it is hidden. Its row still has
each writer's running total, and one concurrent increment would otherwise bring that total back.
"""

from collections.abc import Sequence

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.ids import Key, collection_of
from kvgossip.node.read_path.element_pages import ElementPages
from kvgossip.node.read_path.range_delete import RangeDelete
from kvgossip.node.read_path.scan import Scan
from kvgossip.node.read_path.view import RowSource, peek_element, read_collection_expiry
from kvgossip.node.write_path.operations import Change, DropCollection, Write

ELEMENTS_PER_COMMIT = 500
"""Smaller commits make the deletion slower, and larger ones delay other writes."""


class CollectionDelete(RangeDelete):
    """The caller repeats ``plan``, a commit of the planned changes, and ``record``.

    It reads the results from these attributes of ``RangeDelete``::

        has_dropped   whether the drop was written
        deleted       the elements that the drop hid, plus the live ones that were deleted one by one
        kept          the elements that were written after the request began
        seen_dots     the IDs of the writes that the last ``plan`` read, for the client's session token
    """

    def __init__(self, scan: Scan, clock_at_start: NodeClock) -> None:
        """``clock_at_start`` is the version vector against which ``_predates_request`` tests a write."""
        super().__init__(scan, clock_at_start)
        self._prefix = scan.prefix
        self._pages = ElementPages(scan, rows_max=ELEMENTS_PER_COMMIT)
        self._is_first_batch = True
        self._expiry_before_drop: Expiry | None = None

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
            self.deleted += sum(are_written)  # False for a hidden counter, so nothing counts twice

    def _plan_drop(self, rows: RowSource, wall_ms: int) -> list[Change]:
        self._expiry_before_drop = read_collection_expiry(rows, self._prefix)
        self._pages.start(rows, wall_ms)
        if self._pages.is_known_empty and not _can_be_revived(self._expiry_before_drop, wall_ms):
            return []
        return [DropCollection(collection_of(self._prefix))]

    def _plan_page(self, rows: RowSource, wall_ms: int) -> list[Change]:
        expiry = read_collection_expiry(rows, self._prefix)
        if expiry is not None:
            self.seen_dots.append(expiry.dot)
        deletes: list[Change] = []
        dropped_count = 0
        already_gone: list[Key] = []
        for key, data in self._pages.read_next(rows):
            is_live, dots = peek_element(key, data, expiry, wall_ms)
            self.seen_dots += dots
            if is_live:
                if self._predates_request(dots):
                    deletes.append(Write(key, None))
                else:
                    self.kept += 1
                continue
            is_counter = data[0] == COUNTER_FORMAT
            if is_counter and self._predates_request(dots):
                deletes.append(Write(key, None))
            if self.has_dropped and self._was_live_before_drop(key, data, wall_ms):
                dropped_count += 1
            else:
                already_gone.append(key)
        self.deleted += dropped_count
        self._pages.report_wasted_reads(rows, already_gone, wall_ms)  # lets later scans skip these rows
        return deletes

    def _was_live_before_drop(self, key: Key, data: bytes, wall_ms: int) -> bool:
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
