"""Local transactions: reads and writes that run in isolation on the staged rows and share a commit.

A transaction sees its own writes and all other staged ones, so none of its results may reach a client before
its batch is durable. It is isolated only on this node: peers receive each row separately, like any other
write. A failed write does not roll back the others. ``write_dispatch.py`` creates transactions.

A long transaction is *suspended* between slices of its work (``Replica.suspend_transaction``), during which
it holds the write lock.
"""

from collections.abc import Callable, Sequence

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.replica.interface.results import Rejected, WriteOutcome
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Change


class Transaction:
    """The handle that ``Replica.begin_transaction`` returns. It is valid until ``end_transaction``."""

    def __init__(
        self,
        group_commit: GroupCommit,
        rows: RowReader,
        stage: Callable[[Sequence[Change]], list[WriteOutcome]],
        wall_ms: int,
        write_rejection: Rejected | None = None,
    ) -> None:
        self.rows = rows
        self.stage_meta = group_commit.stage_meta
        """Adds a node-local metadata record to the commit. Call it only after a successful ``write``."""
        self.wall_ms = wall_ms
        """The wall time at which the transaction began."""
        self.savepoints = group_commit.savepoints
        self.collection_filter = group_commit.collection_filter
        self.outcomes: list[WriteOutcome] = []
        """The outcome of each change passed to ``write``, in order."""
        self.write_rejection = write_rejection
        """The outcome of every write, if the node was rejecting writes when the transaction began.

        Callers need not check it, because ``write`` returns it for each change. ``rows`` then has only
        committed rows, so ``Replica.end_transaction`` responds without waiting for a commit.
        """
        self.failure: Rejected | None = None
        """Set if the transaction was discarded while suspended, for example because an earlier commit failed.

        The caller must check it before each further slice, and end the transaction if it is set.
        """
        self._stage = stage
        self._group_commit = group_commit

    def clock(self) -> NodeClock:
        """Return the node clock of ``rows``, which includes the staged dots unless writes are rejected."""
        return (
            self._group_commit.clock if self.write_rejection is None else self._group_commit.committed_clock
        )

    def write(self, changes: Sequence[Change]) -> list[WriteOutcome]:
        """Stage changes in order. Each succeeds or fails independently."""
        assert self.failure is None, "the earlier writes of this transaction were discarded"
        outcomes = self._stage(changes)
        self.outcomes += outcomes
        return outcomes
