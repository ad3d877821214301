"""A scan over the rows of several kinds at once, ordered by name, then kind, then element.

A *kind* is a data type, and the first byte of a storage key. The name follows, and for an element of a set or
map, a zero byte and the element's name. The store keeps each kind in a separate range, so this merges one
sorted scan per kind. Rows are not decoded, which makes a search by name cheap. The scan yields to the event
loop before each read, and each read is bounded in rows and bytes. As in ``node/read_path/scan.py``, it visits
only readable keys and is not a snapshot. Its position is a single key, which stays valid across writes and on
every node.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.model.ids import COLLECTIONS, Key, Kind, collection_of, is_element, name_of
from kvgossip.node.read_path.scan import STEP_ROWS, Scan
from kvgossip.node.read_path.scan_range import upper_bound
from kvgossip.node.read_path.view import RowSource
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete


class RawRow(NamedTuple):
    """A row with its undecoded entry. For an element, ``name`` is the name of its set or map."""

    name: bytes
    kind: Kind
    key: Key
    data: bytes


class MergedScan:
    """The readable rows of ``kinds`` whose names start with ``prefix``, tombstones included."""

    def __init__(self, caller: Caller, kinds: Iterable[Kind], prefix: bytes) -> None:
        self._caller = caller
        self._scans = {kind: _KindScan(kind, caller.permit.readable_prefixes(prefix)) for kind in kinds}
        self.rows_read = 0
        self.bytes_read = 0

    async def peek(self) -> RawRow | None:
        """Return the next row without consuming it, or None at the end.

        Raises ``CorruptRowError``, or ``OperationError`` if the permission is revoked or the node stops.
        """
        for scan in self._scans.values():
            while not scan.rows and not scan.scan.is_done:
                await asyncio.sleep(0)
                self._caller.check_may_continue()
                check_complete(self._caller)
                scan.read(self._caller.node.replica)
                self.rows_read += len(scan.rows)
                self.bytes_read += sum(len(row.data) for row in scan.rows)
        return min((scan.rows[0] for scan in self._scans.values() if scan.rows), default=None)

    def skip_row(self, row: RawRow) -> None:
        """Move past the row that ``peek`` returned."""
        self._scans[row.kind].rows.popleft()

    def skip_name(self, row: RawRow) -> None:
        """Move past the key, or the whole set or map, that ``row`` belongs to."""
        self._scans[row.kind].seek(_bound(row.kind, row.name, is_after=True))

    def skip_prefix(self, prefix: bytes) -> None:
        """Move past all names that start with ``prefix``."""
        for kind, scan in self._scans.items():
            scan.seek(_bound(kind, upper_bound(prefix), is_after=False))

    def resume(self, position: Key) -> None:
        """Continue at the row with the key ``position``, or where it would be."""
        name = _name_in(position)
        for kind, scan in self._scans.items():
            # For the same name, lower kinds have already been returned and higher kinds have not.
            scan.seek(position if kind == position[0] else _bound(kind, name, is_after=kind < position[0]))


class _KindScan:
    """The rows of one kind that were read ahead, and the scan that reads the rest."""

    def __init__(self, kind: Kind, prefixes: Iterable[bytes]) -> None:
        self._kind = kind
        # No set or map has a zero byte in its name: such a prefix would reach into the elements of one.
        allowed = [
            bytes([kind]) + prefix for prefix in prefixes if kind not in COLLECTIONS or 0 not in prefix
        ]
        self.scan = Scan(Key(bytes([kind])), allowed)
        self.rows = deque[RawRow]()

    def read(self, source: RowSource) -> None:
        rows = self.scan.raw_step(source, STEP_ROWS)
        self.rows.extend(RawRow(_name_in(key), self._kind, key, data) for key, data in rows)

    def seek(self, bound: Key) -> None:
        """Drop everything below ``bound``."""
        while self.rows and self.rows[0].key < bound:
            self.rows.popleft()
        self.scan.seek(max(bound, self.scan.position))


def _name_in(key: Key) -> bytes:
    return name_of(collection_of(key) if is_element(key) else key)


def _bound(kind: Kind, name: bytes, *, is_after: bool) -> Key:
    """The least key of ``kind`` whose name is at least ``name``, or greater if ``is_after``."""
    if kind in COLLECTIONS and (is_after or 0 in name):
        # All elements start with the name and 0x00, so the name and 0x01 is just past them.
        return Key(bytes([kind]) + name.partition(b"\0")[0] + b"\1")
    return Key(bytes([kind]) + name + (b"\0" if is_after else b""))
