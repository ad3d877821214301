"""Merges the entries of a peer's message, which is a push, or part of an exchange or of a row poll.

Inline entries are staged at once. An offered one is first fetched in chunks (``protocol/chunk_fetcher.py``),
and the job joins a commit only when its last entry is staged. ``node/commit_handler.py`` then responds to the
sender and gossips the changes.

A key may be rewritten faster than it can be fetched, so a job does not insist on the offered version. If the
sender has overwritten it, the job fetches its successor (``protocol/chunk_server.py``), which includes it.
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

from collections.abc import Iterable
from dataclasses import dataclass

from kvgossip.config import CHUNK_BYTES
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.entry import Entry, is_ttl_change, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.encoding.entries import decode_clock, decode_entry, encode_entry
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.ids import Address, Key, Kind, check_key, is_history
from kvgossip.model.ledger_row import is_urgent_entry
from kvgossip.model.version_lineage import SUPERSEDED_DOTS_MAX
from kvgossip.node.history.backfill import HistoryBackfill
from kvgossip.node.interface.effects import EffectQueue, Now
from kvgossip.node.replication.repair_limits import RepairLimits
from kvgossip.node.replication.stale_filter import StaleFilter
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.pending_batch import (
    ExchangeOrigin,
    FetchOrigin,
    GiveOrigin,
    MergeJob,
    Origin,
    RowOrigin,
    RumorOrigin,
)
from kvgossip.node.write_path.staging_area import RowSummaries
from kvgossip.protocol.chunk_fetcher import ChunkFetcher, TransferOutcome
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.store.interface import RowSummary
from kvgossip.wire.messages import Chunk, InlineEntry, Offer, SupersededWrites
from kvgossip.wire.push_kinds import (
    ZONE_KINDS,
    push_kind,
)

SUCCESSORS_MAX = 8
"""The most successors per offer. One is normally enough, because the sender keeps it for this node."""
LOGGED_KEY_BYTES_MAX = 80
_KV, _MV = int(Kind.KV), int(Kind.MV)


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
        """Resume the transfers from ``peer``, but only of the very versions that it has offered.

        It may have restarted on an older disk. Its current version would then not include the offered one,
        and might be deleted data, for which the jobs of its previous process do not check.
        """
        for job in self._fetching:
            if job.sender == peer:
                job.successors_left = 0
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
            self._wait_or_commit(job)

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

    def _wait_or_commit(self, job: MergeJob) -> None:
        """Keep ``job`` waiting for its transfers, or attach it to the next commit if none is left."""
        if job.fetching:
            self._fetching.append(job)
            return
        must_withhold_ack = job.is_disk_full and isinstance(job.origin, RumorOrigin)
        if not must_withhold_ack:
            self._group_commit.stage_job(job)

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
        if isinstance(job.origin, RumorOrigin) and self._group_commit.has_applied(offer.dots):
            self._rumors.record_known_by(offer.key, offer.digest, job.sender)
            if index in job.superseded and self._has_version(offer):  # it came as a successor, without them
                self._group_commit.stage_clock(job.superseded[index])
        elif self._has_version(offer):  # it arrived by another route while the offer was in transit
            return
        elif self._group_commit.disk_full_reason is not None:  # an entry this large is never a delete
            _reject_for_full_disk(job)
        elif (not is_successor and self._replace_queued_version(job, offer)) or self._chunk_fetcher.begin(
            offer, job.sender, now.monotonic_ms, bandwidth, is_successor=is_successor
        ):
            job.fetching[(offer.key, offer.digest)] = index
            if isinstance(job.origin, RowOrigin):
                self._chunk_fetcher.prioritize(offer)
        else:
            job.rejected_count += 1

    def _replace_queued_version(self, job: MergeJob, offer: Offer) -> bool:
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
            self._wait_or_commit(earlier)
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
    to forward, and the new job waits for all the same transfers.
    """
    is_rumor = isinstance(earlier.origin, RumorOrigin) and earlier.sender == job.sender
    return is_rumor and not earlier.updates and earlier.fetching.keys() <= job.fetching.keys()


# -- merging entries


DecodedEntry = tuple[int, InlineEntry, Entry]
"""An entry's index in its message, its key and encoded bytes, and its decoded form.

It is a plain tuple because one is built for every merged entry.
"""


