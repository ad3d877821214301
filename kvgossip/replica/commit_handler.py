"""Responds to the clients and peers that wait for a commit, once it has succeeded or failed.

* On success, clients receive their results, peers receive acknowledgments, and new entries are gossiped.
* On failure, the batch in flight and the open batch are both discarded. Their clients receive rejections, and
  the anti-entropy exchanges that supplied their entries are aborted.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

from kvgossip.errors import CommitRefusedError, CorruptRowError, StoreError, StoreFullError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, Key
from kvgossip.replica.components import Components
from kvgossip.replica.health.lag.arrivals import arrival_lags_ms
from kvgossip.replica.health.traffic_stats import arrival_path
from kvgossip.replica.interface.effects import ArrivalPath, Arrived, Done, Now, Replicated, Visible
from kvgossip.replica.interface.results import Rejected, RejectReason, Result, WriteOutcomes
from kvgossip.replica.writes.pending_batch import (
    FetchOrigin,
    GiveOrigin,
    MergeJob,
    PendingBatch,
    RowOrigin,
    RumorOrigin,
    StagedRow,
)
from kvgossip.replica.writes.writer_id import META_WRITER
from kvgossip.store.interface import CommitBatch
from kvgossip.wire.messages import RumorAnswer

RESTAGE_MS = 1_000
"""The delay after a failed commit before the lost metadata records are staged again.

