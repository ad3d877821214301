"""Deletes many rows in commits of bounded size: a key prefix, or an entire set or map.

The classes here plan the deletes, and the caller writes them::

    while not deletion.is_done:
        if changes := deletion.plan(rows, wall_ms):
            deletion.record(changes, commit(changes), rows, wall_ms)

Writes that are made after the request began survive it, on whichever node they were made. The node clock
tells them apart, not the wall clock: if the node had seen A's writes up to number 7, a key written by A's
write 5 is deleted, and one written by write 8 is kept.

A node that has lost rows rebuilds its node clock at startup. Until that finishes, some old writes are missing
from the clock and look like later ones, so they are kept too.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.ids import Key, collection_of
from kvgossip.replica.reads.scan import INDEXED_ROWS_MIN, STEP_BYTES, Scan
from kvgossip.replica.reads.view import RowSource, View, peek_element, read_collection_expiry, read_views
from kvgossip.replica.writes.operations import Change, Condition, DropCollection, Write

KEYS_PER_COMMIT = 256
"""Smaller commits make the deletion slower, and larger ones delay other writes."""
BYTES_PER_COMMIT = 4 << 20
"""A commit is cut short once its values reach this size, because each delete reads the old row."""
ELEMENTS_PER_COMMIT = 500
"""Smaller commits make the deletion slower, and larger ones delay other writes."""


class RangeDelete(ABC):
    """Deletes the range of ``scan``, and counts the results."""

    def __init__(self, scan: Scan, clock_at_start: NodeClock) -> None:
        self.deleted = 0
        self.kept = 0
        """Keys or elements that were written after the deletion began."""
        self.unrecorded = 0
        """Deletes that could not be added to their key's version history. The caller updates this count."""
        self.has_dropped = False
        """True once a single write has removed a whole set or map, even if ``deleted`` is still 0."""
        self.seen_dots: list[Dot] = []
        """The writes that the last ``plan`` has read, for the client's session token (monotonic reads).

        They include existing tombstones, because the client relies on those keys being gone too.
        """
        self._scan = scan
        self._clock_at_start = clock_at_start

    @property
    def is_done(self) -> bool:
        return self._scan.is_done

    @abstractmethod
    def plan(self, rows: RowSource, wall_ms: int) -> Sequence[Change]:
        """Read one step, and return the changes for the next commit, if any. Raises ``CorruptRowError``."""

    @abstractmethod
    def record(
        self, changes: Sequence[Change], are_written: Sequence[bool], rows: RowSource, wall_ms: int
    ) -> None:
        """Count the result of a ``plan``. ``are_written`` says for each change whether it was stored."""

    def _predates_request(self, dots: Sequence[Dot]) -> bool:
        """Return True if at least one of these writes was made before the deletion began.

        One suffices, because an entry with an old and a new sibling still has something to delete.
        """
        return any(dot.counter <= self._clock_at_start.max_counter(dot.writer) for dot in dots)


