"""Merges a peer's entries with the local rows, and *stages* the results: adds them to the next commit.

Each entry goes through these steps:

1. Decode it. An invalid entry is rejected, counted and logged without affecting the rest of its message.
2. Skip it if it is gossip that has been applied before (``duplicate_rumors.py``).
3. Remove any data that this node has deleted and garbage-collected (``stale_filter.py``).
4. Merge it with the local row (``row_merge.py``), and stage the row if it has changed.
5. Add its dots (write IDs) to the node clock, the set of writes applied here, and advance the hybrid logical
   clock (``hlc``).
6. If the key keeps a history, save the value that lost the merge to it (``merge_history.py``).

Most entries are last-write-wins (LWW) values that are simply newer than the local row. They take a fast path,
which skips step 3 and does step 5 once for the whole message.

An entry may come with *superseded dots* (``job.superseded``): writes that it overwrote before they had
reached every node. They will never be sent, so step 5 adds them too. Such an entry cannot take the fast path.

The outcomes are recorded in the message's ``MergeJob``, from which the response to the sender is built.
"""

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.ids import (
    Key,
    Kind,
    check_key,
    is_history,
)
from kvgossip.model.version_lineage import SUPERSEDED_DOTS_MAX
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.replication.duplicate_rumors import DecodedEntry, DuplicateRumors
from kvgossip.node.replication.merge_history import MergeHistory
from kvgossip.node.replication.row_merge import merge_row
from kvgossip.node.replication.stale_filter import StaleFilter
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.merge_job import FetchOrigin, MergeJob
from kvgossip.node.write_path.staging_area import RowSummaries
from kvgossip.wire.messages import InlineEntry

_KV, _MV = int(Kind.KV), int(Kind.MV)
"""The first byte of the key of a last-write-wins (``kv``) and of a multi-value (``mv``) register."""
LOGGED_KEY_BYTES_MAX = 80


class EntryStager:
    """Applies entries whose bytes have fully arrived."""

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

    def merge(self, job: MergeJob, entries: list[tuple[int, InlineEntry]], now: Now) -> None:
        """Stage entries, each given with its index in the message. Count and log the rejected ones."""
        unknown = self._duplicates.filter_out(job, self._decode(job, entries))
        if not unknown:
            return
        group_commit, stale_filter = self._group_commit, self._stale_filter
        # A summary has a local row's digest and timestamp, without its value.
        summaries = group_commit.prefetch_summaries([entry.key for _, entry, _ in unknown])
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

        # Update the HLC and the node clock once for all entries that took the fast path.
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
        """Filter one entry, merge it with the local row, and stage the result if the row has changed.

        A changed key is also added to ``job.updates``, which lists what to gossip onward after the commit.
        """
        key, data = entry
        group_commit = self._group_commit
        summary = group_commit.find_summary(key, summaries)
        filtered, local = self._stale_filter.apply(job, index, key, summary, remote, now)
        if filtered is None:  # nothing is left to merge
            return
        had_stale_data = filtered is not remote
        if had_stale_data:
            remote, data = filtered, encode_entry(filtered)
        # The sender still has the stale data. If this node fetched the entry, it pushes the correction back.
        must_send_back = had_stale_data and isinstance(job.origin, FetchOrigin)

        merge = merge_row(group_commit, key, remote, data, summary=summary, local=local, wall_ms=now.wall_ms)
        merged = merge.new_entry
        if merged is not None and not remote.is_tombstone and group_commit.disk_full_reason is not None:
            reject_for_full_disk(job)
            return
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


def reject_for_full_disk(job: MergeJob) -> None:
    job.is_disk_full = True
    job.rejected_count += 1
