"""Passes on the updates that this node has received from peers and committed.

| the updates came | they are |
|---|---|
| in a batch | passed on unchanged |
| in a push from another zone | spread like local writes, and forwarded to the zones that the push names |
| in a push from an inner neighbor | sent to all other zones like local writes |
| as single-key rumors | gossiped likewise |
| by anti-entropy | offered as a batch, or gossiped by key if they are large or the node sends no batches |

A batch takes every write to every peer, even one that has lost to a concurrent write. A single-key rumor
would end at the first node where it loses, and sessions and ``copies`` would wait for anti-entropy to spread
its dot. In a ring, that node therefore gossips the winning version again, with the loser's dot as superseded.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.errors import EncodingError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Address, Key
from kvgossip.model.version_lineage import NO_LINEAGE, SUPERSEDED_DOTS_MAX, VersionLineage, lineage_of
from kvgossip.replica.gossip.batch_origin import BatchOrigin
from kvgossip.replica.gossip.batch_rumors import BatchRumors
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.gossip.write_queue import ReadVersion, UnstoredEntry, WrittenRow, flows_of_commit
from kvgossip.replica.gossip.zone_writes import ZoneWrites
from kvgossip.replica.gossip.zones.sender import ZoneSender
from kvgossip.replica.membership.zone_map import ZoneMap
from kvgossip.replica.writes.pending_batch import MergeJob, RumorOrigin, StagedRow
from kvgossip.wire.messages import InlineEntry, RumorPush

type _Update = tuple[Key, int, StagedRow | None]
"""A key, the digest of its version, and the row that was committed for the key."""


class CommittedState(NamedTuple):
    read_clock: Callable[[], NodeClock]
    read_version: ReadVersion


@dataclass(slots=True)
class _QueueInput:
    """What the jobs of one commit add to a queue. A row is added once, even if several jobs changed it."""

    rows: dict[Key, StagedRow] = field(default_factory=dict)
    unstored: list[UnstoredEntry] = field(default_factory=list)
    absorbing_jobs: list[MergeJob] = field(default_factory=list)
    """The jobs whose absorbed versions need rumors only if there is no room for ``unstored``."""


class Forwarder:
    def __init__(
        self,
        tuning: Tuning,
        *,
        writes: ZoneWrites,
        batches: BatchRumors,
        origin: BatchOrigin,
        rumors: RumorMonger,
        cross_zone: ZoneSender,
        committed: CommittedState,
    ) -> None:
        self._committed = committed
        self._tuning = tuning
        self._writes = writes
        self._batches = batches
        self._origin = origin
        self._rumors = rumors
        self._cross_zone = cross_zone
        self.zones = ZoneMap()
        self._from_other_zones = _QueueInput()

    def handle_merged(self, jobs: Iterable[MergeJob], rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Pass on the updates of ``jobs``. ``rows`` is the whole batch in which they were committed."""
        for job in jobs:
            self._handle_job(job, rows, now_ms)
            if job.absorbed:
                self._gossip_absorbed(job, now_ms)
        if (added := self._from_other_zones).rows or added.unstored:
            self._from_other_zones = _QueueInput()
            has_sent_all = not added.unstored or self._writes.queue.add_unstored(added.unstored, now_ms)
            self._writes.add(list(added.rows.values()), now_ms)
            if not has_sent_all:
                for job in added.absorbing_jobs:
                    self._gossip_absorbed(job, now_ms)

    def _handle_job(self, job: MergeJob, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        push = job.origin if isinstance(job.origin, RumorOrigin) else None
        has_zones = bool(self.zones.other_zones)
        if self._cross_zone.backlog_count:
            # If a key is still queued for another zone, the peer's version will be sent in its place.
            for key, digest, row in _peer_updates(job, rows):
                if row is None or row.digest == digest:  # or else a later job of this batch does it
                    self._cross_zone.record_replaced(key, _lineage_of(row, digest))
        if push is not None and push.batch is not None:
            self._forward_batch(job, push.batch, rows, now_ms)
        elif push is not None and self.zones.zone in push.relay_to:
            self._send_for_neighbor(job, push, rows, now_ms)
        elif has_zones:
            self._forward_with_zones(job, push, _peer_updates(job, rows), now_ms)
        else:
            self._gossip_job(job, job.sender, _peer_updates(job, rows), now_ms)

    def _forward_batch(
        self, job: MergeJob, push: RumorPush, rows: Mapping[Key, StagedRow], now_ms: int
    ) -> None:
        if job.rejected_count or job.has_skipped_entry:  # only what was stored may be passed on
            self._batches.inbox.record_stored(push.sequence)
            self._gossip(job.sender, _peer_updates(job, rows), now_ms)
            return
        self._batches.handle_stored(job.sender, push, now_ms)
        self._gossip_replaced(job, rows, now_ms)

    def _gossip_replaced(self, job: MergeJob, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        if self._rumors.hot_count:  # a rumor would send the new version without the dots of the old one
            replaced = [update for update in _peer_updates(job, rows) if update[0] in self._rumors.hot_keys]
            self._gossip(job.sender, replaced, now_ms)

    def _send_for_neighbor(
        self, job: MergeJob, push: RumorOrigin, rows: Mapping[Key, StagedRow], now_ms: int
    ) -> None:
        """Send an inner node's writes to the other zones, even if its gossip has brought them first."""
        lineages, written = {}, []
        for index, key in enumerate(push.relayed_keys):
            if (stored := self._committed.read_version(key)) is None:
                continue
            lineage, data = rows[key].lineage if key in rows else stored[1], None
            if index < len(push.entries):
                ((entry, superseded),) = _unstored_entries(job, push, [index])
                with suppress(EncodingError):
                    lineage, data = (
                        lineage.absorbing(lineage_of(decode_entry(key, entry.data), superseded)),
                        entry.data,
                    )
            lineages[key] = lineage
            written.append(WrittenRow(key, data, is_ttl_only=len(lineage.own_dots) > 1))
        for key, flow in flows_of_commit(written).items():
            self._cross_zone.add(key, lineages[key], now_ms, flow=flow)
        # A batch passes this node even if it has the entries, but a single-key rumor would end here.
        # The entries that the push has only offered are the ones likely to be too large for a batch.
        inline_max = self._tuning.inline_bytes_max if self._rumors.uses_ring else -1
        updates = _peer_updates(job, rows)
        self._gossip(
            job.sender, [u for u in updates if u[2] is None or len(u[2].data or b"") > inline_max], now_ms
        )
        self._gossip_replaced(job, rows, now_ms)
        job.absorbed = []

    def _forward_with_zones(
        self, job: MergeJob, push: RumorOrigin | None, updates: Sequence[_Update], now_ms: int
    ) -> None:
        """Pass on updates that came outside a batch, in a cluster that has live members in other zones."""
        peer = self.zones.find(job.sender)
        if peer is None or peer.zone == self.zones.zone:
            self._gossip_job(job, job.sender, updates, now_ms)
        elif push is not None and self._origin.has_peers:
            self._add_to_zone_writes(job, push, updates, now_ms)
        else:
            self._gossip_job(job, None, updates, now_ms)
        if push is not None and push.relay_to:
            self._relay_to_zones(job.sender, push, updates, now_ms)

    def _add_to_zone_writes(
        self, job: MergeJob, push: RumorOrigin, updates: Sequence[_Update], now_ms: int
    ) -> None:
        added = self._from_other_zones
        for key, digest, row in updates:
            if row is not None and row.data is not None:
                added.rows[key] = row
            else:  # it was stored by an earlier commit, while the job was still fetching other entries
                self._rumors.make_hot(key, digest, None, now_ms)
        # A write that lost while it was queued arrives as a superseded dot of the winner, which may be known.
        with_lost_dots = [index for index in job.duplicates if index in job.superseded]
        added.unstored += _unstored_entries(job, push, job.lost + with_lost_dots)
        has_offers = len(job.was_new) > len(push.entries)
        if job.absorbed and not has_offers:
            added.absorbing_jobs.append(replace(job))
            job.absorbed = []

    def _relay_to_zones(
        self, sender: Address, push: RumorOrigin, updates: Sequence[_Update], now_ms: int
    ) -> None:
        """Forward every key of a push to the zones that it names, even keys that were not new here."""
        lineage_by_key = {key: _lineage_of(row, digest) for key, digest, row in updates}
        relayed = [(key, lineage_by_key.get(key, NO_LINEAGE)) for key in push.relayed_keys]
        self._cross_zone.forward(sender, push.relay_to, relayed, now_ms)

    def _gossip_job(
        self, job: MergeJob, source: Address | None, updates: Sequence[_Update], now_ms: int
    ) -> None:
        if isinstance(job.origin, RumorOrigin) or not self._origin.has_peers:
            self._gossip(source, updates, now_ms)
            return
        repaired: list[InlineEntry] = []
        for update in updates:
            key, _, row = update
            data = None if row is None or key in self._rumors.hot_keys else row.data
            if data is not None and len(data) <= self._tuning.rumor_inline_bytes_max:
                repaired.append(InlineEntry(key, data))
            else:
                self._gossip(source, [update], now_ms)
        self._origin.offer_repaired(job.sender, repaired, now_ms)

    def _gossip(self, source: Address | None, updates: Sequence[_Update], now_ms: int) -> None:
        """Start rumors. ``source`` is None for updates from another zone, which spread like local writes."""
        for key, digest, row in updates:
            if self._rumors.uses_ring and row is not None and row.digest is not None:
                # If the batch has changed the key again, only its last version has the whole lineage.
                self._rumors.make_hot(key, row.digest, source, now_ms, row.lineage)
            else:
                self._rumors.make_hot(key, digest, source, now_ms, _lineage_of(row, digest))

    def _gossip_absorbed(self, job: MergeJob, now_ms: int) -> None:
        """Spread the new dots of the versions that changed no row, with the versions that are stored."""
        if not self._rumors.has_peer_besides(job.sender):
            return
        peer = self.zones.find(job.sender)
        source = job.sender if peer is None or peer.zone == self.zones.zone else None
        for key, absorbed in job.absorbed:
            if not self._committed.read_clock().covers_all((*absorbed.own_dots, *absorbed.superseded)):
                continue  # a dot that a full clock has dropped is news each time, and would circulate
            if (stored := self._committed.read_version(key)) is not None:
                digest, lineage = stored[0], stored[1].absorbing(absorbed)
                if lineage.superseded:
                    self._rumors.make_hot(key, digest, source, now_ms, lineage)


def _peer_updates(job: MergeJob, rows: Mapping[Key, StagedRow]) -> list[_Update]:
    """Return the updates of ``job``, except those that are already sent as part of a local write."""
    updates: list[_Update] = []
    for key, digest in job.updates:
        row = rows.get(key)
        is_also_local_write = row is not None and row.is_local_write
        if not is_also_local_write:
            updates.append((key, digest, row))
    return updates


def _unstored_entries(job: MergeJob, push: RumorOrigin, indexes: Iterable[int]) -> list[UnstoredEntry]:
    """Return some items of a push as they arrived. Offers are left out."""
    return [
        UnstoredEntry(
            push.entries[index],
            job.superseded[index].dots(SUPERSEDED_DOTS_MAX) if index in job.superseded else (),
        )
        for index in indexes
        if index < len(push.entries)
    ]


def _lineage_of(row: StagedRow | None, digest: int) -> VersionLineage:
    """Return the lineage of the version ``digest``.

    The result is empty if ``row`` holds another version, because the key changed again in the same batch.
    """
    return NO_LINEAGE if row is None or row.digest != digest else row.lineage
