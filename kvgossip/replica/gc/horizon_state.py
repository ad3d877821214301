"""Tracks the GC horizon in effect on this node, and the latest one that the node knows of.

For example, a node restored from a backup has horizon 5, and hears of horizon 9. It is behind, with
``effective`` 5 and ``latest`` 9, until anti-entropy has delivered all writes of horizon 9. It initiates those
exchanges and declares that it is behind. The peer then points out the stale rows among those that the node
sends, and the node drops them (``model/gc/resurrection.py``).

Invariant: if the node clock covers a delete whose tombstone this node lacks because it was collected, then
``latest`` covers that delete too, and no live row holds the deleted write. Whoever still holds it thus
lacks a part of ``latest``, and this node checks the entries of every such peer. Three rules maintain this:

1. Two nodes run an exchange only while they know the same latest horizon, and test each other against it
   (``repair/anti_entropy.py``). A clock is therefore never adopted without its horizon.
2. A node that is behind adopts a clock only if the peer has checked every row that may be stale
   (``may_adopt_clock``, and ``repair/clock_swap.py``).
3. A new horizon keeps the writes that this node has applied of the one that it replaces (``observe``).

Most writes of a horizon are not deletes. So that a watch need not be reset for missing one of those, the node
remembers each writer's highest dot among the rows that it has collected (``collected_writes``).
"""

from collections.abc import Iterable

from kvgossip.errors import EncodingError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Key, Kind, ReplicaId, kind_of
from kvgossip.replica.component import Component
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store

META_GC_HORIZON = "frontier"
META_LATEST_GC_HORIZON = "frontier-heard"
META_DROPPING_STALE_ROWS = "judged"


