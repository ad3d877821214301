"""Merges a peer's entries with the local rows, once their bytes have arrived (``merger.py``)."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry, is_ttl_change, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.ids import Key, Kind, check_key, collection_of, is_element, is_history
from kvgossip.model.ledger_row import is_urgent_entry
from kvgossip.model.version_lineage import SUPERSEDED_DOTS_MAX, lineage_of
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.history.backfill import HistoryBackfill
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.merging.stale_filter import StaleFilter
from kvgossip.replica.merging.uncontested_writes import UncontestedWrites, find_sole_write
from kvgossip.replica.writes.datatypes.key_state import find_collection_expiry
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import (
    ExchangeOrigin,
    FetchOrigin,
    MergeJob,
    RumorOrigin,
)
from kvgossip.replica.writes.staging_area import NO_PREFETCH, PrefetchedRows
from kvgossip.store.interface import RowSummary
from kvgossip.wire.messages import InlineEntry

LOGGED_KEY_BYTES_MAX = 80
_KV, _MV = int(Kind.KV), int(Kind.MV)

type DecodedEntry = tuple[int, InlineEntry, Entry]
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

    Most entries are LWW values that are simply newer than the local row, or that renew its TTL. Unless they
    have superseded dots, they take a fast path, which skips step 3 and does step 5 once per message.
    """

    def __init__(
        self,
        group_commit: GroupCommit,
        stale_filter: StaleFilter,
        duplicates: DuplicateRumors,
        history: MergeHistory,
        effects: EffectQueue,
    ) -> None:
        self._group_commit = group_commit
        self._stale_filter = stale_filter
        self._duplicates = duplicates
        self._history = history
        self._effects = effects
        self.rejected_count = 0
        self.uncontested = UncontestedWrites()

    def merge(self, job: MergeJob, entries: list[tuple[int, InlineEntry]], now: Now) -> None:
        """Stage entries, each given with its index in the message. Count and log the rejected ones."""
        unknown = self._duplicates.filter_out(job, self._decode(job, entries))
        if not unknown:
            return
        group_commit, stale_filter = self._group_commit, self._stale_filter
        is_unchecked = stale_filter.has_unchecked_write(job.origin, (remote for _, _, remote in unknown))
        update_count = len(job.updates)
        is_delta = isinstance(job.origin, ExchangeOrigin) and job.origin.delta_after
        prefetch = group_commit.prefetch_ordered_summaries if is_delta else group_commit.prefetch_summaries
        touched_rows = self._read_touched_rows(job, unknown)
        summaries = prefetch([entry.key for _, entry, _ in unknown if entry.key not in touched_rows])
        has_disk_space = group_commit.disk_full_reason is None

        # A value needs step 3 if the sender may have missed its delete, or if it has expired and may already
        # have been removed here.
        may_use_fast_path = has_disk_space and not stale_filter.may_be_stale(job.origin)
        swept_until_ms = stale_filter.swept_until_ms(now.wall_ms)
        before_merge = self._history.read_inputs(unknown)  # for step 6

        fast_path_values: list[LwwRegister] = []
        for index, entry, remote in unknown:
            key, data = entry.key, entry.data
            if (
                may_use_fast_path
                and isinstance(remote, LwwRegister)
                and index not in job.superseded
                and (remote.value is None or not remote.value.is_expired(swept_until_ms))
            ):
                # The common case. ``_merge_one`` would give the same result at three times the cost.
                if remote.touch and (key in touched_rows or group_commit.has_staged(key)):
                    old = group_commit.find(key, touched_rows)
                    digest = group_commit.try_stage_renewal(key, remote, data, old, job.sender, now.wall_ms)
                else:
                    digest = group_commit.try_stage_newer_value(entry, remote, summaries, job.sender)
                if digest is not None:
                    job.was_new[index] = 1
                    job.updates.append((key, digest))
                    fast_path_values.append(remote)
                    continue
            try:
                if key in touched_rows:
                    summary = group_commit.derive_summary(key, touched_rows)
                else:
                    summary = group_commit.find_summary(key, summaries)
                self._merge_one(job, index, entry, remote, summary, now)
            except (EncodingError, CorruptRowError) as error:
                self._reject(job, entry.key, error)

        if fast_path_values:
            timestamps = [
                remote.last_timestamp if remote.touch else remote.timestamp for remote in fast_path_values
            ]
            group_commit.hlc.observe_all(timestamps, now)
            dots = [remote.dot for remote in fast_path_values]
            self.uncontested.add(dots)
            dots += [remote.touch.dot for remote in fast_path_values if remote.touch]
            group_commit.stage_many_dots(dots)
        if is_unchecked and len(job.updates) > update_count:
            stale_filter.record_unchecked_rows()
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

    def _read_touched_rows(self, job: MergeJob, entries: list[DecodedEntry]) -> PrefetchedRows:
        """Prefetch the rows of gossiped touches, because merging a touch needs more than the summary.

        Anti-entropy relies on the stored summaries, because it may be about to replace a corrupt row.
        """
        if not isinstance(job.origin, RumorOrigin):
            return NO_PREFETCH
        keys = [entry.key for _, entry, remote in entries if type(remote) is LwwRegister and remote.touch]
        return self._group_commit.prefetch_while_small(keys) if keys else NO_PREFETCH

    def _merge_one(
        self,
        job: MergeJob,
        index: int,
        entry: InlineEntry,
        remote: Entry,
        summary: RowSummary | None,
        now: Now,
    ) -> None:
        """Filter one entry, merge it with the local row, and stage the result if the row has changed."""
        key, data = entry.key, entry.data
        group_commit = self._group_commit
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
            reject_for_full_disk(job)
            return
        superseded = self._duplicates.superseded_to_forward(job, index)
        if merged is None:
            (job.duplicates if group_commit.has_applied(remote.dots()) else job.lost).append(index)
            self._duplicates.record_absorbed(job, key, remote, superseded)
        group_commit.hlc.observe(remote.last_timestamp, now)
        group_commit.stage_dots(remote.known_dots())
        if index in job.superseded:  # having an entry's effect includes that of the writes it replaced
            group_commit.stage_clock(job.superseded[index])
        if merge.is_sender_outdated or must_send_back:
            job.outdated_at_sender.append(key)
        if merged is None:
            return

        job.was_new[index] = 1
        if not merge.is_sender_outdated:
            self._record_uncontested(key, remote, job.superseded.get(index))
        elif isinstance(remote, LwwRegister):
            job.has_contested = True
        self._mark_formats(key, merge.new_data)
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

    def _record_uncontested(self, key: Key, entry: Entry, superseded: NodeClock | None) -> None:
        """Record an entry that replaces its whole row, unless a delete of its set or map hides it."""
        if (write := find_sole_write(entry)) is None:
            return
        dot, timestamp = write
        if is_element(key):
            try:
                expiry = find_collection_expiry(self._group_commit, collection_of(key))
            except CorruptRowError, EncodingError:
                return  # the element itself is still merged
            if expiry is not None and timestamp < expiry.permanent_cutoff:
                return
        self.uncontested.add((dot,))
        if superseded is not None:
            self.uncontested.add_clock(superseded)

    def _mark_formats(self, key: Key, data: bytes) -> None:
        """Record in the data directory if this row is history or of an extended type."""
        if is_history(key):
            self._group_commit.formats.mark_history()
            return
        # A key starts with its kind. An entry starts with its format, followed by flags in a ``kv`` entry.
        kind = key[0]
        is_set_or_map = kind > _MV
        is_counter = data[0] == COUNTER_FORMAT
        has_changed_ttl = kind == _KV and data[1] & TOUCH_FLAG
        if is_set_or_map or is_counter or has_changed_ttl:
            self._group_commit.formats.mark_extended_types()

    def _reject(self, job: MergeJob, raw_key: bytes, error: Exception) -> None:
        job.rejected_count += 1
        self.rejected_count += 1
        key = repr(raw_key[:LOGGED_KEY_BYTES_MAX])
        self._effects.log("entry-refused", peer=job.sender, key=key, reason=str(error))


