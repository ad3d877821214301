"""The end of a commit: what was staged becomes visible, or is refused with all that was built on it.

Then whoever waits for the disk gets an answer. A client gets the result of its ticket, and a peer the
feedback on its entries. Entries that were news are spread. An exchange that brought very many spreads none
of them, because others get them by an exchange too.
"""

from dataclasses import dataclass

from kvgossip.errors import CommitRefusedError, CorruptRowError, StoreError, StoreFullError
from kvgossip.model.causality.hlc import LOGIC_BITS
from kvgossip.model.ids import Address
from kvgossip.node.components import Components
from kvgossip.node.interface.effects import Arrived, Done, Now, Replicated, Visible, Way
from kvgossip.node.interface.results import Outcomes, Refusal, Refused, Result
from kvgossip.node.write_path.group_commit import PendingBatch
from kvgossip.node.write_path.merge_job import FetchOrigin, GiveOrigin, MergeJob, RumorOrigin
from kvgossip.node.write_path.writer_id import META_WRITER
from kvgossip.store.interface import Batch
from kvgossip.wire.messages import RumorAnswer

RESTAGE_MS = 1_000


class Commits:
    """Passes on what the disk says of a batch."""

    def __init__(self, machines: Components) -> None:
        self._machines = machines
        self._staging = machines.staging
        self._merging = machines.merging
        self._spreading = machines.spreading
        self._exchanges = machines.exchanges
        self._admission = machines.admission
        self._journal = machines.journal
        self._restage_ms: int | None = None
        """When to write the records again that were lost with a commit that failed."""

    def finish(self, batch: Batch, now: Now) -> PendingBatch:
        """The batch is durable. Returns what it held."""
        staged = self._staging.finish_commit(batch)
        self._report_lags(staged, now)
        self._spreading.handle_written(staged.rows, now.monotonic_ms)
        if self._machines.profile.announces_visible and staged.rows:
            dots = {key: () if row.entry is None else row.entry.dots() for key, row in staged.rows.items()}
            self._journal.notify(Visible(dots))
        if self._machines.profile.announces_arrivals:
            self._report_arrivals(staged)
        self.answer(staged, now.monotonic_ms)
        self._machines.roster.handle_committed(staged)
        return staged

    def answer(self, staged: PendingBatch, now_ms: int) -> None:
        """What ``staged`` held is durable: answer whoever waits for it."""
        for ticket, result in staged.results:
            self._journal.add(Done(ticket, result))
        for job in staged.jobs:
            self._end_job(job, staged, now_ms)

    def fail(self, error: StoreError, now_ms: int) -> None:
        """The batch in flight was not stored, or may not be. What was staged on top of it is refused too."""
        failure = explain_failure(error)
        if failure.is_final:
            self._admission.close(failure.detail)
        detail = failure.detail
        if not self._admission.is_started:
            detail += ". Until then this node serves reads and does not talk to its peers"
        self._admission.handle_refused(failure.refusals[0], detail)
        self._journal.log("commit-failed", reason=failure.detail, final=int(failure.is_final))
        dropped_jobs = self._merging.take_unstaged()
        for staged, reason in zip(self._staging.discard(), failure.refusals, strict=False):
            refused = Refused(reason, failure.detail)
            for ticket, result in staged.results:
                self._journal.add(Done(ticket, _refused(result, refused)))
            dropped_jobs += staged.jobs
            if any(row.data is None and row.source is not None for row in staged.rows.values()):
                self._exchanges.break_off()  # the rows that its peer has found dead are still here
        for job in dropped_jobs:
            self._drop_job(job)
        self._machines.forgetting.handle_discarded()
        if not failure.is_final:
            self._restage_ms = now_ms + RESTAGE_MS

    def handle_timer(self, now_ms: int) -> None:
        """Write the records of all machines again, if that is due."""
        if self._restage_ms is not None and now_ms >= self._restage_ms:
            self._restage_ms = None
            self._machines.roster.stage()

    def next_deadline_ms(self) -> int | None:
        return self._restage_ms

    def check_invariants(self) -> None:
        if self._restage_ms is None and not self._admission.is_closed:
            records = {**self._machines.me.identity.records(), META_WRITER: self._staging.writer.record()}
            is_known = all(self._staging.find_meta(name) == data for name, data in records.items())
            assert is_known, "after a restart this node would take itself for another one"

    def _report_lags(self, staged: PendingBatch, now: Now) -> None:
        """How long ago the entries that came from peers were written."""
        wall_ms = self._machines.clock.wall_ms(now)
        written = [
            row.entry.last_stamp >> LOGIC_BITS for row in staged.rows.values() if row.source and row.entry
        ]
        if written:
            self._journal.notify(Replicated(tuple([wall_ms - at if at < wall_ms else 0 for at in written])))

    def _report_arrivals(self, staged: PendingBatch) -> None:
        """Which entries were news, and who brought them."""
        own = tuple(key for key, row in staged.rows.items() if row.becomes_hot and row.source is None)
        if own:
            self._journal.notify(Arrived(own, Way.CLIENT, Address("")))
        for job in staged.jobs:
            way = Way.RUMOR if isinstance(job.origin, RumorOrigin) else Way.EXCHANGE
            if job.news:
                self._journal.notify(Arrived(tuple(key for key, _ in job.news), way, job.sender))

    def _end_job(self, job: MergeJob, staged: PendingBatch, now_ms: int) -> None:
        """What a message brought is durable."""
        if isinstance(job.origin, RumorOrigin):
            self._journal.count("entries_by_rumor", job.news_count)
        else:
            self._journal.count("entries_by_exchange", job.news_count)
        self._machines.lag.note_merged(job, staged.rows, now_ms)
        becomes_hot = True
        try:
            match job.origin:
                case RumorOrigin(sequence):
                    self._machines.outbox.send(job.sender, RumorAnswer(sequence, bytes(job.was_news)))
                case FetchOrigin() as origin:
                    becomes_hot = self._exchanges.end_fetch(job, origin, now_ms)
                case GiveOrigin() as origin:
                    becomes_hot = self._exchanges.end_give(job, origin, now_ms)
        except CorruptRowError as error:  # it breaks this exchange; others wait for this batch, too
            self._journal.log_corrupt_row(error, peer=job.sender)
        if becomes_hot:
            self._spreading.handle_merged(job, staged.rows, now_ms)

    def _drop_job(self, job: MergeJob) -> None:
        """What a message brought was discarded: the exchange that it belongs to ends."""
        if isinstance(job.origin, FetchOrigin):
            self._exchanges.break_off()
        elif isinstance(job.origin, GiveOrigin):
            self._exchanges.refuse_give(job.sender, job.origin.session)


