"""Group commit: while one batch is in flight to the disk, new writes collect in the next, *open* batch.

To *stage* a change is to add it to the open batch. A batch is committed atomically with the node clock (the
dots, or IDs, of all writes applied here) and the last HLC timestamp. Readers and peers see only committed
rows. A result that depends on staged rows, even a rejection, waits for their batch::

    stage_entry, stage_own_dot, stage_result    for each write
    begin_commit                                hands the open batch to the disk
    finish_commit, or discard                   when the disk reports success, or failure

A failure discards both batches, because later rows were built on earlier ones. If the outcome is unknown,
the node accepts no more writes.

Invariants: at most one batch is in flight. ``committed_clock`` covers only committed rows, and ``clock`` also
covers staged rows.
"""

from collections.abc import Callable

from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.digest import bytes_digest
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.node.interface.results import Result, Ticket
from kvgossip.node.write_path.causal_staging import META_STAMP, CausalStagingArea
from kvgossip.node.write_path.clock_record import ClockRecord
from kvgossip.node.write_path.format_markers import FormatMarkers
from kvgossip.node.write_path.merge_job import MergeJob
from kvgossip.node.write_path.pending_batch import PendingBatch
from kvgossip.node.write_path.staged_row import digest_and_gc_deadline
from kvgossip.node.write_path.writer_id import DotIssuer
from kvgossip.store.interface import Batch, RowChange, Store
from kvgossip.store.merkle_tree import LeafCorrection