class EntryStager:
    """Merges and stages entries whose bytes have fully arrived, and records the outcomes in their job.

    1. Decode the entry. An invalid one is rejected without affecting the rest of its message.
    2. Skip it if it is gossip that has been applied before.
    3. Remove any stale data (``stale_filter.py``).
    4. Merge it with the local row, and stage the row if it has changed.
    5. Add its dots and those of the writes that it superseded to the node clock, and advance the HLC.
    6. If the key keeps a history, save the value that lost the merge to it.

    Most entries are LWW values that are simply newer than the local row. Unless they have superseded dots,
    they take a fast path, which skips step 3 and does step 5 once for the whole message.
    """

    def __init__(
        self,
        group_commit: GroupCommit,
        stale_filter: StaleFilter,
        duplicates: "DuplicateRumors",
        history: "MergeHistory",
        effects: EffectQueue,
    ) -> None:
        self._group_commit = group_commit
        self._stale_filter = stale_filter
        self._duplicates = duplicates
        self._history = history
        self._effects = effects
        self.rejected_count = 0

    def merge(self, job: MergeJob, entries: list[tuple[int, InlineEntry]], now: Now) -> None:
        """Stage entries, each given with its index in the message. Count and log the rejected ones."""
        unknown = self._duplicates.filter_out(job, self._decode(job, entries))
        if not unknown:
            return
        group_commit, stale_filter = self._group_commit, self._stale_filter
        is_delta = isinstance(job.origin, ExchangeOrigin) and job.origin.delta_after
        prefetch = group_commit.prefetch_ordered_summaries if is_delta else group_commit.prefetch_summaries
        summaries = prefetch([entry.key for _, entry, _ in unknown])
        has_disk_space = group_commit.disk_full_reason is None

        # A value needs step 3 if the sender may have missed its delete, or if it has expired and may already
        # have been removed here.
        may_use_fast_path = has_disk_space and not stale_filter.may_be_stale(job.origin)
        swept_until_ms = stale_filter.swept_until_ms(now.wall_ms)
        before_merge = self._history.read_inputs(unknown)  # for step 6

        fast_path_values: list[LwwRegister] = []
        for index, entry, remote in unknown:
            if (
                may_use_fast_path
                and isinstance(remote, LwwRegister)
                and index not in job.superseded
                and (remote.value is None or not remote.value.is_expired(swept_until_ms))
            ):
                # The common case. ``_merge_one`` would give the same result at three times the cost.
                digest = group_commit.try_stage_newer_value(entry, remote, summaries, job.sender)
                if digest is not None:
                    job.was_new[index] = 1
                    job.updates.append((entry.key, digest))
                    fast_path_values.append(remote)
                    continue
            try:
                self._merge_one(job, index, entry, remote, summaries, now)
            except (EncodingError, CorruptRowError) as error:
                self._reject(job, entry.key, error)

        if fast_path_values:
            group_commit.hlc.observe_all([remote.stamp for remote in fast_path_values], now)
            group_commit.stage_many_dots([remote.dot for remote in fast_path_values])
        # Step 6 comes last, because the message itself usually brings the history records of the losers.
        self._history.save_discarded(before_merge, now)

    def _decode(self, job: MergeJob, entries: list[tuple[int, InlineEntry]]) -> list[DecodedEntry]:
        decoded = []
        for index, entry in entries:
            try:
                decoded.append((index, entry, decode_entry(check_key(entry.key), entry.data)))
            except EncodingError as error:
                self._reject(job, entry.key, error)
        return decoded

    def _merge_one(
        self, job: MergeJob, index: int, entry: InlineEntry, remote: Entry, summaries: RowSummaries, now: Now
    ) -> None:
        """Filter one entry, merge it with the local row, and stage the result if the row has changed."""
        key, data = entry
        group_commit = self._group_commit
        summary = group_commit.find_summary(key, summaries)
        filtered, local = self._stale_filter.apply(job, index, key, summary, remote, now)
        if filtered is None:  # nothing is left to merge
            job.has_skipped_entry = True
            return
        had_stale_data = filtered is not remote
        if had_stale_data:
            remote, data = filtered, encode_entry(filtered)
        # The sender still has the stale data. If this node fetched the entry, it pushes the correction back.
        must_send_back = had_stale_data and isinstance(job.origin, FetchOrigin)

        merge = _merge_row(group_commit, key, remote, data, summary=summary, local=local, wall_ms=now.wall_ms)
        merged = merge.new_entry
        is_new_value = merged is not None and not remote.is_tombstone
        if is_new_value and group_commit.disk_full_reason is not None and not is_urgent_entry(key, data):
            _reject_for_full_disk(job)
            return
        if merged is None:
            (job.duplicates if group_commit.has_applied(remote.dots()) else job.lost).append(index)
        group_commit.hlc.observe(remote.last_stamp, now)
        group_commit.stage_dots(remote.known_dots())
        if index in job.superseded:  # having an entry's effect includes that of the writes it replaced
            group_commit.stage_clock(job.superseded[index])
        if merge.is_sender_outdated or must_send_back:
            job.outdated_at_sender.append(key)
        if merged is None:
            return

        job.was_new[index] = 1
        self._mark_formats(key, merged, merge.new_data)
        # Pass the overwritten dots on with the entry, so that the next receiver's node clock has no gaps.
        superseded = job.superseded[index].dots(SUPERSEDED_DOTS_MAX) if index in job.superseded else ()
        digest = group_commit.stage_entry(
            key,
            merged,
            merge.new_data,
            replaced=summary,
            source=job.sender,
            is_local_write=False,
            superseded=superseded,
            is_ttl_only=merge.is_ttl_only,
        )
        job.updates.append((key, digest))

    def _mark_formats(self, key: Key, entry: Entry, data: bytes) -> None:
        """Record in the data directory if this row is of a type that older releases cannot read."""
        if is_history(key):
            self._group_commit.formats.mark_history()
            return
        # A key starts with its kind. An entry starts with its format, followed by flags in a ``kv`` entry.
        kind = key[0]
        is_set_or_map = kind > _MV
        is_counter = data[0] == COUNTER_FORMAT
        has_changed_ttl = kind == _KV and data[1] & TOUCH_FLAG
        if is_set_or_map or is_counter or has_changed_ttl:
            self._group_commit.formats.mark_extended_types(entry)

    def _reject(self, job: MergeJob, raw_key: bytes, error: Exception) -> None:
        job.rejected_count += 1
        self.rejected_count += 1
        key = repr(raw_key[:LOGGED_KEY_BYTES_MAX])
        self._effects.log("entry-refused", peer=job.sender, key=key, reason=str(error))


