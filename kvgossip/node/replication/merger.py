"""Tracks each message of entries from a peer until all of them are fetched and merged.

Each message becomes a *merge job*, which records the outcome for the response. The job's origin is a gossip
push (``RumorOrigin``), or an anti-entropy exchange that either side initiated.
For a large entry the message has only an *offer*, with its key, digest and dots (write IDs), and the entry is
first fetched in chunks (``protocol/chunk_fetcher.py``). A job waits until all its entries are *staged*, that
is, added to the next group commit. Once they are durable, ``node/commit_handler.py`` responds to the sender
and gossips the changes.

For example, a push has two small entries and one offer. The two are staged at once (``entry_stager.py``), and
the job waits here for the third. When its last chunk arrives, it is staged too, and the job joins the commit.

If an entry cannot be stored, anti-entropy counts it as rejected and continues. A gossip push may instead be
left unacknowledged, so that its sender treats it as lost::

    problem                                       is the push acknowledged?
    the disk is full                              only if it needs to store nothing but deletes
    the fetcher has no memory for the transfer    yes
    a transfer failed                             no
    the sender overwrote the offered version      only if the push is from another zone

A full disk still accepts deletes, since they free space. Anti-entropy delivers the rest once there is room.
"""

from kvgossip.errors import CorruptRowError
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import (
    Address,
)
from kvgossip.node.history.backfill import HistoryBackfill
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.replication.duplicate_rumors import DuplicateRumors
from kvgossip.node.replication.entry_stager import LOGGED_KEY_BYTES_MAX, EntryStager, reject_for_full_disk
from kvgossip.node.replication.merge_history import MergeHistory
from kvgossip.node.replication.repair_limits import RepairLimits
from kvgossip.node.replication.stale_filter import StaleFilter
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.merge_job import MergeJob, Origin, RumorOrigin
from kvgossip.protocol.chunk_fetcher import ChunkFetcher, TransferOutcome
from kvgossip.protocol.cross_zone.receivers import ZONE_SEQUENCE_BASE
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCE_BASE
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.wire.messages import Chunk, InlineEntry, Offer, SupersededWrites