class GroupCommit(CausalStagingArea):
    """Moves batches from ``_open_batch`` to ``_in_flight`` to the ``_store``.

    The base class fills the open batch with rows and dots. It also has the sources of new dots (``writer``)
    and timestamps (``hlc``).
    """

    def __init__(
        self, store: Store, make_writer: Callable[[NodeClock], DotIssuer], *, tuning: Tuning
    ) -> None:
        """``make_writer`` creates the dot issuer from the stored node clock."""
        self._clock_record = ClockRecord(store)
        self.committed_clock = self._clock_record.clock
        super().__init__(store, self.committed_clock, make_writer, tuning=tuning)
        self._hashed_clock: NodeClock | None = None
        self._clock_hash = 0
        """The cached hash of ``_hashed_clock``."""
        self._is_clock_reset = False
        """True while the disk still has the clock from before ``reset_node_clock``."""
        self.is_locked = False
        """True while the open batch has only a part of a transaction (``node/write_lock.py``)."""
        self.formats = FormatMarkers(store, self.stage_meta)
        """Records which newer row formats the data directory contains."""
        self.can_use_ttl_history: Callable[[], bool] = lambda: True
        """Whether all members can read the newest row format for TTLs. Set by ``node/components.py``."""

    # -- the commit cycle

    def stage_result(self, ticket: Ticket, result: Result) -> None:
        """Deliver ``result`` once the open batch is durable, since it may depend on staged rows."""
        self._open_batch.results.append((ticket, result))

    def stage_job(self, job: MergeJob) -> None:
        """Finish ``job``, the merge of a peer's message, once everything staged so far is durable."""
        self._open_batch.jobs.append(job)

    @property
    def is_writing(self) -> bool:
        """True while a batch is in flight."""
        return self._in_flight is not None

    def begin_commit(self) -> Batch | None:
        """Close the open batch and return it, unless it is empty or locked, or another is in flight."""
        pending = self._open_batch
        if self._in_flight is not None or self.is_locked or not self._has_changes(pending):
            return None
        clock = self.clock
        changes: list[RowChange] = [  # skip rows that were created and removed in the same batch
            row for row in pending.rows.values() if row.data is not None or row.old_digest is not None
        ]
        batch = Batch(changes, pending.meta, pending.leaf_corrections)
        # Node clocks are immutable, so the same object means that no dot was added.
        if clock is not self.committed_clock or self._is_clock_reset:
            # Normally, only the counters of the writers that have gained dots need to be stored.
            batch.meta.update(self._clock_record.records(clock, pending.changed_writers))
        pending.stamp = self.hlc.last
        if pending.stamp != self.hlc.committed:
            batch.meta[META_STAMP] = pending.stamp.to_bytes(8, "big")
        # ``prepare`` computes the Merkle tree changes. After a long transaction, that would block the node
        # for too long, so it is left to the disk writer's thread.
        if pending.has_long_transaction:
            batch.needs_prepare = True
        else:
            self._store.prepare(batch)
        self._in_flight = pending
        self._open_batch = PendingBatch(clock)
        return batch

    def finish_commit(self, batch: Batch) -> PendingBatch:
        """Publish the in-flight batch to readers now that it is durable, and return its contents."""
        pending = self._in_flight
        assert pending is not None
        self._store.publish(batch)
        self._in_flight, self._is_clock_reset = None, False
        self.committed_clock = pending.clock
        self.hlc.handle_committed(pending.stamp)
        return pending

    @property
    def has_ready_responses(self) -> bool:
        """True if responses are waiting that depend only on durable state, and so need no commit."""
        pending = self._open_batch
        return self._in_flight is None and pending.has_waiters and not self._has_changes(pending)

    def take_ready_responses(self) -> PendingBatch:
        """Drain the responses that need no commit. Call this only if ``has_ready_responses`` is True."""
        pending = self._open_batch
        self._open_batch = PendingBatch(pending.clock)
        return pending

    def discard(self) -> list[PendingBatch]:
        """Drop and return both batches, and revert to the committed node clock, HLC and dot counter.

        A commit normally stores only a delta of the node clock. The failed commit's delta is lost, so the
        next one must store the whole clock.
        """
        dropped = [pending for pending in (self._in_flight, self._open_batch) if pending is not None]
        self._in_flight = None
        self.savepoints.clear()
        self._clock_record.force_full_write()
        self.formats.reload()
        self._open_batch = PendingBatch(self.committed_clock)
        self.hlc.rollback()
        self.writer.rollback(self.committed_clock)
        return dropped

    def _has_changes(self, pending: PendingBatch) -> bool:
        return bool(
            pending.rows
            or pending.meta
            or pending.leaf_corrections
            or pending.dots
            or pending.clock is not self.committed_clock
        )

    # -- the committed node clock

    @property
    def committed_clock_hash(self) -> int:
        """The hash of the committed node clock, with which peers compare clocks without sending them.

        It is computed lazily, as a clock may list thousands of writers.
        """
        if self._hashed_clock is not self.committed_clock:
            self._clock_hash = bytes_digest(self.digest_seed, encode_clock(self.committed_clock))
            self._hashed_clock = self.committed_clock
        return self._clock_hash

    def reset_node_clock(self) -> None:
        """Empty the node clock after data loss, because it may cover dots whose rows are gone.

        The reset does not trigger a commit, but is stored with the next one, even if that adds no dots. The
        caller must then stage the dots of all surviving rows.
        """
        self.committed_clock = self._open_batch.clock = NodeClock()
        self._clock_record.force_full_write()
        self._is_clock_reset = True

    # -- the Merkle tree

    def handle_reseeded(self) -> None:
        """Rehash the open batch after the store has changed its digest seed. No batch may be in flight.

        The seed keys all hashes and digests, and changes when two clusters merge.
        """
        self._hashed_clock = None
        self.digest_seed = self._store.digest_seed
        for key, row in self._open_batch.rows.items():
            row.hash = self.hash_of(key)
            row.digest = None if row.data is None else self.digest_of(key, row.data)
            (summary,) = self._store.get_summaries([(row.hash, key)])
            row.old_digest, row.old_gc_deadline = digest_and_gc_deadline(summary)

    def stage_leaf_correction(self, correction: LeafCorrection) -> None:
        """Stage a correction for a Merkle leaf that does not match its rows."""
        self._open_batch.leaf_corrections.append(correction)

    @property
    def has_leaf_corrections(self) -> bool:
        """True while a correction of the tree waits for the disk."""
        return bool(
            self._open_batch.leaf_corrections
            or (self._in_flight is not None and self._in_flight.leaf_corrections)
        )

    # -- transactions (``node/write_lock.py``)

    def lock(self) -> None:
        """Hold back the open batch until ``unlock``, so that no part of a transaction is committed alone."""
        self.is_locked = True

    def unlock(self) -> None:
        self.is_locked = False

    def mark_long_transaction(self) -> None:
        """Note that the open batch may have too many rows to process without pausing."""
        self._open_batch.has_long_transaction = bool(self._open_batch.rows)

    # -- checks

    def check_invariants(self) -> None:
        self.committed_clock.check_invariants()
        self.clock.check_invariants()
        self.writer.check_invariants()
        self.writer.check_against(self.clock)
        assert self.digest_seed == self._store.digest_seed, "digests of another seed are staged"
        for pending in (self._in_flight, self._open_batch):
            if pending is not None:
                size = sum(len(row.data or b"") for row in pending.rows.values())
                assert pending.bytes_count == size, "the count of staged bytes is wrong"