def _reject_for_full_disk(job: MergeJob) -> None:
    job.is_disk_full = True
    job.rejected_count += 1


@dataclass(slots=True)
class RowMerge:
    """The result of merging a peer's entry with one row. Both sides may be outdated, as with siblings."""

    is_sender_outdated: bool
    """True if the result differs from what the sender has."""
    new_entry: Entry | None = None
    """The entry to store, or None if the local row stays as it is."""
    new_data: bytes = b""
    is_ttl_only: bool = False


def _merge_row(
    group_commit: GroupCommit,
    key: Key,
    remote: Entry,
    remote_data: bytes,
    *,
    summary: RowSummary | None,
    local: Entry | None,
    wall_ms: int,
) -> RowMerge:
    """Merge ``remote``, whose encoding is ``remote_data``, without storing the result.

    For an LWW register, the timestamp in the row's summary nearly always decides, without reading the row.
    ``summary`` is None if there is no local row. Pass ``local`` if that row is already decoded.
    """
    # Only the summary of an LWW register has a timestamp. A local counter needs the full merge, because even
    # a later write does not supersede the increments that it has not seen.
    if isinstance(remote, LwwRegister) and (summary is None or summary.stamp):
        if summary is None or remote.stamp > summary.stamp:
            return RowMerge(is_sender_outdated=False, new_entry=remote, new_data=remote_data)
        if remote.stamp < summary.stamp:
            return RowMerge(is_sender_outdated=True)

    local_data = None if summary is None else group_commit.find(key)
    if local is None and local_data is not None:
        local = decode_entry(key, local_data)
    merged = merge_entries(local, remote)
    if merged is local:  # ``remote`` adds nothing
        return RowMerge(is_sender_outdated=local_data != remote_data)
    is_ttl_only = is_ttl_change(local, merged, wall_ms)
    is_sender_outdated = merged != remote
    merged_data = encode_entry(merged) if is_sender_outdated else remote_data
    return RowMerge(is_sender_outdated, merged, merged_data, is_ttl_only)


