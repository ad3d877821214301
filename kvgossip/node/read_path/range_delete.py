"""The base class for deleting many rows in batches: a key prefix, or an entire set or map.

``prefix_delete.py`` and ``collection_delete.py`` plan the batches, and the caller writes them::

    while not deletion.is_done:
        if changes := deletion.plan(rows, wall_ms):
            deletion.record(changes, commit(changes), rows, wall_ms)

Writes that are made after the request began survive it, on whichever node they were made. The node clock
(version vector) tells them apart, not the wall clock: if the node had seen A's writes up to number 7, a key
written by A's write 5 is deleted, and one written by write 8 is kept.

A node that has lost rows rebuilds its node clock at startup. Until that finishes, some old writes are missing
from the clock and look like later ones, so they are kept too.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.node.read_path.scan import Scan
from kvgossip.node.read_path.view import RowSource
from kvgossip.node.write_path.operations import Change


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
