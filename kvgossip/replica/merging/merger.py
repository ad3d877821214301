"""Merges the entries of a peer's message, which is a push, or part of an exchange or of a row poll.

Inline entries are staged at once (``entry_stager.py``). An offered one is first fetched in chunks
(``chunks/fetcher.py``), and the job joins a commit only when its last entry is staged.
``commit_handler.py`` then responds to the sender and gossips the changes.

A key may be rewritten faster than it can be fetched, so a job does not insist on the offered version. If the
sender has overwritten it, the job fetches its successor (``chunks/server.py``), which includes it.
And if gossip offers a key again while its transfer is still queued, the new version takes that place in the
queue, so that obsolete versions never pile up.

If an entry cannot be stored, anti-entropy counts it as rejected and continues. A gossip push may instead be
left unacknowledged, so that its sender treats it as lost::

    problem                                       is the push acknowledged?
    the disk is full                              only if it needs to store nothing but deletes
    the fetcher has no memory for the transfer    yes
    a transfer failed                             no
    the version has gone, without a successor     only if the push is from another zone
    a later push has offered the key again        yes

A full disk still accepts deletes, since they free space, and changes to accounts (``model/ledger_row.py``).
Anti-entropy delivers the rest once there is room.
"""

from collections.abc import Callable

from kvgossip.config import CHUNK_BYTES
from kvgossip.errors import CorruptRowError
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import Address
from kvgossip.replica.chunks.fetcher import ChunkFetcher, TransferOutcome
from kvgossip.replica.component import Component
from kvgossip.replica.flow_control.repair_limits import RepairLimits
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.history.backfill import HistoryBackfill
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.merging.early_acks import EarlyAcks
from kvgossip.replica.merging.entry_stager import (
    LOGGED_KEY_BYTES_MAX,
    DuplicateRumors,
    EntryStager,
    MergeHistory,
    reject_for_full_disk,
)
from kvgossip.replica.merging.stale_filter import StaleFilter
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import (
    ExchangeOrigin,
    GiveOrigin,
    MergeJob,
    Origin,
    RowOrigin,
    RumorOrigin,
)
from kvgossip.wire.messages import Chunk, InlineEntry, Offer, SupersededWrites
from kvgossip.wire.push_kinds import (
    ZONE_KINDS,
    push_kind,
)

SUCCESSORS_MAX = 8
"""The most successors per offer. One is normally enough, because the sender keeps it for this node."""


