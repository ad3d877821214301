"""A batch of the group commit (``group_commit.py``) that is not durable yet."""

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
    """Dots not yet added to ``clock``. Adding them all at commit time is much cheaper."""
    changed_writers: set[ReplicaId] = field(default_factory=set)
    """The writers whose entry in the node clock has grown, so that the commit can store just a delta."""
    rows: dict[Key, StagedRow] = field(default_factory=dict)
    meta: dict[str, bytes | None] = field(default_factory=dict)
    leaf_corrections: list[LeafCorrection] = field(default_factory=list)
    results: list[tuple[Ticket, Result]] = field(default_factory=list)
    """Responses to clients, each with the ticket that identifies its request."""
    jobs: list[MergeJob] = field(default_factory=list)
    """Peer messages that were merged into this batch, and are acknowledged after the commit."""
    bytes_count: int = 0
    has_long_transaction: bool = False
    """True if a transaction took several slices to fill this batch. It is then announced in slices too."""

    @property
    def has_waiters(self) -> bool:
        return bool(self.results or self.jobs)

    def join_clock(self, other: NodeClock) -> None:
        """Merge ``other`` into ``clock``, and note the writers whose entries that replaces."""
        previous = self.clock
        self.clock = previous.join(other)
        self.changed_writers.update(
            writer for writer in other.ranges if self.clock.ranges[writer] is not previous.ranges.get(writer)
        )

    def revert_clock(self, earlier: NodeClock) -> None:
        """Forget the dots that were added since the node clock was ``earlier``."""
        self.clock, self.dots = earlier, set()
        # The commit looks up each changed writer in the clock, so drop those that are no longer in it.
        self.changed_writers.intersection_update(earlier.ranges)
