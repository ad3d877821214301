"""The commit cycle, and the node clock that is committed with the rows.

A batch is committed atomically with the node clock and the last HLC timestamp::

    stage_entry, stage_own_dot, stage_result    for each write
    begin_commit                                hands the open batch to the disk
    finish_commit, or discard                   when the disk reports success, or failure

A failure discards both batches, because later rows were built on earlier ones. If the outcome is unknown,
the node accepts no more writes.

The node clock may omit an applied write, but must never include one whose effect is missing, because peers
and client sessions rely on it. A dot is therefore never committed before its row.

A rehash (``request_rehash``) takes the place of one commit. The open batch keeps collecting writes meanwhile.

Invariants: at most one batch is in flight. ``committed_clock`` covers only committed rows, and ``clock`` also
covers staged rows.
"""

from collections.abc import Callable, Iterable

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.digest import bytes_digest
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.interface.results import Result, Ticket
from kvgossip.replica.writes.clock_omissions import META_OMISSIONS, read_omissions, without_covered
from kvgossip.replica.writes.commit_positions import CommitPositions
from kvgossip.replica.writes.metadata import ClockRecord, FormatMarkers
from kvgossip.replica.writes.pending_batch import MergeJob, PendingBatch, digest_and_gc_deadline
from kvgossip.replica.writes.savepoints import Savepoints
from kvgossip.replica.writes.staging_area import StagingArea
from kvgossip.replica.writes.writer_id import META_WRITER, DotIssuer, HlcSource
from kvgossip.store.interface import CommitBatch, RowChange, Store
from kvgossip.store.merkle_tree import LeafCorrection

META_AHEAD = "ahead"
"""``HlcSource.latest_ahead``. It is absent until a wrong clock has stamped a write."""
META_TIMESTAMP = "stamp"
"""The name of the metadata record with the last HLC timestamp."""