These records hold component state, such as the node's identity and GC horizon. A client retries a rejected
write, but only the node itself can retry its metadata.
"""


ANNOUNCED_ROWS_MAX = 512
NOTIFICATIONS_MAX = 8_192
"""The limits on one step of an announcement: its rows, and its rows times the number of watches."""


class CommitHandler:
    def __init__(self, components: Components, announcer: CommitAnnouncer) -> None:
        self._components = components
        self._group_commit = components.group_commit
        self._merger = components.merger
        self._disseminator = components.disseminator
        self._exchanges = components.exchanges
        self._admission = components.admission
        self._effects = components.effects
        self._restage_ms: int | None = None
        self._announcer = announcer

    def finish(self, batch: CommitBatch, now: Now) -> PendingBatch:
        """Publish a batch that has become durable, and return its contents."""
        omissions = self._group_commit.omissions
        applied_before = self._group_commit.committed_clock
        pending = self._group_commit.finish_commit(batch)
        if pending.omissions is not omissions and not omissions.includes(pending.omissions):
            self._handle_dots_dropped(pending.jobs)
        self._components.element_indexes.handle_committed(batch.changes)
        self._announcer.announce(pending, applied_before, now)
        self.respond(pending, now.monotonic_ms)
        self._components.watches.committed_at = now
        self._admission.handle_committed()
        self._components.registry.handle_committed(pending)
        return pending

    def respond(self, pending: PendingBatch, now_ms: int) -> None:
        """Respond to the clients and peers that were waiting for ``pending`` to become durable."""
        for ticket, result in pending.results:
            self._effects.add(Done(ticket, result))
        to_forward = [job for job in pending.jobs if self._finish_job(job, pending, now_ms)]
        self._disseminator.finish_commit(to_forward, pending.rows, now_ms)

    def fail(self, error: StoreError, now_ms: int) -> Rejected:
        """Reject the in-flight batch and the one staged on top of it, and return the latter's rejection.

        The second batch must go too, because its rows and results were computed from those of the first. If
        the outcome is unknown, the in-flight batch may have reached the disk nonetheless.
        """
        failure = _classify_failure(error)
        self._report_failure(failure)
        self._components.element_indexes.clear()
        self.discard(failure, now_ms)
        return Rejected(failure.next_batch_reason, failure.detail)

    def discard(self, failure: CommitFailure, now_ms: int) -> None:
        """Drop everything that is staged, and reject the clients and peers that wait for it."""
        # Jobs that are still fetching large entries belong to no batch yet, but their other rows are lost.
        dropped_jobs = self._merger.take_unstaged()
        # The group commit returns its one or two batches, oldest first.
        reasons = (failure.in_flight_reason, failure.next_batch_reason)
        for pending, reason in zip(self._group_commit.discard(), reasons, strict=False):
            rejection = Rejected(reason, failure.detail)
            for ticket, result in pending.results:
                self._effects.add(Done(ticket, _as_rejected(result, rejection)))
            dropped_jobs += pending.jobs
            self._abort_exchange_if_removals_lost(pending)
        for job in dropped_jobs:
            self._drop_job(job)
        # Tombstone GC must pause and rescan, because the batch may have held its new horizon.
        self._components.tombstone_collector.handle_discarded()
        if not failure.is_fatal:
            self._restage_ms = now_ms + RESTAGE_MS

    def handle_timer(self, now_ms: int) -> None:
        """Restage the metadata of all components once the delay after a failed commit has passed."""
        if self._restage_ms is not None and now_ms >= self._restage_ms:
            self._restage_ms = None
            self._group_commit.stage_writer()
            self._components.registry.stage()

    def next_deadline_ms(self) -> int | None:
        return self._restage_ms

    def check_invariants(self) -> None:
        # The records may be missing only after a failed commit: until they are restaged, or for good if the
        # failure was fatal and closed admission.
        if self._restage_ms is None and not self._admission.is_closed:
            records = {
                **self._components.local_member.identity.records(),
                META_WRITER: self._group_commit.writer.record(),
            }
            is_persisted = all(self._group_commit.find_meta(name) == data for name, data in records.items())
            assert is_persisted, "the node's identity is not persisted"

    def _handle_dots_dropped(self, jobs: list[MergeJob]) -> None:
        """Sessions and ``copies`` wait for those dots. An exchange that drops some also restores them."""
        if jobs and all(isinstance(job.origin, RumorOrigin) for job in jobs):
            self._disseminator.handle_dots_dropped(jobs[-1].sender)

    def _report_failure(self, failure: CommitFailure) -> None:
        """Log the failure and pass it to admission control, which decides whether to accept more writes."""
        if failure.is_fatal:
            self._admission.close(failure.detail)
        detail = failure.detail
        # A node counts as started once its first commit is durable. The added sentence follows a detail such
        # as "writes will resume when there is space".
        if not self._admission.is_started:
            detail += ". Until then this node serves reads and does not talk to its peers"
        self._admission.handle_commit_rejected(failure.in_flight_reason, detail)
        self._effects.log("commit-failed", reason=failure.detail, final=int(failure.is_fatal))

    def _finish_job(self, job: MergeJob, pending: PendingBatch, now_ms: int) -> bool:
        """Acknowledge a peer's message whose entries are now durable. Return True to pass them on."""
        self._components.traffic.count_merged(job)
        self._components.lag.on_merged(job, pending.rows, now_ms)
        should_gossip = True
        try:
            match job.origin:
                case RumorOrigin(sequence):
                    writer = self._components.group_commit.writer.id_unless_replica
                    answer = RumorAnswer(sequence, bytes(job.was_new), job.has_contested, writer)
                    self._components.outbox.send(job.sender, answer)
                case FetchOrigin() as origin:
                    should_gossip = self._exchanges.merges.finish_fetch(job, origin, now_ms)
                case GiveOrigin() as origin:
                    should_gossip = self._exchanges.merges.finish_give(job, origin, now_ms)
                case RowOrigin() as origin:
                    self._components.row_polls.finish_job(job, origin, is_committed=True)
        except CorruptRowError as error:  # fail only this exchange: other jobs share the batch
            self._effects.log_corrupt_row(error, peer=job.sender)
        return should_gossip

    def _abort_exchange_if_removals_lost(self, discarded: PendingBatch) -> None:
        """Abort the running anti-entropy exchange if ``discarded`` removed rows on its behalf.

        The stale rows that the peer has pointed out are still on disk, so the exchange must not end as if the
        node had caught up. These removals have no merge job, so ``_drop_job`` does not cover them.
        """
        for row in discarded.rows.values():
            is_removal = row.data is None
            is_requested_by_peer = row.source is not None
            if is_removal and is_requested_by_peer:
                self._exchanges.scheduler.abort_current()
                return

    def _drop_job(self, job: MergeJob) -> None:
        """Tell the exchange or row poll, if any, that its entries were discarded."""
        if isinstance(job.origin, FetchOrigin):
            self._exchanges.scheduler.abort_current()
        elif isinstance(job.origin, GiveOrigin):
            self._exchanges.merges.reject_give(job.sender, job.origin.session)
        elif isinstance(job.origin, RowOrigin):
            self._components.row_polls.finish_job(job, job.origin, is_committed=False)


