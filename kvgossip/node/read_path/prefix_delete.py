"""Plans the deletion of all keys with a prefix, as batches of ordinary deletes.

Clients keep writing meanwhile, and their writes must survive. A key that was written after the request began
is skipped by the scan. A key that is written between the scan and the commit is safe too, because each delete
applies only to the version that the scan has read. ``range_delete.py`` has the loop that runs the batches.
"""

from collections.abc import Sequence

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.node.read_path.range_delete import RangeDelete
from kvgossip.node.read_path.scan import Scan
from kvgossip.node.read_path.view import RowSource, View, read_views
from kvgossip.node.write_path.operations import Change, Condition, Write

KEYS_PER_COMMIT = 256
"""Smaller commits make the deletion slower, and larger ones delay other writes."""
BYTES_PER_COMMIT = 4 << 20
"""A commit is cut short once its values reach this size, because each delete reads the old row."""


class PrefixDelete(RangeDelete):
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