class DuplicateRumors:
    """Filters out the gossiped entries that this node has already applied.

    Gossip delivers most writes several times. The node clock usually identifies a duplicate without a read of
    the store, and also keeps a delayed rumor from resurrecting a key whose tombstone has been collected.
    """

    def __init__(self, group_commit: GroupCommit, rumors: RumorMonger) -> None:
        self._group_commit = group_commit
        self._rumors = rumors

    def filter_out(self, job: MergeJob, decoded: list[DecodedEntry]) -> list[DecodedEntry]:
        """Return the entries that still have to be merged.

        Entries from anti-entropy are all kept: they may repair a lost row that the node clock still covers.
        """
        if not isinstance(job.origin, RumorOrigin):
            return decoded
        missing = self._group_commit.missing_dots(
            [remote.dot for _, _, remote in decoded if isinstance(remote, LwwRegister)]
        )
        # The common case: every entry is an LWW register with a new dot, so none needs a closer look.
        if len(missing) == len(decoded):
            return decoded
        unknown = []
        for index, entry, remote in decoded:
            if not self._is_known(job, entry, remote):
                unknown.append((index, entry, remote))
                continue
            job.duplicates.append(index)
            if index in job.superseded:
                # The message also names the writes that this entry overwrote. They count as applied too.
                self._group_commit.stage_clock(job.superseded[index])
        return unknown

    def _is_known(self, job: MergeJob, entry: InlineEntry, remote: Entry) -> bool:
        """Return True if this node has already applied a rumor.

        It is usually enough that the node clock covers the entry's dots. In two cases the same dots can come
        with new information, so the digest of the local row is compared too:

        * An entry other than an LWW register. For example, an ``mv`` entry may have a larger causal context.
        * A ``kv`` tombstone. When a value expires, its tombstone keeps the dot and the timestamp, and this
          node may still hold the value.

        If the rumor is known, also record that the sender has it, so that this node does not gossip it back.
        """
        if not self._group_commit.has_applied(remote.dots()):
            return False
        digest = self._group_commit.digest_of(entry.key, entry.data)
        if not isinstance(remote, LwwRegister):
            summary = self._group_commit.find_summary(entry.key, prefetched={})
            if summary is None or summary.digest != digest:
                return False
        elif remote.value is None:
            summary = self._group_commit.find_summary(entry.key, prefetched={})
            if summary is not None and summary.stamp == remote.stamp and summary.digest != digest:
                return False
        self._rumors.record_known_by(entry.key, digest, job.sender)
        return True


class MergeHistory:
    """Saves the values that lose a merge to their key's history, unless they are already recorded there.

    Normally the node that accepts a write also writes its history record. A value lacks one here if it
    predates the history policy, or if the record, which replicates separately, has not arrived yet.
    """

    def __init__(self, group_commit: GroupCommit, backfill: HistoryBackfill, effects: EffectQueue) -> None:
        self._group_commit = group_commit
        self._backfill = backfill
        self._effects = effects

    def read_inputs(self, incoming: Iterable[tuple[int, InlineEntry, Entry]]) -> list[tuple[Key, Entry]]:
        """Return both sides of each upcoming merge of a key that has a history. Either side may lose."""
        prefixes = self._backfill.prefixes
        if not prefixes:
            return []
        inputs = []
        for _index, (key, _data), remote in incoming:
            local = self._read_local(key) if key.startswith(prefixes) else None
            # Without a local entry, the remote one is stored as it is, and nothing loses.
            if local is not None:
                inputs.append((key, local))
                # A duplicate has been merged before, so this merge is not the one in which it loses.
                if not self._group_commit.has_applied(remote.dots()):
                    inputs.append((key, remote))
        return inputs

    def save_discarded(self, merge_inputs: list[tuple[Key, Entry]], now: Now) -> None:
        """Add the unrecorded values that the merges have discarded to the history."""
        for key, entry in merge_inputs:
            merged = self._read_local(key)
            # An entry that was rejected or skipped is not applied, so it has not lost.
            if merged is not None and self._group_commit.has_applied(entry.dots()):
                try:
                    self._backfill.on_replaced(key, entry, merged, now)
                except (EncodingError, CorruptRowError) as error:
                    self._effects.log_corrupt_row(error)

    def _read_local(self, key: Key) -> Entry | None:
        try:
            data = self._group_commit.find(key)
            return None if data is None else decode_entry(key, data)
        except (EncodingError, CorruptRowError):
            return None  # a corrupt row has no value to save, and the merge may repair it