def _is_batch(job: MergeJob) -> bool:
    """A batch takes every write to every node, so the losers of a merge need no rumor."""
    return isinstance(job.origin, RumorOrigin) and job.origin.batch is not None


def reject_for_full_disk(job: MergeJob) -> None:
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
    if isinstance(remote, LwwRegister) and (summary is None or summary.timestamp):
        if summary is None or remote.timestamp > summary.timestamp:
            return RowMerge(is_sender_outdated=False, new_entry=remote, new_data=remote_data)
        if remote.timestamp < summary.timestamp:
            return RowMerge(is_sender_outdated=True)

    if local is None and summary is not None and (local_data := group_commit.find(key)) is not None:
        local = decode_entry(key, local_data)
    merged = merge_entries(local, remote)
    if merged is local:  # ``remote`` adds nothing
        return RowMerge(is_sender_outdated=local != remote)
    is_ttl_only = is_ttl_change(local, merged, wall_ms)
    is_sender_outdated = merged != remote
    merged_data = encode_entry(merged) if is_sender_outdated else remote_data
    return RowMerge(is_sender_outdated, merged, merged_data, is_ttl_only)


class DuplicateRumors:
    """Filters out the gossiped entries that this node has already applied.

    A single-key rumor arrives several times. The node clock usually identifies a duplicate without a read of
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
            [(remote.touch or remote).dot for _, _, remote in decoded if isinstance(remote, LwwRegister)]
        )
        # The common case: every entry is an LWW register whose last write or touch is new.
        if len(missing) == len(decoded):
            return decoded
        unknown = []
        for index, entry, remote in decoded:
            if not self._is_known(job, entry, remote):
                unknown.append((index, entry, remote))
                continue
            job.duplicates.append(index)
            if index in job.superseded:
                self.stage_superseded(job, index, entry.key, remote)
        return unknown

    def stage_superseded(self, job: MergeJob, index: int, key: Key, remote: Entry | None) -> None:
        """Count the writes that a duplicate overwrote as applied too.

        ``remote`` is None for an offer of the very version that is stored.
        """
        if self._rumors.uses_ring and (superseded := self.superseded_to_forward(job, index)):
            with suppress(CorruptRowError, EncodingError):  # such a row cannot be passed on
                entry = self._group_commit.find_entry(key)[1] if remote is None else remote
                assert entry is not None
                self.record_absorbed(job, key, entry, superseded)
        self._group_commit.stage_clock(job.superseded[index])

    def superseded_to_forward(self, job: MergeJob, index: int) -> tuple[Dot, ...]:
        """Return the overwritten dots to pass on with an item, so that the next node clock has no gaps.

        In a ring, these are only the dots that are new here. The others have been passed on before, and would
        push newer ones out of a hot key's lineage.
        """
        if index not in job.superseded:
            return ()
        dots = job.superseded[index].dots(SUPERSEDED_DOTS_MAX)
        if not self._rumors.uses_ring or _is_batch(job):
            return dots
        missing = self._group_commit.missing_dots(dots)
        return tuple(dot for dot in dots if dot in missing)

    def record_absorbed(self, job: MergeJob, key: Key, remote: Entry, superseded: tuple[Dot, ...]) -> None:
        """Note a version that changes no row, if it has new dots. Call this before they are staged."""
        is_ring_push = self._rumors.uses_ring and isinstance(job.origin, RumorOrigin) and not _is_batch(job)
        if is_ring_push and (superseded or not self._group_commit.has_applied(remote.dots())):
            job.absorbed.append((key, lineage_of(remote, superseded)))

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
            if summary is not None and summary.timestamp == remote.timestamp and summary.digest != digest:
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
        for _index, entry, remote in incoming:
            key = entry.key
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
        except EncodingError, CorruptRowError:
            return None  # a corrupt row has no value to save, and the merge may repair it
