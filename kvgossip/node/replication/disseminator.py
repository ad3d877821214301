"""Chooses how each committed update reaches the other nodes: replication log, rumor or gateway.

The replication log is an in-memory queue that a writer sends to every peer in order
(``protocol/gossip/replication_log.py``). A client's write goes into the log if this node can send it directly
to all peers. That requires a single zone, at most ``own_fanout`` peers, and gossip that pushes only to the
peers that may lack an update (``RumorTargets.INFORMED``). Everything else spreads by rumor mongering: writes
in any other kind of cluster, large entries, and updates received from peers. An update from a peer's log is
deferred instead, and is not gossiped if that peer confirms that all nodes have it. This *delivery
confirmation* comes with a later push, and is valid only if both nodes have the same fingerprint of the live
members. A peer that was away gets the entries that it missed as a *replay*, which it does not forward.

Gossip stays within a zone. The node that accepts a write also sends it to one node in each other zone, the
*gateway*, which gossips it there like a local write. Other nodes send the write across zones in only two
cases: the writer cannot reach a zone and asks them to forward (*relay*) the write there, or the writer runs
release 0.3.0, which relies on its peers for that.

Each update travels with its *superseded dots*: the writes that it overwrote before they had reached all
nodes, which would otherwise leave gaps in the receivers' node clocks.
"""

from collections.abc import Callable, Mapping, Sequence

from xxhash import xxh3_64_intdigest

from kvgossip.config import BACKLOG_SINCE, RumorDirection, RumorTargets, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key, StartNumber
from kvgossip.model.member import Member
from kvgossip.model.superseded_dots import NO_SUPERSEDED_DOTS, SupersededDots
from kvgossip.node.membership.zone_members import read_zone_map
from kvgossip.node.write_path.merge_job import MergeJob, RumorOrigin
from kvgossip.node.write_path.staged_row import StagedRow
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.cross_zone.receivers import ZONE_SEQUENCE_BASE
from kvgossip.protocol.cross_zone.sender import ZoneSender
from kvgossip.protocol.cross_zone.zone_map import ZoneMap
from kvgossip.protocol.flow_control.retransmission import STALL_MS_MAX
from kvgossip.protocol.gossip.deferred_rumors import DeferredRumors
from kvgossip.protocol.gossip.log_replay import REPLAY_GRACE_MS
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCE_BASE, LogPeer, ReplicationLog
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import MemberTable, addresses
from kvgossip.wire.messages import (
    NOT_ALL_REACHABLE,
    REPLAY_MARKER,
    DeliveryConfirmation,
    InlineEntry,
    RouteAnswer,
    RouteAsk,
    RumorAnswer,
)

_Update = tuple[Key, int, StagedRow | None]
"""A key, the digest of its version, and the row that was committed for the key."""
_new = tuple.__new__
"""Builds a named tuple without its Python-level constructor, which saves a call for every write."""


