"""The writes that will share one disk commit, held in memory until that commit is durable.

Besides rows, a commit stores the *node clock*: the set of all writes that this node has applied. Each write
is identified by a *dot*, a (writer ID, counter) pair, and the clock keeps ranges of counters for each writer.
``group_commit.py`` fills the batches and commits them.
"""

from dataclasses import dataclass, field

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.node.interface.results import Result, Ticket
from kvgossip.node.write_path.merge_job import MergeJob
from kvgossip.node.write_path.staged_row import StagedRow
from kvgossip.store.merkle_tree import LeafCorrection


@dataclass(slots=True)
class PendingBatch:
    """The changes of one commit, and the responses that wait for it."""

    clock: NodeClock
    """The node clock as it will be after this commit, apart from ``dots``."""
    stamp: Stamp = STAMP_ZERO
    """The last HLC timestamp at the time when the commit began."""
    dots: set[Dot] = field(default_factory=set)
    """Dots not yet added to ``clock``, which is immutable and too costly to rebuild for each write."""
    changed_writers: set[ReplicaId] = field(default_factory=set)
    """The writers that have gained dots, so that the commit need not store the whole clock."""
    rows: dict[Key, StagedRow] = field(default_factory=dict)
    meta: dict[str, bytes | None] = field(default_factory=dict)
    """This node's own metadata records, by name. None deletes a record."""
    leaf_corrections: list[LeafCorrection] = field(default_factory=list)
    """Repairs of Merkle tree leaves that were found not to match their rows."""
    results: list[tuple[Ticket, Result]] = field(default_factory=list)
    """Responses to clients, each with the ticket that identifies its request."""
    jobs: list[MergeJob] = field(default_factory=list)
    """Peer messages that were merged into this batch, and are acknowledged after the commit."""
    bytes_count: int = 0
    """The encoded size of ``rows``."""
    has_long_transaction: bool = False
    """True if a long transaction, such as a slow Lua script, may have made this batch very large.

    After the commit, its rows are passed to gossip and to watching clients a few at a time, so that the node
    stays responsive.
    """

    @property
    def has_waiters(self) -> bool:
        return bool(self.results or self.jobs)

    def merge_dots(self) -> NodeClock:
        """Move ``dots`` into ``clock``, and return that clock."""
        if self.dots:
            self.changed_writers.update([writer for writer, _ in self.dots])
            self.clock = self.clock.with_dots(self.dots)
            self.dots = set()
        return self.clock

    def join_clock(self, other: NodeClock) -> None:
        """Add all the dots of ``other`` to ``clock``."""
        previous = self.merge_dots()
        self.clock = previous.join(other)
        self.changed_writers.update(
            writer for writer in other.ranges if self.clock.ranges[writer] != previous.ranges.get(writer)
        )

    def revert_clock(self, earlier: NodeClock) -> None:
        """Forget the dots that were added since the node clock was ``earlier``."""
        self.clock, self.dots = earlier, set()
        # The commit looks up each changed writer in the clock, so drop those that are no longer in it.
        self.changed_writers.intersection_update(earlier.ranges)