class GcHorizonState(Component):
    """The node's GC horizons. ``effective`` and ``latest`` differ only while the node is behind."""

    def __init__(self, store: Store, group_commit: GroupCommit, *, lost_rows: bool) -> None:
        """Raises ``EncodingError`` if a stored horizon is corrupt."""
        self._group_commit = group_commit
        stored = _read_horizon(store, META_GC_HORIZON)
        self.effective = stored or INITIAL_HORIZON
        self.latest = _read_horizon(store, META_LATEST_GC_HORIZON) or self.effective
        if self.latest.id <= self.effective.id:
            self.latest = self.effective
        self._has_dropped_stale_rows = store.get_meta(META_DROPPING_STALE_ROWS) is not None
        self._unchecked_batch_number = 0
        """The last batch that may have brought a deleted write here while this node was behind."""
        self._is_reset_pending = lost_rows
        """True until the reset of the horizon after data loss is durable."""
        if lost_rows:
            self._reset_after_data_loss()
        self._collected_until: dict[Kind, dict[ReplicaId, int]] = {kind: {} for kind in Kind}
        """By data type and writer, the highest dot counter of a collected row."""
        self._collected_within = dict.fromkeys(Kind, self.effective.seen)
        """By data type, the last horizon under which rows may have gone that are not counted above."""
        # Peers collect tombstones with timestamps up to ``stable_timestamp``. If the HLC is ever set back, it
        # should stay above them, or a new write could lose to such a tombstone on a node that still has it.
        group_commit.hlc.set_gc_floor(self.latest.stable_timestamp)
        if stored is None and store.tree.root.row_count:
            # These rows come from release 0.1.0, and are missing from the GC index, where GC finds its work.
            group_commit.gc_index.start_rebuild()
        if lost_rows or stored is None:
            self.stage()

    # -- queries

    @property
    def effective_id(self) -> int:
        """The ID of the effective horizon. Nodes with equal IDs collect the same tombstones."""
        return self.effective.id

    @property
    def is_behind(self) -> bool:
        """True if this node may hold values whose tombstones other nodes have collected."""
        return self.latest.id != self.effective.id

    @property
    def is_dropping_stale_rows(self) -> bool:
        """True from the first stale row that a peer identifies until this node has caught up.

        While the node is dropping these stale rows, some are gone and others remain. Reads then reflect
        deletes that the node clock does not cover, so that clock understates what a client has seen here. To
        keep the deleted values from reappearing, such a client can continue its session only on a node that
        has the later horizon, and a watch cannot resume here until this node has caught up.
        """
        return self._has_dropped_stale_rows and self.is_behind

    @property
    def applied_writes(self) -> NodeClock:
        """The writes of the latest horizon that this node has applied."""
        return self.latest.seen.intersection(self._group_commit.clock)

    def may_adopt_clock(self, compared_batch_number: int) -> bool:
        """Return False if an exchange may have missed a stale row. It began after the given batch.

        Suppose that gossip brings an old value after its range was compared, and the peer has collected its
        delete. With the peer's clock, this node would no longer be behind, and would spread the value.

        That cannot go on forever, because each such value is another of the horizon's missing writes.
        """
        return not self.is_behind or self._unchecked_batch_number <= compared_batch_number

    def can_collect(self, entry: Entry) -> bool:
        return self.effective.can_collect(entry)

    def collected_writes(self, kinds: Iterable[Kind]) -> NodeClock:
        """Return the part of the effective horizon that may have deleted keys of ``kinds`` without a trace.

        If a horizon covers A's writes 1 to 9, and the last tombstone collected is A:7, that is A:1-7. The
        result may overstate, but includes every write of the horizon whose tombstone this node lacks.
        """
        bounds = [self._group_commit.adopted_until]
        for kind in kinds:
            unknown = self._collected_within[kind]
            bounds.append(self._collected_until[kind])
            bounds.append({writer: unknown.max_counter(writer) for writer in unknown.ranges})
        ranges = {}
        for writer, intervals in self.effective.seen.ranges.items():
            until = max(bound.get(writer, 0) for bound in bounds)
            if kept := tuple((first, min(last, until)) for first, last in intervals if first <= until):
                ranges[writer] = kept
        return NodeClock(ranges)

    # -- inputs

    def record_collected(self, key: Key, entry: Entry) -> None:
        """Record that GC is removing a row."""
        # These rows do not name all their deletes. Of two concurrent deletes of a counter, each resets the
        # increments that it saw, but only the later dot remains. An expiry row likewise keeps the cutoff of
        # an earlier delete.
        if isinstance(entry, CollectionExpiry) or (isinstance(entry, CounterEntry) and entry.shards):
            self._collected_within[kind_of(key)] = self.effective.seen
            return
        until = self._collected_until[kind_of(key)]
        for writer, counter in entry.known_dots():
            until[writer] = max(until.get(writer, 0), counter)

    def observe(self, gc_horizon: GcHorizon) -> None:
        """Record a horizon that was just agreed on or that a peer has announced."""
        if gc_horizon.id > self.latest.id:
            # A later horizon can lack writes of an earlier one, if the two sides of a partition removed
            # each other and went on separately.
            gc_horizon = gc_horizon.including(self.effective.seen.join(self.applied_writes))
            self.latest = gc_horizon
            self._group_commit.stage_meta(META_LATEST_GC_HORIZON, gc_horizon.encode())
            # Keep future local writes later than every tombstone that this horizon collects: ``raise_to``
            # advances the HLC now, and the floor applies if the HLC is set back after a wall clock error.
            self._group_commit.hlc.set_gc_floor(gc_horizon.stable_timestamp)
            self._group_commit.hlc.raise_to(gc_horizon.stable_timestamp)
            self._adopt_if_covered()
            self.record_unchecked_rows()  # those that are not committed yet

    def record_unchecked_rows(self) -> None:
        """Record that the open batch, which must not be empty, may have a write that others have deleted."""
        self._unchecked_batch_number = self._group_commit.open_batch_number

    def stage_latest_if_behind(self) -> None:
        """Store the latest horizon with an adopted clock, in case a failed commit has lost it."""
        if self.is_behind:
            self._group_commit.stage_meta(META_LATEST_GC_HORIZON, self.latest.encode())

    def start_dropping_stale_rows(self) -> None:
        """Record that a peer has identified a local row as deleted."""
        if self.is_behind and not self._has_dropped_stale_rows:
            self._has_dropped_stale_rows = True
            self._stage_stale_rows_flag()

    def finish_commit(self) -> None:
        """Adopt the latest horizon if the commit has brought the missing writes."""
        self._is_reset_pending = False
        self._adopt_if_covered()

    def _adopt_if_covered(self) -> None:
        """Make the latest horizon effective if the committed node clock covers it."""
        latest = self.latest
        if not self.is_behind or not self._group_commit.committed_clock.includes(latest.seen):
            return
        self.effective = latest
        self._group_commit.stage_meta(META_GC_HORIZON, latest.encode())
        if self._has_dropped_stale_rows:
            self._has_dropped_stale_rows = False
            self._stage_stale_rows_flag()

    def stage(self) -> None:
        """Add both horizons and related metadata to the next commit, at startup or after a failed commit."""
        self._group_commit.stage_meta(META_GC_HORIZON, self.effective.encode())
        self._group_commit.stage_meta(META_LATEST_GC_HORIZON, self.latest.encode())
        self._stage_stale_rows_flag()
        # The scan that rebuilds the GC index also adds the dots of all surviving rows to the node clock.
        if self._is_reset_pending:
            self._group_commit.gc_index.start_rebuild()
        else:
            self._group_commit.gc_index.stage()  # keeps any unfinished rebuild on record

    def check_invariants(self) -> None:
        effective, latest = self.effective, self.latest
        has_seen = self._group_commit.committed_clock.includes(effective.seen)
        assert has_seen, "the node clock does not cover the effective GC horizon"
        assert latest.id >= effective.id, "the latest GC horizon is older than the effective one"
        assert self.is_behind or not self._has_dropped_stale_rows, (
            "stale rows are dropped by a node that is not behind"
        )

    def _reset_after_data_loss(self) -> None:
        """Start over from the initial horizon. ``stage`` then has the node clock rebuilt from the rows.

        The old clock covers the lost writes, so they would look deleted, and the peers' copies be refused.
        """
        self.effective = INITIAL_HORIZON
        self._group_commit.reset_node_clock()

    def _stage_stale_rows_flag(self) -> None:
        self._group_commit.stage_meta(
            META_DROPPING_STALE_ROWS, b"\1" if self._has_dropped_stale_rows else None
        )


def _read_horizon(store: Store, name: str) -> GcHorizon | None:
    data = store.get_meta(name)
    if data is None:
        return None
    try:
        return GcHorizon.decode(data)
    except EncodingError as error:
        raise EncodingError(f"the record {name!r} in the data directory is corrupt: {error}") from None