class Merger:
    """Stages entries from peers, and holds the merge jobs that are still fetching large entries."""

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
    ) -> None:
        duplicates = DuplicateRumors(group_commit, rumors)
        history = MergeHistory(group_commit, backfill, effects)
        self._stager = EntryStager(group_commit, stale_filter, duplicates, history, effects)
        self._limits = limits
        self._group_commit = group_commit
        self._chunk_fetcher = chunk_fetcher
        self._rumors = rumors
        self._effects = effects
        self._fetching: list[MergeJob] = []

    @property
    def rejected_count(self) -> int:
        """How many entries were invalid or met a corrupt row."""
        return self._stager.rejected_count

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
        index, the dots of the writes that an item overwrote. Those writes are no longer gossiped, so the node
        clock would have gaps without their dots. Raises ``EncodingError``.
        """
        job = MergeJob(sender, origin, was_new=bytearray(len(entries) + len(offers)))
        job.superseded = {index: decode_clock(data) for index, data in superseded}
        self._stager.merge(job, list(enumerate(entries)), now)
        for index, offer in enumerate(offers, start=len(entries)):
            self._handle_offer(job, index, offer, now)
        if job.fetching and isinstance(origin, RumorOrigin):
            self._fetching = [earlier for earlier in self._fetching if not _is_repeated_by(earlier, job)]
        self._wait_or_commit(job)

    def handle_chunk(self, sender: Address, chunk: Chunk, now: Now) -> None:
        """Handle a chunk of a large entry, and merge the entry if it is complete."""
        outcome = self._chunk_fetcher.handle_chunk(sender, chunk, now.monotonic_ms)
        if outcome is not None:
            self._finish_transfer(outcome, now)

    def handle_connected(self, peer: Address, now_ms: int) -> None:
        self._chunk_fetcher.handle_connected(peer, now_ms)

    def handle_timer(self, now: Now) -> None:
        for outcome in self._chunk_fetcher.handle_timer(now.monotonic_ms):
            self._finish_transfer(outcome, now)

    def check_invariants(self) -> None:
        self._chunk_fetcher.check_invariants()
        for job in self._fetching:
            assert job.fetching, "a waiting job has no pending transfer"
            is_fetched = all(self._chunk_fetcher.is_active(key, digest) for key, digest in job.fetching)
            assert is_fetched, "a job waits for an entry that is not being fetched"

    def next_deadline_ms(self) -> int | None:
        return self._chunk_fetcher.next_deadline_ms()

    def take_unstaged(self) -> list[MergeJob]:
        """Drain the jobs that are still fetching, after a failed commit has discarded their other rows."""
        taken, self._fetching = self._fetching, []
        return taken

    def _finish_transfer(self, outcome: TransferOutcome, now: Now) -> None:
        """Pass the result of a chunked transfer to every job that is waiting for it."""
        transfer_id = (outcome.key, outcome.digest)
        if outcome.failure:
            key_without_kind = outcome.key[1:]
            key = repr(key_without_kind[:LOGGED_KEY_BYTES_MAX])
            self._effects.log("transfer-failed", peer=outcome.source, key=key, reason=outcome.failure)
        for job in [job for job in self._fetching if transfer_id in job.fetching]:
            self._fetching.remove(job)
            index = job.fetching.pop(transfer_id)
            if outcome.data is not None:
                self._stager.merge(job, [(index, InlineEntry(outcome.key, outcome.data))], now)
                self._wait_or_commit(job)
            elif _is_acked_without_entry(job.origin, was_overwritten=not outcome.failure):
                job.rejected_count += 1
                self._wait_or_commit(job)
            # Otherwise the job ends here, unacknowledged.

    def _wait_or_commit(self, job: MergeJob) -> None:
        """Keep ``job`` waiting for its transfers, or attach it to the next commit if none is left."""
        if job.fetching:
            self._fetching.append(job)
            return
        must_withhold_ack = job.is_disk_full and isinstance(job.origin, RumorOrigin)
        if not must_withhold_ack:
            self._group_commit.stage_job(job)

    def _handle_offer(self, job: MergeJob, index: int, offer: Offer, now: Now) -> None:
        """Start fetching an offered entry, unless this node has already applied it.

        For gossip, the node clock is proof enough of that. Anti-entropy also repairs lost rows, whose dots
        the clock still covers, so it requires the row itself.

        The bandwidth limit applies only to anti-entropy. The offer is rejected if the disk is full, or if the
        transfer would exceed the fetcher's memory limit.
        """
        bandwidth = None if isinstance(job.origin, RumorOrigin) else self._limits.bandwidth_to(job.sender)
        if isinstance(job.origin, RumorOrigin) and self._group_commit.has_applied(offer.dots):
            self._rumors.record_known_by(offer.key, offer.digest, job.sender)
        elif self._has_version(offer):  # it arrived by another route while the offer was in transit
            return
        elif self._group_commit.disk_full_reason is not None:  # an entry this large is never a delete
            reject_for_full_disk(job)
        elif self._chunk_fetcher.begin(offer, job.sender, now.monotonic_ms, bandwidth):
            job.fetching[(offer.key, offer.digest)] = index
        else:
            job.rejected_count += 1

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
    """Cross-zone pushes have a range of sequence numbers to themselves."""
    return ZONE_SEQUENCE_BASE <= push.sequence < LOG_SEQUENCE_BASE


def _is_repeated_by(earlier: MergeJob, job: MergeJob) -> bool:
    """Return True if ``job`` is a retry of the gossip push ``earlier``, whose job can then be dropped.

    A sender pushes again if the fetch outlasts its timeout. The earlier job is redundant if it has no updates
    to forward, and the new job waits for all the same transfers.
    """
    is_rumor = isinstance(earlier.origin, RumorOrigin) and earlier.sender == job.sender
    return is_rumor and not earlier.updates and earlier.fetching.keys() <= job.fetching.keys()
