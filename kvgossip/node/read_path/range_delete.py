"""Plans the deletion of all keys with a prefix, or of a whole set or map, as ordinary deletes.

What the node held when the request began is deleted, and every later write stays, wherever it was made. The
node's version vector decides that, not the time of day: a write is later if its counter is above all those
that the node had seen of its writer. The delete of a ``kv`` key is conditional on the version that was read,
and that of an ``mv`` key names the siblings that were read, so a write that comes in between stays too.

A set or map that has a TTL first expires as a whole, which also removes earlier elements that this node has
not seen. A node that has lost rows rebuilds its version vector when it starts. Until then it may keep more
than it should, and counts that as kept.
"""

from collections.abc import Sequence

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.expiry import End
from kvgossip.model.ids import collection_of, is_element
from kvgossip.node.read_path.scan import Scan
from kvgossip.node.read_path.view import RowSource, View, find_end, peek_element, read_views
from kvgossip.node.write_path.operations import Change, Condition, Drop, Write

KEYS_TOGETHER = 256
ELEMENTS_TOGETHER = 500
"""How many are deleted by one commit. Fewer take longer, and more delay other writes."""
BYTES_TOGETHER = 4 << 20
"""Fewer keys are deleted together once their values have this size, because a delete reads the old row."""


class RangeDelete:
    """One deletion of what ``scan`` covers. Until it ``is_done``, commit each ``plan`` and ``record`` it."""

    def __init__(self, scan: Scan, clock: NodeClock) -> None:
        self.deleted = 0
        self.kept = 0
        """Keys or elements that were written after the deletion began."""
        self.unrecorded = 0
        """Deletes that a history policy covers, but that could not be recorded. The caller counts them."""
        self.has_dropped = False
        """True once a set or map has expired as a whole."""
        self.seen: list[Dot] = []
        """The writes that the last ``plan`` has read. Earlier deletes among them are part of the result."""
        self._scan = scan
        self._clock = clock
        self._is_collection = self._must_drop = is_element(scan.prefix)
        self._end_before: End | None = None
        self._planned: list[Change] = []
        self._planned_at_bytes = 0

    @property
    def is_done(self) -> bool:
        return self._scan.is_done

    def plan(self, rows: RowSource, wall_ms: int) -> Sequence[Change]:
        """Read one step, and return the changes for the next commit, if any. Raises ``CorruptRowError``."""
        scan, self.seen = self._scan, []
        if self._must_drop:
            self._must_drop, self._end_before = False, find_end(rows, scan.prefix)
            return [Drop(collection_of(scan.prefix))]
        if self._is_collection:
            return self._plan_elements(rows, wall_ms)
        views, self.seen = scan.step(rows, wall_ms)
        for view in views:
            self._plan_key(view)
        is_large = scan.bytes_read - self._planned_at_bytes >= BYTES_TOGETHER
        if not (scan.is_done or is_large or len(self._planned) >= KEYS_TOGETHER):
            return ()
        planned, self._planned, self._planned_at_bytes = self._planned, [], scan.bytes_read
        return planned

    def record(
        self, changes: Sequence[Change], are_written: Sequence[bool], rows: RowSource, wall_ms: int
    ) -> None:
        """Count the result of a ``plan``. ``are_written`` says for each change whether it was stored."""
        if isinstance(changes[0], Drop):
            self.has_dropped = are_written[0]
        elif self._is_collection:
            self.deleted += sum(are_written)
        else:
            views = read_views(rows, [change.key for change in changes], wall_ms)
            for view, is_written in zip(views, are_written, strict=True):
                if isinstance(view, View) and view.value is not None:
                    self.kept += 1
                else:
                    self.deleted += is_written

    def _plan_key(self, view: View) -> None:
        assert view.entry is not None  # a scan returns live keys
        if not self._has_old([sibling.dot for sibling in view.siblings] or view.entry.value_dots()):
            self.kept += 1
        elif view.context is None:
            self._planned.append(Write(view.key, None, condition=Condition(if_match=(view.version,))))
        else:
            self._planned.append(Write(view.key, None, context=self._old_part(view.context)))

    def _plan_elements(self, rows: RowSource, wall_ms: int) -> list[Change]:
        end, planned = find_end(rows, self._scan.prefix), list[Change]()
        self.seen += () if end is None else (end.dot,)
        for key, data in self._scan.raw_step(rows, ELEMENTS_TOGETHER):
            is_live, dots = peek_element(key, data, end, wall_ms)
            self.seen += dots
            if not is_live:
                self.deleted += self.has_dropped and peek_element(key, data, self._end_before, wall_ms)[0]
            elif self._has_old(dots):
                planned.append(Write(key, None))
            else:
                self.kept += 1
        return planned

    def _has_old(self, dots: Sequence[Dot]) -> bool:
        return any(dot.counter <= self._clock.greatest(dot.writer) for dot in dots)

    def _old_part(self, cover: VersionVector) -> VersionVector:
        """The dots of ``cover`` that the node had seen or passed when the deletion began."""
        kept = {}
        for writer, runs in cover.runs.items():
            greatest = self._clock.greatest(writer)
            if old := tuple((first, min(last, greatest)) for first, last in runs if first <= greatest):
                kept[writer] = old
        return VersionVector(kept)