class GroupCommit(StagingArea):
    """Adds dots and timestamps to the open batch, and moves it to ``_in_flight`` and then to the store."""

    def __init__(
        self, store: Store, make_writer: Callable[[NodeClock], DotIssuer], *, tuning: Tuning, run: int = 0
    ) -> None:
        """``make_writer`` creates the dot issuer from the stored node clock. ``run`` is this start's ID."""
        self.positions = CommitPositions(store, run)
        self._clock_record = ClockRecord(store)
        self.committed_clock = self._clock_record.clock
        self._omissions = read_omissions(store, self.committed_clock)
        """The dots of committed writes that ``committed_clock`` may lack."""
        self._has_omissions_record = store.get_meta(META_OMISSIONS) is not None
        savepoints = Savepoints(get_open_batch=lambda: self._open_batch, get_writer=lambda: self.writer)
        super().__init__(store, PendingBatch(self.committed_clock, self._omissions), savepoints)
        timestamp = store.get_meta(META_TIMESTAMP)
        self.hlc = HlcSource(
            TIMESTAMP_ZERO if timestamp is None else Timestamp(int.from_bytes(timestamp, "big")),
            drift_ms_max=tuning.clock_drift_ms_max,
            latest_ahead=Timestamp(int.from_bytes(store.get_meta(META_AHEAD) or b"", "big")),
        )
        self._saved_ahead = self.hlc.latest_ahead
        self.writer: DotIssuer = make_writer(self.committed_clock)
        self.adopted_until: dict[ReplicaId, int] = {}
        """For each writer, a bound on the dot counters that ``stage_clock`` has added since startup.

        Those dots came without their rows, so they may be deletes whose tombstones this node never stored.
        """
        self._hashed_clock: NodeClock | None = None
        self._clock_hash = 0
        self._is_clock_reset = False
        """True while the disk still has the clock from before ``reset_node_clock``."""
        self._requested_seed: int | None = None
        self.is_rehashing = False
        """True from ``request_rehash`` until that commit has succeeded or failed."""
        self.is_locked = False
        """True while the open batch has only a part of a transaction."""
        self.open_batch_number = 1
        self.formats = FormatMarkers(store, self.stage_meta)
        self.stage_writer()

    # -- the commit cycle

    def stage_result(self, ticket: Ticket, result: Result) -> None:
        """Deliver ``result`` once the open batch is durable, since it may depend on staged rows."""
        self._open_batch.results.append((ticket, result))

    def stage_job(self, job: MergeJob) -> None:
        """Finish ``job`` once everything staged so far is durable."""
        self._open_batch.jobs.append(job)

    @property
    def waiting_jobs(self) -> list[MergeJob]:
        """The jobs of both batches, oldest first."""
        return ([] if self._in_flight is None else self._in_flight.jobs) + self._open_batch.jobs

    def waiting_since_ms(self, now_ms: int) -> int:
        """Return when the oldest waiting job was staged, or ``now_ms`` if there is none."""
        jobs = (self._in_flight and self._in_flight.jobs) or self._open_batch.jobs
        return jobs[0].staged_ms if jobs else now_ms

    @property
    def is_writing(self) -> bool:
        return self._in_flight is not None

    @property
    def finished_batch_number(self) -> int:
        """The rows of all batches up to this number are committed or discarded."""
        return self.open_batch_number - (2 if self.is_writing else 1)

    @property
    def is_idle(self) -> bool:
        """True if nothing is staged, and nobody waits for a commit."""
        pending = self._open_batch
        return not (self.is_writing or self.is_locked or pending.has_waiters or self._has_changes(pending))

    def begin_commit(self) -> CommitBatch | None:
        """Close the open batch and return it, unless it is empty or locked, or another is in flight."""
        pending = self._open_batch
        if self._requested_seed is not None:
            return self._begin_rehash()
        if self._in_flight is not None or self.is_locked or not self._has_changes(pending):
            return None
        clock = self.clock
        changes: list[RowChange] = [  # skip rows that were created and removed in the same batch
            row for row in pending.rows.values() if row.data is not None or row.old_digest is not None
        ]
        batch = CommitBatch(changes, pending.meta, pending.leaf_corrections)
        # Node clocks are immutable, so the same object means that no dot was added.
        if clock is not self.committed_clock or self._is_clock_reset:
            # Normally, only the counters of the writers that have gained dots need to be stored.
            batch.meta.update(self._clock_record.records(clock, pending.changed_writers))
        if pending.omissions.ranges:
            pending.omissions = without_covered(pending.omissions, clock)
        if pending.omissions is not self._omissions or not self._has_omissions_record:
            batch.meta[META_OMISSIONS] = encode_clock(pending.omissions)
        self.positions.begin_commit(batch.meta, has_rows=bool(changes))
        pending.timestamp = self.hlc.last
        if pending.timestamp != self.hlc.committed:
            batch.meta[META_TIMESTAMP] = pending.timestamp.to_bytes(8, "big")
        if self.hlc.latest_ahead != self._saved_ahead:
            self._saved_ahead = self.hlc.latest_ahead
            batch.meta[META_AHEAD] = self._saved_ahead.to_bytes(8, "big")
        # ``prepare`` computes the Merkle tree changes. After a long transaction, that would block the node
        # for too long, so it is left to the disk writer's thread.
        if pending.has_long_transaction:
            batch.needs_prepare = True
        else:
            self._store.prepare(batch)
        self._in_flight = pending
        self._open_batch = PendingBatch(clock, pending.omissions)
        self.open_batch_number += 1
        return batch

    def finish_commit(self, batch: CommitBatch) -> PendingBatch:
        """Publish the in-flight batch to readers now that it is durable, and return its contents."""
        pending = self._in_flight
        assert pending is not None
        self._store.publish(batch)
        self._last_read.clear()
        if self.is_rehashing:
            self._in_flight, self.is_rehashing = None, False
            self.handle_reseeded()
            return pending
        self._in_flight, self._is_clock_reset = None, False
        self.committed_clock = pending.clock
        self.positions.finish_commit()
        self._omissions, self._has_omissions_record = pending.omissions, True
        self.hlc.handle_committed(pending.timestamp)
        return pending

    @property
    def has_ready_responses(self) -> bool:
        """True if responses are waiting that depend only on durable state, and so need no commit."""
        pending = self._open_batch
        return self._in_flight is None and pending.has_waiters and not self._has_changes(pending)

    def take_ready_responses(self) -> PendingBatch:
        """Drain the responses that need no commit. Call this only if ``has_ready_responses`` is True."""
        pending = self._open_batch
        self._open_batch = PendingBatch(pending.clock, pending.omissions)
        return pending

    def discard(self) -> list[PendingBatch]:
        """Drop and return both batches, and revert to the committed node clock, HLC and dot counter.

        A commit normally stores only a delta of the node clock. The failed commit's delta is lost, so the
        next one must store the whole clock.
        """
        dropped = [pending for pending in (self._in_flight, self._open_batch) if pending is not None]
        self._in_flight, self.is_rehashing = None, self._requested_seed is not None
        self._last_read.clear()
        self.savepoints.clear()
        self._clock_record.force_full_write()
        self.formats.reload()
        self._saved_ahead = TIMESTAMP_ZERO
        self._open_batch = PendingBatch(self.committed_clock, self._omissions)
        self.open_batch_number += 1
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

    # -- reading the node clock

    @property
    def clock(self) -> NodeClock:
        """The node clock including all staged dots. ``has_applied`` is cheaper for checking a few dots."""
        return self._open_batch.merge_dots()

    def has_applied(self, dots: Iterable[Dot]) -> bool:
        """True if the effect of every dot is staged or committed."""
        pending = self._open_batch
        return pending.dots.issuperset(pending.clock.uncovered(dots))

    def missing_dots(self, dots: Iterable[Dot]) -> set[Dot]:
        """Return the dots whose effect is neither staged nor committed."""
        pending = self._open_batch
        return set(pending.clock.uncovered(dots)) - pending.dots

    # -- changing the clocks

    def merge_staged_dots(self) -> None:
        """Add the staged dots to the node clock now. Otherwise, that work waits until ``clock`` is read."""
        self._open_batch.merge_dots()

    def advance_hlc(self, timestamp: Timestamp) -> None:
        """Raise the HLC to ``timestamp`` and persist it, so that all later writes get a higher timestamp."""
        self.hlc.raise_to(timestamp)
        self.stage_meta(META_TIMESTAMP, self.hlc.last.to_bytes(8, "big"))

    def stage_own_dot(self, dot: Dot) -> None:
        self._open_batch.dots.add(dot)
        self.writer.record_issued(dot)

    def stage_dots(self, dots: Iterable[Dot]) -> None:
        """Add dots to the node clock. Their effects must be stored by the time the open batch is durable."""
        pending = self._open_batch
        for dot in pending.clock.uncovered(dots):
            # An unknown dot under this node's writer ID comes from a copy of its data directory, or from
            # before a restore. Keeping the ID could give two writes the same dot.
            if self.writer.is_own(dot.writer) and dot not in pending.dots:
                self.renew_writer(f"another node has issued {dot} under this ID")
            pending.dots.add(dot)

    def stage_many_dots(self, dots: list[Dot]) -> None:
        """Like ``stage_dots``, but faster for many dots that arrive out of order, as during a bootstrap.

        It skips the dots that the node clock would drop for lack of room. That is safe, because their rows
        are still stored, and the clock may omit applied writes. A later ``stage_clock`` fills the gaps.
        """
        pending = self._open_batch
        self.stage_dots(pending.clock.recordable_dots(dots, pending.record_omitted))

    def stage_clock(self, clock: NodeClock) -> None:
        """Merge a peer's node clock into the local one.

        This node must have the effect of every dot in ``clock``, as it does after a complete anti-entropy
        exchange with that peer.
        """
        self.detect_writer_conflict(clock.max_counter)
        # An exchange can end while a transaction is suspended, because the transaction locks only the rows.
        # Its rollback must not take the peer's dots out again.
        self.savepoints.keep_on_rollback(clock)
        previous = self.clock
        self._open_batch.join_clock(clock)
        for writer in clock.ranges:
            if self._open_batch.clock.ranges[writer] != previous.ranges.get(writer):
                self.adopted_until[writer] = max(self.adopted_until.get(writer, 0), clock.max_counter(writer))

    # -- the writer ID

    def detect_writer_conflict(self, max_counter_seen: Callable[[ReplicaId], int]) -> None:
        """Switch to a new writer ID if a client or peer has seen dots that this node never issued.

        ``max_counter_seen`` returns the highest dot counter that the client or peer has seen from a writer.
        """
        if self.writer.has_conflict(max_counter_seen):
            self.renew_writer("a client or peer has seen later writes under this ID")

    def renew_writer(self, reason: str) -> None:
        """Switch to a new writer ID, because another node has issued dots under the current one."""
        self.writer.renew(reason)
        self.stage_writer()

    def stage_writer(self) -> None:
        """Stage the writer ID that the node may reuse after a restart."""
        self.stage_meta(META_WRITER, self.writer.record())

    # -- the committed node clock

    @property
    def omissions(self) -> NodeClock:
        return self._omissions

    @property
    def is_clock_complete(self) -> bool:
        """True if the committed node clock covers every stored write, which it does not during a rebuild."""
        return not self._omissions.ranges and self.gc_index.is_durably_complete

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
        self.positions.forget_earlier_runs()

    # -- the Merkle tree

    def request_rehash(self, digest_seed: int) -> None:
        """Make the next commit a rehash of the store. No batch may be in flight."""
        assert self._in_flight is None
        self._requested_seed, self.is_rehashing = digest_seed, True

    def _begin_rehash(self) -> CommitBatch | None:
        if self.is_locked:
            return None
        batch, self._requested_seed = CommitBatch(digest_seed=self._requested_seed), None
        self._in_flight = PendingBatch(self.committed_clock, self._omissions)
        return batch

    def handle_reseeded(self) -> None:
        """Rehash the open batch after the store has changed its digest seed. No batch may be in flight.

        The seed keys all hashes and digests, and changes when two clusters merge.
        """
        self._hashed_clock = None
        self.digest_seed = self._store.digest_seed
        self._open_batch.leaf_corrections.clear()  # they refer to the old tree
        for key, row in (*self._open_batch.rows.items(), *self.savepoints.overwritten_rows()):
            row.hash = self.hash_of(key)
            row.digest = None if row.data is None else self.digest_of(key, row.data)
            (summary,) = self._store.get_summaries([(row.hash, key)])
            row.old_digest, row.old_gc_deadline = digest_and_gc_deadline(summary)

    def stage_leaf_correction(self, correction: LeafCorrection) -> None:
        self._open_batch.leaf_corrections.append(correction)

    @property
    def has_leaf_corrections(self) -> bool:
        return bool(
            self._open_batch.leaf_corrections
            or (self._in_flight is not None and self._in_flight.leaf_corrections)
        )

    # -- transactions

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
