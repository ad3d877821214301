"""Plans the deletion of all keys with a prefix, or of an entire set or map, as batches of ordinary deletes.

The deletes cover only data that the node had when the request began. Every later write survives them, on
whichever node it was made. The node clock (version vector) decides this, not the wall clock: if the node had
seen A's writes up to number 7, a key written by A's write 5 is deleted, and one written by write 8 is kept.

A node that has lost rows rebuilds its node clock at startup. Until that finishes, some old writes are missing
from the clock and look like later ones, so they are kept too.

A set or map (a *collection*) has one row per element and, if it has had a TTL, an *expiry row*, which hides
all elements older than some timestamp. The request starts with a *drop*: a single write that raises this
timestamp to the present. Unlike a delete, a drop thus also removes earlier elements that this node has not
seen. The elements that are still live, which without an expiry row is all of them, are then deleted singly.

A collection may have an in-memory *index* of its live elements, which saves scanning its tombstones.
"""

from collections.abc import Sequence
from enum import Enum, auto

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.ids import Key, collection_of, is_element
from kvgossip.node.read_path.scan import INDEXED_ROWS_MIN, STEP_BYTES, Scan
from kvgossip.node.read_path.view import RowSource, View, peek_element, read_collection_expiry, read_views
from kvgossip.node.write_path.operations import Change, Condition, DropCollection, Write

KEYS_PER_COMMIT = 256
ELEMENTS_PER_COMMIT = 500
"""Smaller commits make the deletion slower, and larger ones delay other writes."""
BYTES_PER_COMMIT = 4 << 20
"""A commit is cut short once its values reach this size, because each delete reads the old row."""


class _Phase(Enum):
    """A prefix needs only the first phase. A set or map goes through the other two."""

    DELETE_KEYS = auto()
    DROP_COLLECTION = auto()
    DELETE_ELEMENTS = auto()