class Disseminator:
    """Coordinates a node's rumors, replication log, deferred rumors and cross-zone sender."""

    def __init__(
        self,
        table: MemberTable,
        rumors: RumorMonger,
        cross_zone: ZoneSender,
        outbox: Outbox,
        tuning: Tuning,
        start_number: StartNumber,
        is_limited: Callable[[Address], bool],
    ) -> None:
        self._table = table
        self._tuning = tuning
        self._rumors = rumors
        self._cross_zone = cross_zone
        self._zones = ZoneMap()
        """The members by zone. It is empty with ``RumorTargets.MAIL``, which ignores zones."""
        self._log = ReplicationLog(tuning, outbox, start_number, is_limited)
        self._deferred: DeferredRumors[_Update] = DeferredRumors(tuning, self._gossip_deferred)
        self._may_log = (
            tuning.rumor_targets is RumorTargets.INFORMED and tuning.rumor_direction is RumorDirection.PUSH
        )
        self._live_count = 0
        self._replay_until_ms = 0
        """Until this time, a peer is assumed to be replaying a log backlog to this node."""
        self._expected_replays_ms: dict[Address, int] = {}
        """The peers that have announced more backlog, and until when it is expected."""

    # -- queries

    @property
    def hot_count(self) -> int:
        """The number of updates that this node is still spreading ("hot rumors" in Demers et al.)."""
        return max(self._rumors.hot_count, self._cross_zone.backlog_count) + self._log.hot_count

    @property
    def unreplicated_count(self) -> int:
        """How many new versions no peer is known to have."""
        cross_zone_only = 0 if self._zones.same_zone else self._cross_zone.backlog_count
        return self._rumors.unreplicated_count + self._log.unreplicated_count + cross_zone_only

    @property
    def suppressed_count(self) -> int:
        """How many deferred updates needed no gossip, because their writer confirmed their delivery."""
        return self._deferred.suppressed_count

    @property
    def has_dropped_updates(self) -> bool:
        """True if a full queue has dropped an update, which anti-entropy must then deliver."""
        return self._rumors.was_dropped or bool(self._log.peers_to_sync) or bool(self._cross_zone.skipped)

    def is_replaying_log(self, now_ms: int) -> bool:
        """True while a large log backlog is being replayed to or from this node."""
        return now_ms < max(
            [self._replay_until_ms, *self._expected_replays_ms.values()]
        ) or self._log.is_replaying(now_ms)

    def is_delivering(self, peer: Address, missing_count: int, now_ms: int) -> bool:
        """Return True while the entries that ``peer`` is missing are in transit over a slow link."""
        return self._log.is_delivering(peer, missing_count, now_ms)

    def counters(self) -> dict[str, int]:
        rumors, log = self._rumors, self._log
        return {
            "rumors_sent": rumors.sent_count + log.sent_count + self._cross_zone.sent_count,
            "rumors_useful": rumors.useful_count + log.useful_count + self._cross_zone.useful_count,
            "rumors_removed": rumors.removed_count + log.added_count - log.hot_count,
            "rumors_spared": self._deferred.suppressed_count,
        }

    # -- updates

    def handle_written(self, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Disseminate the committed rows that local clients wrote, including merged remote changes."""
        rumors, inline_bytes_max = self._rumors, self._tuning.rumor_inline_bytes_max
        has_log, has_rumors = self._log.has_peers, bool(rumors.hot_count)
        if not has_log and not self._table.peers:
            return  # a single node: peers that join later get the rows by anti-entropy
        entries: list[InlineEntry] = []
        superseded: dict[int, tuple[Dot, ...]] = {}
        for key, row in rows.items():
            if not row.should_gossip or row.data is None or row.digest is None:
                continue
            is_logged = has_log and len(row.data) <= inline_bytes_max
            if is_logged and not (has_rumors and rumors.is_hot(key)):  # else replace the active rumor
                if row.superseded:
                    superseded[len(entries)] = row.superseded
                entries.append(_new(InlineEntry, (key, row.data)))
            else:
                rumors.make_hot(key, row.digest, None, now_ms, row.superseded_dots)
                self._cross_zone.add(key, row.superseded_dots, now_ms)
        if entries:
            self._log.add(entries, superseded, now_ms)

    def handle_merged(self, job: MergeJob, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Forward the updates from a peer's message, which were committed with ``rows``."""
        origin = job.origin
        confirmation = origin.confirmation if isinstance(origin, RumorOrigin) else None
        if confirmation is not None and _is_replay(confirmation):
            if job.updates:
                self._replay_until_ms = now_ms + REPLAY_GRACE_MS
            return
        # Skip keys that a local client also wrote in this batch: ``handle_written`` has sent those.
        updates = [
            (k, digest, row) for k, digest in job.updates if not ((row := rows.get(k)) and row.should_gossip)
        ]
        if (
            isinstance(origin, RumorOrigin)
            and confirmation is not None
            and self._deferred.matches_membership(confirmation)
        ):
            if updates and self._live_count > 1:
                # The sequence number of a log push is the log position after its last entry.
                start = origin.sequence - len(job.was_new)
                self._deferred.defer(
                    job.sender, updates, confirmation, start=start, end=origin.sequence, now_ms=now_ms
                )
            return
        if self._zones.other_zones:
            self._gossip_with_zones(job.sender, updates, now_ms)
            if isinstance(origin, RumorOrigin) and origin.relay_to:
                superseded_by_key = {key: _superseded_dots_of(row, digest) for key, digest, row in updates}
                relayed = [
                    (key, superseded_by_key.get(key, NO_SUPERSEDED_DOTS)) for key in origin.relayed_keys
                ]
                self._cross_zone.forward(job.sender, origin.relay_to, relayed, now_ms)
            return
        for key, digest, row in updates:
            self._rumors.make_hot(key, digest, job.sender, now_ms, _superseded_dots_of(row, digest))

    def repair_dropped(self, scheduler: ExchangeScheduler, now_ms: int) -> None:
        """Request anti-entropy with the peers for which updates were dropped."""
        if self._rumors.take_dropped():
            scheduler.request_each(now_ms)
        for peer in (*self._log.take_peers_to_sync(), *self._cross_zone.take_skipped()):
            scheduler.request(peer, now_ms)

    def flush_now(self, now_ms: int) -> None:
        """Send everything at once, because this node is about to leave."""
        self._deferred.forward_all(now_ms)
        self._rumors.flush_now(now_ms)
        self._cross_zone.flush_now(now_ms)
        self._log.flush_now(now_ms)

    def skip_batching_delay(self, now_ms: int) -> None:
        """Send the log without further delay, because a client is waiting for acknowledgments."""
        self._log.end_pause(now_ms)

    # -- peers

    def handle_members(self, now_ms: int) -> None:
        """Recompute the targets after the live members or this node's identity have changed."""
        table = self._table
        live = list(table.live())
        targets = addresses(live)
        if self._tuning.rumor_targets is not RumorTargets.MAIL:
            self._zones = read_zone_map(table)
            self._cross_zone.set_map(self._zones, now_ms)
        other_zones = self._zones.other_zones
        self._rumors.set_targets([peer.address for peer in self._zones.same_zone] if other_zones else targets)
        # Peers up to release 0.3.0 get one large entry at a time, or their fetches would time out.
        self._rumors.serial_peers = {p.member.peer for p in live if p.member.features < BACKLOG_SINCE}
        self._live_count = len(targets)
        if not self._may_log or other_zones or len(targets) > self._tuning.own_fanout:
            # The log does not suit this cluster. Without a fingerprint, peers' updates are not deferred.
            self._deferred.members_fingerprint = NOT_ALL_REACHABLE
            self._log.close(now_ms)
            return
        members = sorted((peer.member for peer in live), key=lambda member: (member.peer, member.replica))
        log_peers = {m.peer: LogPeer(m.peer, m.replica, m.features >= BACKLOG_SINCE) for m in members}
        log_peers.pop(table.local_member.peer, None)  # this node's predecessor, whose directory was deleted
        present = {member.replica for member in members}
        down = [
            peer.member.replica for peer in table.expected_members() if peer.member.replica not in present
        ]
        self._deferred.members_fingerprint = fingerprint = _fingerprint([table.local_member, *members])
        self._log.set_peers(list(log_peers.values()), down=down, members=fingerprint, now_ms=now_ms)

    def handle_log_confirmation(
        self, sender: Address, confirmation: DeliveryConfirmation, now_ms: int
    ) -> None:
        """Handle the delivery confirmation or replay marker in a push from the log of ``sender``."""
        if _is_replay(confirmation):
            self._expected_replays_ms = {
                peer: ms for peer, ms in self._expected_replays_ms.items() if ms > now_ms
            }
            if confirmation.wait_ms or sender in self._expected_replays_ms:
                self._expected_replays_ms[sender] = now_ms + min(
                    confirmation.wait_ms or REPLAY_GRACE_MS, STALL_MS_MAX
                )
        elif not self._table.has_changes:  # else the fingerprint is about to change
            self._deferred.handle_confirmation(sender, confirmation, now_ms)

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        """Route an acknowledgment. Log, cross-zone and rumor pushes use separate sequence number ranges."""
        if ack.sequence >= LOG_SEQUENCE_BASE:
            self._log.handle_ack(sender, ack, now_ms)
        elif ack.sequence >= ZONE_SEQUENCE_BASE:
            self._cross_zone.handle_ack(sender, ack, now_ms)
        else:
            self._rumors.handle_ack(sender, ack, now_ms)

    def handle_route(self, sender: Address, message: RouteAsk | RouteAnswer, now_ms: int) -> None:
        """Handle the question whether this node can relay writes to a zone, or a peer's answer to it."""
        if isinstance(message, RouteAsk):
            self._cross_zone.handle_route_request(sender, message, now_ms)
        else:
            self._cross_zone.handle_route_response(sender, message, now_ms)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> bool:
        """Record a frame from ``sender``. Return True if it was being skipped as unreachable."""
        was_silent = self._log.handle_peer_activity(sender, now_ms)
        was_silent |= self._cross_zone.handle_peer_activity(sender, now_ms)
        return self._rumors.handle_peer_activity(sender, now_ms) or was_silent

    def handle_chunk_request(self, sender: Address, key: Key, now_ms: int) -> None:
        """Record that ``sender`` has requested a chunk of the large entry at ``key``."""
        self._rumors.handle_chunk_requested(sender, key, now_ms)
        self._cross_zone.handle_chunk_requested(sender, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        self._rumors.handle_send_failed(to, now_ms)
        self._cross_zone.handle_send_failed(to, now_ms)
        self._log.handle_send_failed(to, now_ms)
        self._expected_replays_ms.pop(to, None)

    # -- time

    def handle_timer(self, now_ms: int) -> None:
        self._deferred.handle_timer(now_ms)
        self._log.handle_timer(now_ms)
        self._rumors.handle_timer(now_ms)
        self._cross_zone.handle_timer(now_ms)

    def next_deadline_ms(self) -> int | None:
        deadlines_ms = (
            self._rumors.next_deadline_ms(),
            self._cross_zone.next_deadline_ms(),
            self._log.next_deadline_ms(),
            self._deferred.next_deadline_ms(),
        )
        return min([deadline_ms for deadline_ms in deadlines_ms if deadline_ms is not None], default=None)

    def check_invariants(self) -> None:
        self._rumors.check_invariants()
        self._cross_zone.check_invariants()
        self._log.check_invariants()
        self._deferred.check_invariants()

    def _gossip_with_zones(self, sender: Address, updates: Sequence[_Update], now_ms: int) -> None:
        """Gossip a peer's updates in a cluster that has live members in other zones."""
        peer = self._zones.find(sender)
        # An update from another zone has no source here, so that it spreads like a local write.
        source = sender if peer is None or peer.zone == self._zones.zone else None
        for key, digest, row in updates:
            superseded_dots = _superseded_dots_of(row, digest)
            self._rumors.make_hot(key, digest, source, now_ms, superseded_dots)
            self._cross_zone.record_replaced(key, superseded_dots)
            if peer is not None and not peer.supports_gateways:
                self._cross_zone.add(key, superseded_dots, now_ms, except_zone=peer.zone)

    def _gossip_deferred(self, sender: Address, updates: Sequence[_Update], now_ms: int) -> None:
        for key, digest, row in updates:
            self._rumors.make_hot(
                key, digest, sender, now_ms, _superseded_dots_of(row, digest), was_deferred=True
            )


def _is_replay(confirmation: DeliveryConfirmation) -> bool:
    """Return True for the marker of a replay. Its ``wait_ms`` varies: it says when more backlog is due."""
    return confirmation.members == NOT_ALL_REACHABLE and confirmation._replace(wait_ms=0) == REPLAY_MARKER


def _superseded_dots_of(row: StagedRow | None, digest: int) -> SupersededDots:
    """Return the superseded dots of ``row``, or none if its batch has replaced the version ``digest``."""
    return NO_SUPERSEDED_DOTS if row is None or row.digest != digest else row.superseded_dots


def _fingerprint(members: Sequence[Member]) -> int:
    """Hash a set of members. Addresses are included, because clones briefly share a replica ID."""
    names = sorted(f"{member.peer} {member.replica}" for member in members)
    fingerprint: int = xxh3_64_intdigest("\n".join(names).encode())
    return fingerprint