def _refused(result: Result, refused: Refused) -> Result:
    """What takes the place of a result that was decided on staged rows."""
    return Outcomes.refused(refused, len(result.of_each)) if isinstance(result, Outcomes) else refused


@dataclass(frozen=True, slots=True)
class CommitFailure:
    """``refusals``: the reason for the batch in flight, and for what had gathered behind it."""

    is_final: bool
    detail: str
    refusals: tuple[Refusal, Refusal]


def explain_failure(error: StoreError) -> CommitFailure:
    """Certain failures may pass; after an unknown outcome nothing that the disk says is trusted again."""
    if isinstance(error, StoreFullError):
        detail = f"the disk is full, so nothing was stored; writes will resume when there is space ({error})"
        return CommitFailure(False, detail, (Refusal.DISK_FULL, Refusal.DISK_FULL))
    if isinstance(error, CommitRefusedError):
        detail = (
            f"the disk rejected the write, so nothing was stored; this node retries automatically ({error})"
        )
        return CommitFailure(False, detail, (Refusal.DISK_FAILED, Refusal.DISK_FAILED))
    detail = f"the disk failed, so this node accepts no more writes until it is restarted ({error})"
    return CommitFailure(True, detail, (Refusal.OUTCOME_UNKNOWN, Refusal.READ_ONLY))
