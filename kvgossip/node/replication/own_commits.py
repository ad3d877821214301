"""Tells which of this node's writes travel together, so that they can share an acknowledgment query.

The writes of one commit have consecutive dots, and normally leave in one push. A write then loses nothing by
waiting for all of them. That is not so if the commit exceeds a push, or if it mixes small entries with larger
ones, which the small ones overtake on a slow link.
"""

from collections.abc import Mapping

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.node.write_path.pending_batch import PendingBatch, StagedRow

KEPT_BYTES_MAX = 1 << 20
"""The rows of a larger commit, which includes the peers' entries, are not kept for a later question."""


class OwnCommits:
    """Remembers the latest commit with writes of this node. Its rows are examined only on demand."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._writer = ReplicaId(0)
        self._counters = range(1)
        self._rows: Mapping[Key, StagedRow] | None = None

    def record(self, batch: PendingBatch, writer: ReplicaId) -> bool:
        """Note a durable commit. Return False if it has no write of ``writer``, this node's current ID."""
        if writer not in batch.changed_writers:
            return False
        first, last = batch.clock.ranges[writer][-1]
        if writer == self._writer:
            first = max(first, self._counters.stop)
        self._writer, self._counters = writer, range(first, last + 1)
        self._rows = batch.rows if first < last and batch.bytes_count <= KEPT_BYTES_MAX else None
        return True

    def counters_beside(self, dot: Dot) -> range:
        """Return the counters of the writes that are known to travel with ``dot``, including its own."""
        if self._rows is not None and dot.writer == self._writer and dot.counter in self._counters:
            sizes = [len(row.data or b"") for row in self._rows.values() if row.is_local_write]
            tuning = self._tuning
            is_uniform = len({size <= tuning.rumor_inline_bytes_max for size in sizes}) == 1
            if (
                is_uniform
                and len(sizes) <= tuning.batch_rows_max
                and 2 * sum(sizes) <= tuning.batch_bytes_max
            ):
                return self._counters
            self._rows = None
        return range(dot.counter, dot.counter + 1)
