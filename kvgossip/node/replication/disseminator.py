"""Chooses how each committed update reaches the other nodes: replication log, rumor or gateway.

**Replication log.** In a small cluster with one zone, the writer pushes each write to every peer from its
log.

The log sends every version, in order, so on a slow link its backlog would delay all later writes. Once some
peer has no room (``LogRoom``), the log therefore takes only small entries whose key is not in the backlog.
The others are *held* in a FIFO queue, where a new version of a key takes the place of the old one. They enter
the log as acknowledgments make room, or become rumors after ``HELD_MS_MAX``. A peer that is briefly short of
CPU time thus causes no gossip, which would cost it more.

All peers share the log, so holding an entry for one of them delays the others too. If only stragglers lack
room, whether because of their disk, their link or a freeze, held entries therefore become rumors at once.
Rumors have a queue for each peer, which keeps only the latest version of a key.

**Rumors.** Everything else spreads by rumor mongering: writes in other kinds of cluster (see
``handle_members``), large entries, and the updates received from peers, which the ``Forwarder`` passes on.

**Gateways.** Rumors stay within a zone. The writer also sends each write to one node in each other zone,
which gossips it there like a local write.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from kvgossip.config import BACKLOG_SINCE, Mechanism, RumorDirection, RumorTargets, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.model.member import Member
from kvgossip.model.version_lineage import NO_LINEAGE, VersionLineage
from kvgossip.node.membership.member_views import read_zone_map
from kvgossip.node.write_path.pending_batch import MergeJob, RumorOrigin, StagedRow
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.cross_zone.remote_zone import ZONE_SEQUENCE_BASE
from kvgossip.protocol.cross_zone.sender import ZoneSender
from kvgossip.protocol.cross_zone.zone_map import ZoneMap
from kvgossip.protocol.gossip.deferred_rumors import DeferredRumors
from kvgossip.protocol.gossip.log_replay import LOG_BYTES_MAX, IncomingReplays, is_replay_marker
from kvgossip.protocol.gossip.log_sender import LogPeer
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCE_BASE, ReplicationLog
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_rows import addresses
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.wire.messages import DeliveryConfirmation, InlineEntry, RouteAnswer, RouteAsk, RumorAnswer

HELD_MS_MAX = 1_000
HELD_BYTES_MAX = LOG_BYTES_MAX // 2
"""Beyond this size, or beyond ``rumors_hot_max`` entries, the oldest held entries become rumors early."""

# One feature level introduced both of these extensions.
WAIT_HINTS_SINCE = BACKLOG_SINCE
"""From this feature level on, a peer understands a replay push that says when the next one is due."""
PARALLEL_FETCHES_SINCE = BACKLOG_SINCE
"""From this feature level on, a peer can fetch several large entries at once without timing out."""

_new_named_tuple = tuple.__new__
"""Builds a named tuple without its Python-level constructor, which saves a call for every write."""


class _Held(NamedTuple):
    row: StagedRow
    size: int
    until_ms: int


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
        """``is_limited`` tells whether a bandwidth limit applies to catch-up traffic with a peer."""
        self._table = table
        self._tuning = tuning
        self._rumors = rumors
        self._cross_zone = cross_zone
        self._zones = ZoneMap()
        """The members by zone.

        It stays empty with ``RumorTargets.MAIL`` ("direct mail" in Demers et al.), where the writer sends to
        every peer regardless of zone, and no peer forwards.
        """
        self._log = ReplicationLog(tuning, outbox, start_number, is_limited)
        self._held: OrderedDict[Key, _Held] = OrderedDict()
        self._held_bytes = 0
        self._release_at_ms = 0
        """When the oldest held entry may have to become a rumor."""
        self._hold_nothing_until_ms = 0
        self._incoming_replays = IncomingReplays()
        self.forwarder = Forwarder(rumors, cross_zone, self._incoming_replays, tuning)
        self._deferred = self.forwarder.deferred
        # The log can stand in only for gossip that pushes, and that skips the peers known to have an update
        # (``INFORMED``).
        self._may_log = (
            tuning.mechanism is Mechanism.DEFAULT
            and tuning.rumor_targets is RumorTargets.INFORMED
            and tuning.rumor_direction is RumorDirection.PUSH
        )

    # -- queries

    @property
    def hot_count(self) -> int:
        """The number of updates that this node is still spreading as rumors."""
        # A local write is usually both a rumor and in the cross-zone queue, so those two are not added up.
        return max(self._rumors.hot_count, self._cross_zone.backlog_count)

    @property
    def log_queue_count(self) -> int:
        """The number of updates that the replication log is still sending, or that wait for room in it."""
        return self._log.hot_count + len(self._held)

    @property
    def unreplicated_count(self) -> int:
        """How many new versions no peer is known to have."""
        # A node that is alone in its zone has no rumor targets, so its cross-zone queue counts instead.
        cross_zone_only = 0 if self._zones.same_zone else self._cross_zone.backlog_count
        for_log = self._log.unreplicated_count + len(self._held)
        return self._rumors.unreplicated_count + for_log + cross_zone_only

    @property
    def suppressed_count(self) -> int:
        """How many deferred updates needed no gossip, because their writer confirmed their delivery."""
        return self._deferred.suppressed_count

    @property
    def has_dropped_updates(self) -> bool:
        """True if a full queue has dropped an update, which anti-entropy must then deliver."""
        return (
            self._rumors.was_dropped or bool(self._log.peers_to_sync) or bool(self._cross_zone.peers_to_sync)
        )

    def is_replaying_log(self, now_ms: int) -> bool:
        """True while a log backlog is being replayed to or from this node."""
        return self._incoming_replays.is_running(now_ms) or self._log.is_replaying(now_ms)

    def is_delivering(self, peer: Address, missing_count: int, now_ms: int) -> bool:
        """Return True while the entries that ``peer`` is missing are in transit over a slow link."""
        return self._log.is_delivering(peer, missing_count, now_ms)

    def counters(self) -> dict[str, int]:
        rumors, log = self._rumors, self._log
        return {
            "rumors_sent": rumors.delivery.sent_count + self._cross_zone.sent_count,
            "rumors_useful": rumors.useful_count + self._cross_zone.useful_count,
            "rumors_removed": rumors.removed_count,
            "rumors_spared": self._deferred.suppressed_count,
            "log_entries_sent": log.sent_count,
            "log_entries_useful": log.useful_count,
        }

    # -- updates

    def handle_written(self, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Disseminate the rows of a committed batch that local clients wrote.

        Such a row may also include a peer's change to the same key, merged in the same batch. Rows that only
        peers changed are left to the forwarder. A row without data was removed from the store, which is
        not replicated.
        """
        rumors, small_bytes_max = self._rumors, self._tuning.rumor_inline_bytes_max
        has_log, has_rumors = self._log.has_peers, bool(rumors.hot_count)
        if not has_log and not self._table.peers:
            return  # a single node: peers that join later get the rows by anti-entropy
        entries: list[InlineEntry] = []
        superseded: dict[int, tuple[Dot, ...]] = {}
        held, room = self._held, self._log.room(now_ms)
        free_bytes, entry_bytes_max = room.free_bytes, max(room.entry_bytes_max, small_bytes_max)
        for key, row in rows.items():
            if not row.is_local_write or row.data is None:
                continue
            size = len(row.data)
            earlier = held.get(key) if held else None
            if earlier is not None:
                row = replace(row, superseded=row.lineage.replacing(earlier.row.lineage).superseded)
            # A key that is still spreading as a rumor stays one: the new version takes over that rumor.
            if not has_log or size > entry_bytes_max or (has_rumors and rumors.is_hot(key)):
                self._gossip(key, row, now_ms)
            elif (free_bytes > 0 and not held) or (
                size <= small_bytes_max and not self._log.is_in_backlog(key, room)
            ):
                if row.superseded:
                    superseded[len(entries)] = row.superseded
                entries.append(_new_named_tuple(InlineEntry, (key, row.data)))
                free_bytes -= size
            else:
                held[key] = _Held(row, size, now_ms + HELD_MS_MAX if earlier is None else earlier.until_ms)
                self._held_bytes += size if earlier is None else size - earlier.size
                continue
            if earlier is not None:
                self._held_bytes -= held.pop(key).size
        if entries:
            self._log.add(entries, superseded, now_ms)
        self._release_held(now_ms)

    def repair_dropped(self, scheduler: ExchangeScheduler, now_ms: int) -> None:
        """Request anti-entropy with the peers for which updates were dropped."""
        if self._rumors.take_dropped():
            scheduler.request_each(now_ms)
        for peer in (*self._log.take_peers_to_sync(), *self._cross_zone.take_peers_to_sync()):
            scheduler.request(peer, now_ms)

    def flush_now(self, now_ms: int) -> None:
        """Send everything at once, because this node is about to leave."""
        self._stop_holding(now_ms)
        self._deferred.forward_all(now_ms)
        self._rumors.flush_now(now_ms)
        self._cross_zone.flush_now(now_ms)
        self._log.flush_now(now_ms)

    def skip_batching_delay(self, now_ms: int) -> None:
        """Send the log without further delay, because a client is waiting for acknowledgments."""
        self._stop_holding(now_ms)
        self._log.end_pause(now_ms)

    # -- peers

    def handle_members(self, now_ms: int) -> None:
        """Recompute the targets after the live members or this node's identity have changed.

        The log is used only in a single zone with at most ``own_fanout`` live peers.
        """
        if self._tuning.mechanism is Mechanism.ANTI_ENTROPY:
            return  # without targets, every rumor ends in its first round
        table = self._table
        live = list(table.live())
        targets = addresses(live)
        if self._tuning.rumor_targets is not RumorTargets.MAIL:
            self._zones = read_zone_map(table)
            self._cross_zone.set_map(self._zones, now_ms)
        other_zones = self._zones.other_zones
        self._rumors.set_targets([peer.address for peer in self._zones.same_zone] if other_zones else targets)
        live_members = [peer.member for peer in live]
        self._rumors.delivery.serial_peers = _serial_fetchers(live_members)
        self.forwarder.set_peers(self._zones, live_count=len(targets))
        is_small_single_zone = not other_zones and len(targets) <= self._tuning.own_fanout
        if self._may_log and is_small_single_zone:
            self._set_log_peers(live_members, now_ms)
        else:
            self._deferred.disable()
            self._log.close(now_ms)
        self._release_held(now_ms)

    def handle_log_confirmation(
        self, sender: Address, confirmation: DeliveryConfirmation, now_ms: int
    ) -> None:
        """Handle the progress report that comes with a push from the log of ``sender``.

        A replay reports when its next push is due. Any other push reports which writes all peers have.
        """
        if is_replay_marker(confirmation):
            self._incoming_replays.expect_next_push(sender, confirmation.wait_ms, now_ms)
        elif not self._table.has_changes:
            # No membership change is pending, so this node's hash of the live members is current. Only then
            # can it show that the sender means the same by "all peers".
            self._deferred.handle_confirmation(sender, confirmation, now_ms)

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        """Route an acknowledgment. Log, cross-zone and rumor pushes use separate sequence number ranges."""
        if ack.sequence >= LOG_SEQUENCE_BASE:
            self._log.handle_ack(sender, ack, now_ms)
            self._release_held(now_ms)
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
        """Record a frame from ``sender``. Return True if gossip had been skipping it as unreachable."""
        if self._rumors.delivery.has_missed_many(sender):
            self._log.expect_other_replays(now_ms)
        was_silent = self._log.handle_peer_activity(sender, now_ms)
        was_silent |= self._cross_zone.handle_peer_activity(sender, now_ms)
        return self._rumors.handle_peer_activity(sender, now_ms) or was_silent

    def handle_chunk_request(self, sender: Address, key: Key, now_ms: int) -> None:
        self._rumors.delivery.handle_chunk_requested(sender, key, now_ms)
        self._cross_zone.handle_chunk_requested(sender, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        self._rumors.delivery.handle_send_failed(to, now_ms)
        self._cross_zone.handle_send_failed(to, now_ms)
        self._log.handle_send_failed(to, now_ms)
        self._incoming_replays.handle_disconnected(to)

    # -- time

    def handle_timer(self, now_ms: int) -> None:
        self._deferred.handle_timer(now_ms)
        self._release_held(now_ms)
        self._log.handle_timer(now_ms)
        self._rumors.handle_timer(now_ms)
        self._cross_zone.handle_timer(now_ms)

    def next_deadline_ms(self) -> int | None:
        deadlines_ms = (
            self._rumors.next_deadline_ms(),
            self._cross_zone.next_deadline_ms(),
            self._log.next_deadline_ms(),
            self._deferred.next_deadline_ms(),
            self._release_at_ms if self._held else None,
        )
        return min([deadline_ms for deadline_ms in deadlines_ms if deadline_ms is not None], default=None)

    def check_invariants(self) -> None:
        self._rumors.check_invariants()
        self._cross_zone.check_invariants()
        self._log.check_invariants()
        self._deferred.check_invariants()
        assert self._held_bytes == sum(held.size for held in self._held.values()) <= HELD_BYTES_MAX
        assert len(self._held) <= self._tuning.rumors_hot_max

    # -- private

    def _gossip(self, key: Key, row: StagedRow, now_ms: int, *, was_held: bool = False) -> None:
        assert row.digest is not None
        lineage = row.lineage
        self._rumors.make_hot(key, row.digest, None, now_ms, lineage, was_deferred=was_held)
        self._cross_zone.add(key, lineage, now_ms)

    def _stop_holding(self, now_ms: int) -> None:
        """Release the held entries, and hold none of the writes that are being committed."""
        self._hold_nothing_until_ms = now_ms + self._tuning.rumor_interval_ms
        self._release_held(now_ms)

    def _release_held(self, now_ms: int) -> None:
        """Move held entries to the log as far as it has room, and gossip those that can wait no longer."""
        if not self._held:
            return
        free_bytes, entry_bytes_max, _ = self._log.room(now_ms)
        patience_ms = self._log.patience_ms(now_ms)
        may_hold = entry_bytes_max > 0 and patience_ms != 0 and now_ms >= self._hold_nothing_until_ms
        entries: list[InlineEntry] = []
        superseded: dict[int, tuple[Dot, ...]] = {}
        while self._held:
            key, (row, size, until_ms) = next(iter(self._held.items()))
            is_full = self._held_bytes > HELD_BYTES_MAX or len(self._held) > self._tuning.rumors_hot_max
            if free_bytes > 0 and size <= entry_bytes_max:
                assert row.data is not None
                if row.superseded:
                    superseded[len(entries)] = row.superseded
                entries.append(InlineEntry(key, row.data))
                free_bytes -= size
            elif free_bytes <= 0 and may_hold and now_ms < until_ms and not is_full:
                self._release_at_ms = min(until_ms, now_ms + (patience_ms or HELD_MS_MAX))
                break
            else:
                self._gossip(key, row, now_ms, was_held=True)
            self._held_bytes -= self._held.pop(key).size
        if entries:
            self._log.add(entries, superseded, now_ms)

    def _set_log_peers(self, live: list[Member], now_ms: int) -> None:
        """Make the replication log push to the ``live`` peers, and tell it which members are down."""
        local_member = self._table.local_member
        peers = _log_peers(local_member, live)
        down = _down_replicas(self._table, live)
        fingerprint = _members_fingerprint([local_member, *live])
        self._deferred.members_fingerprint = fingerprint
        self._log.unable_to_store = {
            member.peer for member in live if causes(member.troubles, Reaction.CANNOT_STORE)
        }
        self._log.set_peers(peers, down=down, members=fingerprint, now_ms=now_ms)


# -- updates from peers


_Update = tuple[Key, int, StagedRow | None]
"""A key, the digest of its version, and the row that was committed for the key."""


class Forwarder:
    """Passes on the updates that this node has received from a peer and committed.

    By default, each update becomes a rumor. There are three special cases:

    * **Defer.** If A pushes its writes to both B and C from its log, gossip from B to C would usually be
    redundant. B gossips a write only if no later push confirms it in time.
    * **Skip.** A replay resends the part of a log that only this node has missed, so it is not forwarded.
    * **Relay.** A sender that cannot reach another zone asks this node to forward its writes there.
    """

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
        """Pass on the updates of ``job``. ``rows`` is the whole batch in which they were committed."""
        origin = job.origin
        if isinstance(origin, RumorOrigin) and origin.confirmation is not None:  # from the sender's log
            header = origin.confirmation
            if is_replay_marker(header):
                if job.updates:  # anti-entropy waits for a replay, or it would fetch the same writes
                    self._incoming_replays.record_merged(now_ms)
                return
            sender_reaches_all_peers = self.deferred.matches_membership(header)
            if sender_reaches_all_peers:
                updates, is_sender_the_only_peer = _peer_updates(job, rows), self._live_count <= 1
                if updates and not is_sender_the_only_peer:
                    # The push ends at this position of the log. ``was_new`` has a flag for every entry.
                    start, end = origin.sequence - len(job.was_new), origin.sequence
                    self.deferred.defer(job.sender, updates, header, start=start, end=end, now_ms=now_ms)
                return
        updates = _peer_updates(job, rows)
        if self._zones.other_zones:
            self._gossip_with_zones(job.sender, updates, now_ms)
            if isinstance(origin, RumorOrigin) and origin.relay_to:
                self._relay(job.sender, origin, updates, now_ms)
        else:
            for key, digest, row in updates:
                self._rumors.make_hot(key, digest, job.sender, now_ms, _lineage_of(row, digest))

    def _relay(self, sender: Address, push: RumorOrigin, updates: Sequence[_Update], now_ms: int) -> None:
        """Forward every key of a push to the zones that it names, even keys that were not new here."""
        lineage_by_key = {key: _lineage_of(row, digest) for key, digest, row in updates}
        relayed = [(key, lineage_by_key.get(key, NO_LINEAGE)) for key in push.relayed_keys]
        self._cross_zone.forward(sender, push.relay_to, relayed, now_ms)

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


# -- peers from the member table


def _serial_fetchers(live: Sequence[Member]) -> set[Address]:
    """Return the peers that must be offered one large entry at a time (release 0.3.0 and earlier)."""
    return {member.peer for member in live if member.features < PARALLEL_FETCHES_SINCE}


def _log_peers(local_member: Member, live: Sequence[Member]) -> list[LogPeer]:
    """Return the peers to which the replication log pushes, one per address.

    A node that was wiped rejoins with a new replica ID, so two live members can briefly share an address.
    Sorting makes the choice between them deterministic.
    """
    by_address: dict[Address, LogPeer] = {}
    for member in sorted(live, key=lambda member: (member.peer, member.replica)):
        address = member.peer
        # A member at this node's own address is its predecessor, whose data directory was deleted.
        if address != local_member.peer:
            supports_wait_hint = member.features >= WAIT_HINTS_SINCE
            by_address[address] = LogPeer(address, member.replica, supports_wait_hint)
    return list(by_address.values())


def _down_replicas(table: MemberTable, live: Sequence[Member]) -> list[ReplicaId]:
    """Return the members that are expected to return. The log retains the writes that they miss."""
    live_ids = {member.replica for member in live}
    expected_ids = [peer.member.replica for peer in table.expected_members()]
    return [replica for replica in expected_ids if replica not in live_ids]


def _members_fingerprint(members: Sequence[Member]) -> int:
    """Hash a set of members, so that two nodes can check that "all peers" means the same to both.

    Addresses are included, because a node started from a copy of another's data directory briefly shares its
    replica ID.
    """
    names = sorted(f"{member.peer} {member.replica}" for member in members)
    fingerprint: int = xxh3_64_intdigest("\n".join(names).encode())
    return fingerprint