class RangeDelete:
    """Deletes the range of ``scan``. Until ``is_done``, call ``plan``, commit it, and call ``record``."""

    def __init__(self, scan: Scan, clock: NodeClock) -> None:
        self.deleted = 0
        self.kept = 0
        """Keys or elements that were written after the deletion began."""
        self.unrecorded = 0
        """Deletes that could not be added to their key's version history. The caller updates this count."""
        self.has_dropped = False
        """True once the set or map has been expired as a unit."""
        self.seen_dots: list[Dot] = []
        """The writes that the last ``plan`` has read, for the client's session token (monotonic reads).

        They include existing tombstones, because the client relies on those keys being gone too.
        """
        self._scan = scan
        self._clock = clock
        """The node clock when the request began."""
        self._phase = _Phase.DROP_COLLECTION if is_element(scan.prefix) else _Phase.DELETE_KEYS
        self._expiry_before_drop: Expiry | None = None
        self._live_keys: list[Key] | None = None
        """The only elements that remain to be read, if an index has listed them."""
        self._planned: list[Change] = []
        self._planned_at_bytes = 0
        """The scan's ``bytes_read`` when the previous commit was planned."""

    @property
    def is_done(self) -> bool:
        return self._scan.is_done

    def plan(self, rows: RowSource, wall_ms: int) -> Sequence[Change]:
        """Read one step, and return the changes for the next commit, if any. Raises ``CorruptRowError``."""
        self.seen_dots = []
        match self._phase:
            case _Phase.DELETE_KEYS:
                return self._plan_keys(rows, wall_ms)
            case _Phase.DROP_COLLECTION:
                self._phase = _Phase.DELETE_ELEMENTS
                return self._plan_drop(rows, wall_ms)
            case _Phase.DELETE_ELEMENTS:
                return self._plan_elements(rows, wall_ms)

    def record(
        self, changes: Sequence[Change], are_written: Sequence[bool], rows: RowSource, wall_ms: int
    ) -> None:
        """Count the result of a ``plan``. ``are_written`` says for each change whether it was stored."""
        if isinstance(changes[0], DropCollection):
            self.has_dropped = are_written[0]
        elif self._phase is _Phase.DELETE_ELEMENTS:
            self.deleted += sum(are_written)
        else:
            # Read the keys again: a delete can succeed and still leave a newer sibling of an ``mv`` key.
            views = read_views(rows, [change.key for change in changes], wall_ms)
            for view, is_written in zip(views, are_written, strict=True):
                if isinstance(view, View) and view.value is not None:
                    self.kept += 1
                elif is_written:
                    self.deleted += 1

    # -- the keys with a prefix

    def _plan_keys(self, rows: RowSource, wall_ms: int) -> Sequence[Change]:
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

    # -- the elements of a set or map

    def _plan_drop(self, rows: RowSource, wall_ms: int) -> list[Change]:
        """Plan the drop, unless the index shows that there is nothing to remove.

        If the index lists few enough elements for one commit, the next phase reads only those.
        """
        expiry = self._expiry_before_drop = read_collection_expiry(rows, self._scan.prefix)
        index = self._scan.find_index(rows, wall_ms)
        # An index omits expired counters, which need a delete too.
        if index and index.is_complete and not index.has_counters and len(index.keys) <= ELEMENTS_PER_COMMIT:
            self._live_keys = index.first_keys(self._scan.low, self._scan.high, ELEMENTS_PER_COMMIT)
            # Elements that have merely expired come back if a renewal of the TTL arrives late from another
            # node. A drop makes their removal final, so even a collection that looks empty may need one.
            can_be_revived = expiry is not None and expiry.read_cutoff(wall_ms) > expiry.permanent_cutoff
            if not index.keys and not can_be_revived:
                return []
        return [DropCollection(collection_of(self._scan.prefix))]

    def _plan_elements(self, rows: RowSource, wall_ms: int) -> list[Change]:
        """Read a page of a set or map, and plan deletes for live elements that predate the request."""
        planned: list[Change] = []
        expiry = read_collection_expiry(rows, self._scan.prefix)
        if expiry is not None:
            self.seen_dots.append(expiry.dot)
        already_gone = []
        for key, data in self._read_elements(rows):
            is_live, dots = peek_element(key, data, expiry, wall_ms)
            self.seen_dots += dots
            if is_live:
                if self._predates_request(dots):
                    planned.append(Write(key, None))
                else:
                    self.kept += 1
                continue
            if self._was_dropped(key, data, wall_ms):
                self.deleted += 1
            else:
                already_gone.append(key)
            # An expired counter still holds each writer's running total, which one concurrent increment
            # would bring back in full. Only a delete resets those totals.
            is_counter = data[0] == COUNTER_FORMAT
            if is_counter and self._predates_request(dots):
                planned.append(Write(key, None))
        if len(already_gone) >= INDEXED_ROWS_MIN:  # build an index, so that later scans skip these rows
            rows.element_index(already_gone[-1], wall_ms, create=True)
        return planned

    def _read_elements(self, rows: RowSource) -> Sequence[tuple[Key, bytes]]:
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
            self._scan.seek(self._scan.high)
        return page

    def _was_dropped(self, key: Key, data: bytes, wall_ms: int) -> bool:
        """Return True if an element was live until this request expired its set or map."""
        if not self.has_dropped:
            return False
        was_live, _ = peek_element(key, data, self._expiry_before_drop, wall_ms)
        return was_live

    # -- telling earlier writes from later ones

    def _predates_request(self, dots: Sequence[Dot]) -> bool:
        """Return True if at least one of these writes was made before the deletion began.

        One suffices, because an entry with an old and a new sibling still has something to delete.
        """
        return any(dot.counter <= self._clock.max_counter(dot.writer) for dot in dots)

    def _clip_to_request(self, version_vector: VersionVector) -> VersionVector:
        """Return ``version_vector`` without the dots that are later than the start of the request."""
        clipped = {}
        for writer, intervals in version_vector.intervals.items():
            greatest = self._clock.max_counter(writer)
            earlier = tuple((first, min(last, greatest)) for first, last in intervals if first <= greatest)
            if earlier:
                clipped[writer] = earlier
        return VersionVector(clipped)
