"""Passes on the updates that this node has received from a peer and committed.

By default, each update becomes a rumor (``make_hot``), which this node gossips within its zone. There are
three special cases:

* **Defer.** In a small cluster, A pushes its writes to both B and C from its replication log. Gossip from B
  to C would usually be redundant, so B holds it back. Such a push has a ``RumorOrigin`` like gossip, but
  with a ``confirmation`` header. The header says who A's peers are (as a hash), and how much of the log they
  all have. If no later push confirms the write in time, B gossips it after all.
* **Skip.** A *replay* resends the part of a log that only this node has missed, so it is not forwarded. Its
  header is a special marker.
* **Relay.** A sender that cannot reach another zone asks this node to forward its writes there.

An update travels with its *lineage*, the IDs of the writes that it has overwritten. Those are no longer
sent, so the receiver needs their IDs to avoid gaps in its version vector.
"""

from collections.abc import Mapping, Sequence

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.model.version_lineage import NO_LINEAGE, VersionLineage
from kvgossip.node.write_path.merge_job import MergeJob, RumorOrigin
from kvgossip.node.write_path.staged_row import StagedRow
from kvgossip.protocol.cross_zone.sender import ZoneSender
from kvgossip.protocol.cross_zone.zone_map import ZoneMap
from kvgossip.protocol.gossip.deferred_rumors import DeferredRumors
from kvgossip.protocol.gossip.incoming_replays import IncomingReplays, is_replay_marker
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.wire.messages import (
    DeliveryConfirmation,
)

_Update = tuple[Key, int, StagedRow | None]
"""A key, the digest of its version, and the row that was committed for the key."""


class Forwarder:
    """Gossips, defers or relays updates. The ``Disseminator`` keeps its view of the cluster current."""

    def __init__(
        self, rumors: RumorMonger, cross_zone: ZoneSender, incoming_replays: IncomingReplays, tuning: Tuning
    ) -> None:
        self._rumors = rumors
        self._cross_zone = cross_zone
        self._incoming_replays = incoming_replays
        self.deferred: DeferredRumors[_Update] = DeferredRumors(tuning, self._gossip_deferred)
        self._zones = ZoneMap()
        self._live_count = 0

    def set_peers(self, zones: ZoneMap, *, live_count: int) -> None:
        self._zones = zones
        self._live_count = live_count

    def handle_merged(self, job: MergeJob, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Gossip, defer or relay the updates from a peer's message, unless the message is a replay.

        ``job`` lists the entries of the message that changed this node's state. ``rows`` is the whole batch
        in which they were committed.
        """
        origin = job.origin
        if isinstance(origin, RumorOrigin) and origin.confirmation is not None:  # from the sender's log
            header = origin.confirmation
            if is_replay_marker(header):
                if job.updates:  # anti-entropy waits for a replay, or it would fetch the same writes
                    self._incoming_replays.record_merged(now_ms)
                return
            sender_reaches_all_peers = self.deferred.matches_membership(header)
            if sender_reaches_all_peers:
                self._defer(job, _peer_updates(job, rows), header, log_end=origin.sequence, now_ms=now_ms)
                return
        self._forward(job, rows, now_ms)

    def _forward(self, job: MergeJob, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Gossip the updates now, and relay them if the sender has asked for that."""
        origin = job.origin
        updates = _peer_updates(job, rows)
        if self._zones.other_zones:
            self._gossip_with_zones(job.sender, updates, now_ms)
            if isinstance(origin, RumorOrigin) and origin.relay_to:
                self._relay(job.sender, origin, updates, now_ms)
            return
        for key, digest, row in updates:
            self._rumors.make_hot(key, digest, job.sender, now_ms, _lineage_of(row, digest))

    def _defer(
        self,
        job: MergeJob,
        updates: list[_Update],
        confirmation: DeliveryConfirmation,
        *,
        log_end: int,
        now_ms: int,
    ) -> None:
        """Hold back the updates of a push from the sender's log, which ended at the position ``log_end``."""
        is_sender_the_only_peer = self._live_count <= 1
        if not updates or is_sender_the_only_peer:
            return
        pushed_count = len(job.was_new)  # one flag per entry, whether or not it was new
        self.deferred.defer(
            job.sender, updates, confirmation, start=log_end - pushed_count, end=log_end, now_ms=now_ms
        )

    def _relay(self, sender: Address, push: RumorOrigin, updates: Sequence[_Update], now_ms: int) -> None:
        """Forward every key of a push to the zones that it names, even keys that were not new here."""
        lineage_by_key = {key: _lineage_of(row, digest) for key, digest, row in updates}
        relayed = [(key, lineage_by_key.get(key, NO_LINEAGE)) for key in push.relayed_keys]
        self._cross_zone.relay_service.forward(sender, push.relay_to, relayed, now_ms)

    def _gossip_with_zones(self, sender: Address, updates: Sequence[_Update], now_ms: int) -> None:
        """Gossip a peer's updates in a cluster that has live members in other zones."""
        peer = self._zones.find(sender)
        # An update from another zone must spread through this zone like a local write, whose source is None.
        is_from_other_zone = peer is not None and peer.zone != self._zones.zone
        source = None if is_from_other_zone else sender
        for key, digest, row in updates:
            lineage = _lineage_of(row, digest)
            self._rumors.make_hot(key, digest, source, now_ms, lineage)
            # If this key is still queued for another zone, the peer's version will be sent in its place.
            self._cross_zone.record_replaced(key, lineage)
            # A sender of release 0.3.0 relies on this node to reach the remaining zones.
            if peer is not None and not peer.supports_gateways:
                self._cross_zone.add(key, lineage, now_ms, except_zone=peer.zone)

    def _gossip_deferred(self, sender: Address, updates: Sequence[_Update], now_ms: int) -> None:
        """Start rumors for deferred updates whose delivery ``sender`` has not confirmed."""
        for key, digest, row in updates:
            self._rumors.make_hot(key, digest, sender, now_ms, _lineage_of(row, digest), was_deferred=True)


def _peer_updates(job: MergeJob, rows: Mapping[Key, StagedRow]) -> list[_Update]:
    """Return the updates of ``job``, except those that are already sent as part of a local write."""
    updates: list[_Update] = []
    for key, digest in job.updates:
        row = rows.get(key)
        is_also_local_write = row is not None and row.is_local_write
        if not is_also_local_write:
            updates.append((key, digest, row))
    return updates


def _lineage_of(row: StagedRow | None, digest: int) -> VersionLineage:
    """Return the lineage of the version ``digest``.

    The result is empty if ``row`` holds another version, because the key changed again in the same batch.
    """
    return NO_LINEAGE if row is None or row.digest != digest else row.lineage