class CommitAnnouncer:
    """Announces committed rows to gossip and to the node's metrics.

    An ordinary batch is announced by one call of ``announce``, and reaches the watches through their hook.

    A long transaction may write so many rows that one call would stall the node. Its batch becomes readable
    at once, but is announced in steps, and to the watches as well: call ``announce_next_rows`` while
    ``is_announcing``. Its clients and the next commit wait for the last step, so that updates are announced
    in commit order.
    """

    def __init__(self, components: Components) -> None:
        self._components = components
        self._disseminator = components.disseminator
        self._effects = components.effects
        self.is_announcing = False
        self._unannounced_rows: Iterator[tuple[Key, StagedRow]] = iter(())
        self._held_responses: list[Done] = []
        self._applied_before = NodeClock()
        """The node clock before the commit that is being announced."""

    def announce(self, pending: PendingBatch, applied_before: NodeClock, now: Now) -> None:
        self._applied_before = applied_before
        if pending.has_long_transaction:
            self._begin_announcement(pending)
        else:
            self._report_lags(pending.rows, now)
            self._disseminator.handle_written(pending.rows, now.monotonic_ms)
        # These two optional events serve traces and experiments.
        if self._components.profile.announces_visible and pending.rows:
            dots = {key: () if row.entry is None else row.entry.dots() for key, row in pending.rows.items()}
            self._effects.notify(Visible(dots))
        if self._components.profile.announces_arrivals:
            self._report_arrivals(pending)

    def announce_next_rows(self, now: Now) -> None:
        """Pass some rows of the last commit to gossip and watches. At the end, respond to clients."""
        watches = self._components.watches
        rows_max = min(ANNOUNCED_ROWS_MAX, 1 + NOTIFICATIONS_MAX // (1 + watches.count))
        rows = dict(islice(self._unannounced_rows, rows_max))
        self._report_lags(rows, now)
        self._disseminator.handle_written(rows, now.monotonic_ms)
        watches.notify_rows(rows)
        if len(rows) < rows_max:
            self.is_announcing = False
            watches.finish_notifying()
            for response in self._held_responses:
                self._effects.add(response)
            self._held_responses = []

    def _begin_announcement(self, pending: PendingBatch) -> None:
        """Queue the rows, and take the client responses out of the batch to send them after the last step."""
        self.is_announcing = True
        self._unannounced_rows = iter(pending.rows.items())
        self._held_responses = [Done(ticket, result) for ticket, result in pending.results]
        pending.results = []

    def _report_lags(self, rows: dict[Key, StagedRow], now: Now) -> None:
        lags_ms = arrival_lags_ms(rows.values(), self._applied_before, self._components.clock.wall_ms(now))
        if lags_ms:
            self._effects.notify(Replicated(tuple(lags_ms)))

    def _report_arrivals(self, pending: PendingBatch) -> None:
        """Report which keys changed, and where each update came from."""
        client_keys = tuple(
            key for key, row in pending.rows.items() if row.is_local_write and row.source is None
        )
        if client_keys:
            self._effects.notify(Arrived(client_keys, ArrivalPath.CLIENT, Address("")))
        for job in pending.jobs:
            if job.updates:
                self._effects.notify(
                    Arrived(tuple(key for key, _ in job.updates), arrival_path(job), job.sender)
                )


# -- failed commits


@dataclass(frozen=True, slots=True)
class CommitFailure:
    """A failed commit. Only the batch in flight can have reached the disk, so the two reasons may differ."""

    is_fatal: bool
    detail: str
    in_flight_reason: RejectReason
    next_batch_reason: RejectReason

    @classmethod
    def temporary(cls, reason: RejectReason, detail: str) -> CommitFailure:
        """Nothing was stored, and a later commit may succeed."""
        return cls(is_fatal=False, detail=detail, in_flight_reason=reason, next_batch_reason=reason)


def _classify_failure(error: StoreError) -> CommitFailure:
    """Classify a store error.

    A definite failure may be temporary. An unknown outcome is fatal, because the node can no longer trust
    what the disk reports.
    """
    if isinstance(error, StoreFullError):
        detail = f"the disk is full, so nothing was stored; writes will resume when there is space ({error})"
        return CommitFailure.temporary(RejectReason.DISK_FULL, detail)
    if isinstance(error, CommitRefusedError):
        detail = (
            f"the disk rejected the write, so nothing was stored; this node retries automatically ({error})"
        )
        return CommitFailure.temporary(RejectReason.DISK_FAILED, detail)
    detail = f"the disk failed, so this node accepts no more writes until it is restarted ({error})"
    return CommitFailure(
        is_fatal=True,
        detail=detail,
        in_flight_reason=RejectReason.OUTCOME_UNKNOWN,
        next_batch_reason=RejectReason.READ_ONLY,
    )


def _as_rejected(result: Result, rejection: Rejected) -> Result:
    """Return the rejection that replaces a result computed from discarded rows."""
    return (
        WriteOutcomes.all_rejected(rejection, len(result.per_change))
        if isinstance(result, WriteOutcomes)
        else rejection
    )