class PrefixDelete(RangeDelete):
    """Deletes all keys with a prefix, by ordinary deletes that apply only to the versions that were read."""

    def __init__(self, scan: Scan, clock_at_start: NodeClock) -> None:
        super().__init__(scan, clock_at_start)
        self._planned: list[Change] = []
        self._planned_at_bytes = 0
        """The scan's ``bytes_read`` when the previous commit was planned."""

    def plan(self, rows: RowSource, wall_ms: int) -> Sequence[Change]:
        """Read a page of keys. Their deletes are held back until there are enough for a commit."""
        scan = self._scan
        views, self.seen_dots = scan.step(rows, wall_ms)
        for view in views:
            self._plan_key(view)
        is_large = scan.bytes_read - self._planned_at_bytes >= BYTES_PER_COMMIT
        if not (scan.is_done or is_large or len(self._planned) >= KEYS_PER_COMMIT):
            return ()
        planned, self._planned = self._planned, []
        self._planned_at_bytes = scan.bytes_read
        return planned

    def record(
        self, changes: Sequence[Change], are_written: Sequence[bool], rows: RowSource, wall_ms: int
    ) -> None:
        # Read the keys again: a delete can succeed and still leave a newer sibling of a multi-value key.
        views = read_views(rows, [change.key for change in changes], wall_ms)
        for view, is_written in zip(views, are_written, strict=True):
            if isinstance(view, View) and view.value is not None:
                self.kept += 1
            elif is_written:
                self.deleted += 1

    def _plan_key(self, view: View) -> None:
        """Plan a delete that spares any write made between this read and the commit.

        For a last-write-wins key, the delete is conditional on the version that was read. For a multi-value
        (``mv``) key, its causal context covers only siblings that were read.
        """
        assert view.entry is not None  # a scan returns live keys
        dots = [sibling.dot for sibling in view.siblings] if view.siblings else view.entry.value_dots()
        if not self._predates_request(dots):
            self.kept += 1
        elif view.context is None:  # only ``mv`` keys have a causal context
            self._planned.append(Write(view.key, None, condition=Condition(if_match=(view.version,))))
        else:
            self._planned.append(Write(view.key, None, context=self._clip_to_request(view.context)))

    def _clip_to_request(self, version_vector: VersionVector) -> VersionVector:
        """Return ``version_vector`` without the dots that are later than the start of the request."""
        clipped = {}
        for writer, intervals in version_vector.intervals.items():
            greatest = self._clock_at_start.max_counter(writer)
            earlier = tuple((first, min(last, greatest)) for first, last in intervals if first <= greatest)
            if earlier:
                clipped[writer] = earlier
        return VersionVector(clipped)


class CollectionDelete(RangeDelete):
    """Deletes an entire set or map, as Redis ``DEL`` does, in two phases.

    1. The drop (``DropCollection``) hides all elements written so far with one write. The write path skips it
       if there is no expiry row or nothing to hide. Only it can tell, as rows may be staged.
    2. Each further commit deletes the elements of one page that are still live.

    For example, a set of 1,200 members that never had a TTL takes three pages of deletes. With a TTL, the
    drop hides all members, even those that have not reached this node yet, and the pages are read to count
    them as ``deleted``.

    A map field that is a counter gets its own delete even if it is hidden. Its row still has each writer's
    running total, and one concurrent increment would otherwise bring that total back.

    Normally the pages cover all rows, which is wasteful for a set with 3 members and 100,000 tombstones. If
    the collection has a short and complete index, only the rows on it are read.
    """

    def __init__(self, scan: Scan, clock_at_start: NodeClock) -> None:
        super().__init__(scan, clock_at_start)
        self._live_keys: list[Key] | None = None
        """The live elements left to read, or None if they are unknown and all rows must be scanned."""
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
        self._expiry_before_drop = read_collection_expiry(rows, self._scan.prefix)
        index = self._scan.use_index(rows, wall_ms)
        if index is not None and index.lists_all_deletable and len(index.keys) <= ELEMENTS_PER_COMMIT:
            self._live_keys = index.first_keys(self._scan.low, self._scan.high, ELEMENTS_PER_COMMIT)
        if self._live_keys == [] and not _can_be_revived(self._expiry_before_drop, wall_ms):
            return []
        return [DropCollection(collection_of(self._scan.prefix))]

    def _plan_page(self, rows: RowSource, wall_ms: int) -> list[Change]:
        expiry = read_collection_expiry(rows, self._scan.prefix)
        if expiry is not None:
            self.seen_dots.append(expiry.dot)
        deletes: list[Change] = []
        dropped_count = 0
        already_gone: list[Key] = []
        for key, data in self._read_page(rows):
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
        if len(already_gone) >= INDEXED_ROWS_MIN:  # build an index, so that later scans skip these rows
            rows.element_index(already_gone[-1], wall_ms, create=True)
        return deletes

    def _read_page(self, rows: RowSource) -> Sequence[tuple[Key, bytes]]:
        """Return the next keys with their encoded rows."""
        if self._live_keys is None:
            return self._scan.raw_step(rows, ELEMENTS_PER_COMMIT)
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