class Merger(Component):
    """Stages entries from peers, and holds the merge jobs that are still fetching large entries."""

    is_writer = True

    def __init__(
        self,
        group_commit: GroupCommit,
        stale_filter: StaleFilter,
        chunk_fetcher: ChunkFetcher,
        rumors: RumorMonger,
        effects: EffectQueue,
        limits: RepairLimits,
        *,
        backfill: HistoryBackfill,
        early_acks: EarlyAcks,
        correct: Callable[[Now], Now],
    ) -> None:
        self._correct = correct
        self._duplicates = duplicates = DuplicateRumors(group_commit, rumors)
        history = MergeHistory(group_commit, backfill, effects)
        self._stager = EntryStager(group_commit, stale_filter, duplicates, history, effects)
        self.uncontested = self._stager.uncontested
        self._limits = limits
        self._early_acks = early_acks
        self._group_commit = group_commit
        self._chunk_fetcher = chunk_fetcher
        self._rumors = rumors
        self._effects = effects
        self._fetching: list[MergeJob] = []

    @property
    def rejected_count(self) -> int:
        """How many entries were invalid or met a corrupt row."""
        return self._stager.rejected_count

    @property
    def is_fetching(self) -> bool:
        """True while large entries are on their way."""
        return bool(self._fetching)

    def begin(
        self,
        sender: Address,
        origin: Origin,
        entries: tuple[InlineEntry, ...],
        offers: tuple[Offer, ...],
        now: Now,
        superseded: tuple[SupersededWrites, ...] = (),
    ) -> None:
        """Merge the entries of a message. Its job finishes when the group commit makes them durable.

        The items of a message are indexed in order, ``entries`` before ``offers``. ``superseded`` gives, by
        index, the dots of the writes that an item overwrote. Raises ``EncodingError``.
        """
        if offers and isinstance(origin, GiveOrigin) and self._is_fetching_for(sender, origin):
            return  # a retransmission
        job = MergeJob(sender, origin, was_new=bytearray(len(entries) + len(offers)))
        job.successors_left = SUCCESSORS_MAX * len(offers)
        job.superseded = {each.item_index: decode_clock(each.clock) for each in superseded}
        self._stager.merge(job, list(enumerate(entries)), now)
        for index, offer in enumerate(offers, start=len(entries)):
            self._handle_offer(job, index, offer, now)
        if job.fetching and isinstance(origin, RumorOrigin):
            self._fetching = [earlier for earlier in self._fetching if not _is_repeated_by(earlier, job)]
        self._wait_or_commit(job, now)

    def handle_chunk(self, sender: Address, chunk: Chunk, now: Now) -> None:
        """Handle a chunk of a large entry, and merge the entry if it is complete."""
        outcome = self._chunk_fetcher.handle_chunk(sender, chunk, now.monotonic_ms)
        if outcome is not None:
            self._finish_transfer(outcome, now)

    def handle_connected(self, peer: Address, now_ms: int) -> None:
        """Resume the transfers from ``peer``, but only of the very versions that it has offered.

        It may have restarted on an older disk. Its current version would then not include the offered one,
        and might be deleted data, for which the jobs of its previous process do not check.
        """
        for job in self._fetching:
            if job.sender == peer:
                job.successors_left = 0
        self._chunk_fetcher.handle_connected(peer, now_ms)

    def handle_timer(self, now: Now) -> None:
        self._early_acks.handle_timer(now.monotonic_ms)
        for outcome in self._chunk_fetcher.handle_timer(now.monotonic_ms):
            self._finish_transfer(outcome, self._correct(now))

    def check_invariants(self) -> None:
        self._chunk_fetcher.check_invariants()
        for job in self._fetching:
            assert job.fetching, "a waiting job has no pending transfer"
            is_fetched = all(self._chunk_fetcher.is_active(key, digest) for key, digest in job.fetching)
            assert is_fetched, "a job waits for an entry that is not being fetched"

    def next_deadline_ms(self) -> int | None:
        fetch_ms, ack_ms = self._chunk_fetcher.next_deadline_ms(), self._early_acks.send_at_ms
        if ack_ms is None:
            return fetch_ms
        return ack_ms if fetch_ms is None else min(fetch_ms, ack_ms)

    def take_unstaged(self) -> list[MergeJob]:
        """Drain the jobs that are still fetching, after a failed commit has discarded their other rows."""
        taken, self._fetching = self._fetching, []
        return taken

    def _finish_transfer(self, outcome: TransferOutcome, now: Now) -> None:
        """Pass the result of a chunked transfer to every job that is waiting for it."""
        offer = outcome.offer
        if outcome.failure:
            key_without_kind = offer.key[1:]
            key = repr(key_without_kind[:LOGGED_KEY_BYTES_MAX])
            self._effects.log("transfer-failed", peer=outcome.source, key=key, reason=outcome.failure)
        was_overwritten = outcome.data is None and not outcome.failure
        jobs = self._take_jobs_of(offer)
        if jobs and outcome.data is not None:
            jobs[0][0].fetched_bytes += offer.size
        for job, index in jobs:
            if outcome.data is not None:
                self._stager.merge(job, [(index, InlineEntry(offer.key, outcome.data))], now)
            elif was_overwritten and job.sender != outcome.source:  # its own sender may still have it
                self._handle_offer(job, index, offer, now, is_successor=True)
            elif outcome.successor is not None and job.successors_left:
                job.successors_left -= 1
                # If the sender has lost the row and written it anew, the successor overwrote none of these.
                job.superseded.pop(index, None)
                self._handle_offer(job, index, outcome.successor, now, is_successor=True)
            elif _is_acked_without_entry(job.origin, was_overwritten=was_overwritten):
                job.rejected_count += 1
            else:
                continue  # the job ends here, unacknowledged
            self._wait_or_commit(job, now)

    def _take_jobs_of(self, offer: Offer) -> list[tuple[MergeJob, int]]:
        """Remove the jobs that wait for a version, and return each with the index of that item."""
        version = (offer.key, offer.digest)
        jobs = [job for job in self._fetching if version in job.fetching]
        self._fetching = [job for job in self._fetching if version not in job.fetching]
        return [(job, job.fetching.pop(version)) for job in jobs]

    def _is_fetching_for(self, sender: Address, give: GiveOrigin) -> bool:
        return any(
            isinstance(job.origin, GiveOrigin)
            and (job.sender, job.origin.session, job.origin.sequence) == (sender, give.session, give.sequence)
            for job in self._fetching
        )

    def _wait_or_commit(self, job: MergeJob, now: Now) -> None:
        """Keep ``job`` waiting for its transfers, or attach it to the next commit if none is left."""
        if job.fetching:
            self._fetching.append(job)
            return
        must_withhold_ack = job.is_disk_full and isinstance(job.origin, RumorOrigin)
        if not must_withhold_ack:
            self._group_commit.stage_job(job)
            self._early_acks.record_staged(job, now.monotonic_ms)

    def _handle_offer(
        self, job: MergeJob, index: int, offer: Offer, now: Now, *, is_successor: bool = False
    ) -> None:
        """Start fetching an offered entry, unless this node has already applied it.

        For gossip, the node clock is proof enough of that. Anti-entropy also repairs lost rows, whose dots
        the clock still covers, so it requires the row itself.

        The bandwidth limit applies only to anti-entropy. The offer is rejected if the disk is full, or if the
        transfer would exceed the fetcher's memory limit.
        """
        bandwidth = self._limits.bandwidth_to(job.sender) if isinstance(job.origin, ExchangeOrigin) else None
        if isinstance(job.origin, RumorOrigin) and self._is_duplicate_offer(job, index, offer):
            self._rumors.record_known_by(offer.key, offer.digest, job.sender)
            if index in job.superseded and self._has_version(offer):  # it came as a successor, without them
                self._duplicates.stage_superseded(job, index, offer.key, None)
        elif self._has_version(offer):  # it arrived by another route while the offer was in transit
            return
        elif self._group_commit.disk_full_reason is not None:  # an entry this large is never a delete
            reject_for_full_disk(job)
        elif (
            not is_successor and self._replace_queued_version(job, offer, now)
        ) or self._chunk_fetcher.begin(
            offer, job.sender, now.monotonic_ms, bandwidth, is_successor=is_successor
        ):
            job.fetching[(offer.key, offer.digest)] = index
            if isinstance(job.origin, RowOrigin):
                self._chunk_fetcher.prioritize(offer)
        else:
            job.rejected_count += 1

    def _is_duplicate_offer(self, job: MergeJob, index: int, offer: Offer) -> bool:
        """In a ring, an overwritten version is fetched again if only that proves its superseded dots."""
        if not self._group_commit.has_applied(offer.dots):
            return False
        has_news = self._rumors.uses_ring and bool(self._duplicates.superseded_to_forward(job, index))
        return not has_news or self._has_version(offer)

    def _replace_queued_version(self, job: MergeJob, offer: Offer, now: Now) -> bool:
        """Fetch ``offer`` in place of a version that only earlier pushes of the same sender wait for."""
        if not isinstance(job.origin, RumorOrigin) or offer.size < CHUNK_BYTES:
            return False
        queued = self._chunk_fetcher.find_waiting(offer.key, job.sender)
        if queued is None:
            return False
        is_obsolete = all(
            isinstance(earlier.origin, RumorOrigin)
            and earlier.sender == job.sender
            and earlier.origin.sequence < job.origin.sequence
            for earlier in self._fetching
            if (queued.key, queued.digest) in earlier.fetching
        )
        if not is_obsolete or not self._chunk_fetcher.replace_waiting(queued, offer):
            return False
        for earlier, _ in self._take_jobs_of(queued):
            earlier.rejected_count += 1
            self._wait_or_commit(earlier, now)
        return True

    def _has_version(self, offer: Offer) -> bool:
        """Return True if the local row is exactly the offered entry, and the node clock covers its dots."""
        try:
            summary = self._group_commit.find_summary(offer.key, prefetched={})
        except CorruptRowError:
            return False  # the merge reports it
        return (
            summary is not None
            and summary.digest == offer.digest
            and self._group_commit.has_applied(offer.dots)
        )


def _is_acked_without_entry(origin: Origin, *, was_overwritten: bool) -> bool:
    """Return True if a message is acknowledged although one of its transfers delivered no data."""
    if not isinstance(origin, RumorOrigin):
        return True
    # Without an ack, a sender in another zone would consider this node failed and look for another receiver.
    return was_overwritten and _is_cross_zone(origin)


def _is_cross_zone(push: RumorOrigin) -> bool:
    return push_kind(push.sequence) in ZONE_KINDS


def _is_repeated_by(earlier: MergeJob, job: MergeJob) -> bool:
    """Return True if ``job`` is a retry of the gossip push ``earlier``, whose job can then be dropped.

    A sender pushes again if the fetch outlasts its timeout. The earlier job is redundant if it has no updates
    to forward, and the new job waits for all the same transfers. An inner node offers an entry to a border
    node twice, as a rumor and for the other zones, and neither is a retry of the other.
    """
    if not (isinstance(earlier.origin, RumorOrigin) and isinstance(job.origin, RumorOrigin)):
        return False
    is_same_push = (earlier.sender, earlier.origin.relay_to) == (job.sender, job.origin.relay_to)
    return is_same_push and not earlier.updates and earlier.fetching.keys() <= job.fetching.keys()
