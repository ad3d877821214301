"""Reads the elements of a set or map that is being deleted, one page at a time (``collection_delete.py``).

Normally this scans all rows, tombstones included. That is wasteful for a set with 3 members and 100,000
tombstones. Such a set may have an *index*: a cached list of its live elements. If that list is short and
complete, only the rows on it are read.
"""

from collections.abc import Sequence

from kvgossip.model.ids import Key
from kvgossip.node.read_path.index_policy import INDEXED_ROWS_MIN
from kvgossip.node.read_path.scan import STEP_BYTES, Scan
from kvgossip.node.read_path.view import RowSource


class ElementPages:
    """Call ``start`` once, and then ``read_next`` until ``scan`` is done."""

    def __init__(self, scan: Scan, *, rows_max: int) -> None:
        self._scan = scan
        self._rows_max = rows_max
        self._live_keys: list[Key] | None = None
        """The live elements left to read, or None if they are unknown and all rows must be scanned."""

    @property
    def is_known_empty(self) -> bool:
        return self._live_keys == []

    def start(self, rows: RowSource, wall_ms: int) -> None:
        """Copy the live keys from the index, if there is a suitable one."""
        index = self._scan.use_index(rows, wall_ms)
        if index is not None and index.lists_all_deletable and len(index.keys) <= self._rows_max:
            self._live_keys = index.first_keys(self._scan.low, self._scan.high, self._rows_max)

    def read_next(self, rows: RowSource) -> Sequence[tuple[Key, bytes]]:
        """Return the next keys with their encoded rows."""
        if self._live_keys is None:
            return self._scan.raw_step(rows, self._rows_max)
        page: list[tuple[Key, bytes]] = []
        page_bytes = 0
        while self._live_keys and page_bytes < STEP_BYTES:
            key = self._live_keys.pop(0)
            just_past_key = Key(key + b"\0")
            for _, data in rows.scan_bytes(key, just_past_key, rows_max=1, bytes_max=STEP_BYTES):
                page.append((key, data))
                page_bytes += len(data)
        if not self._live_keys:
            self._scan.seek(self._scan.high)  # ends the scan
        return page

    def report_wasted_reads(self, rows: RowSource, dead_keys: Sequence[Key], wall_ms: int) -> None:
        """Build an index if a page had many deleted or expired rows, so that later scans skip them."""
        if len(dead_keys) >= INDEXED_ROWS_MIN:
            rows.element_index(dead_keys[-1], wall_ms, create=True)
