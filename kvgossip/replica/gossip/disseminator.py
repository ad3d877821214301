"""Chooses how each committed update reaches the other nodes: in a batch, by key, or pushed to another zone.

**Within a zone,** a write joins a batch, which spreads as one rumor. It becomes a
single-key rumor instead if it is large, or if the peers have no room for it (``write_queue.py``). Without a
ring (``uses_ring``), every write does.

**Between zones,** the writer sends each write to one node in each other zone, which spreads it there like a
local write. An inner node leaves that to its zone's border.

``forwarder.py`` passes on the updates that come from peers.
"""

from collections.abc import Callable, Mapping, Sequence

from xxhash import xxh3_64_intdigest

from kvgossip.config import Mechanism, RumorTargets, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import Address, Key, StartNumber
from kvgossip.model.member import Member
from kvgossip.replica.component import Component
from kvgossip.replica.gossip.batch_origin import BatchOrigin
from kvgossip.replica.gossip.batch_rumors import BatchRumors
from kvgossip.replica.gossip.forwarder import CommittedState, Forwarder
from kvgossip.replica.gossip.ring import peers_after
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.gossip.write_queue import WriteQueue, flows_of_commit
from kvgossip.replica.gossip.zone_writes import PushedWrite, ZoneWrites
from kvgossip.replica.gossip.zones.sender import ZoneSender
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.membership.member_views import read_zone_map
from kvgossip.replica.membership.swim.member_rows import addresses
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.membership.zone_map import ZoneMap
from kvgossip.replica.writes.pending_batch import MergeJob, StagedRow
from kvgossip.wire.messages import (
    RouteAnswer,
    RouteAsk,
    RumorAnswer,
    RumorConfirmation,
    RumorFeedback,
)
from kvgossip.wire.push_kinds import (
    ZONE_KINDS,
    PushKind,
    push_kind,
)


class Disseminator(Component):
    """Coordinates a node's batches, single-key rumors and cross-zone sender."""

    def __init__(
        self,
        table: MemberTable,
        batches: BatchRumors,
        rumors: RumorMonger,
        cross_zone: ZoneSender,
        tuning: Tuning,
        start_number: StartNumber,
        committed: CommittedState,
        *,
        request_exchange: Callable[[Address, int], None],
        request_all_exchanges: Callable[[int], None],
    ) -> None:
        self._request_exchange, self._request_all_exchanges = request_exchange, request_all_exchanges
        self._table = table
        self._tuning = tuning
        self._rumors = rumors
        self._cross_zone = cross_zone
        self._zones = ZoneMap()
        """The members by zone.

        It stays empty with ``RumorTargets.MAIL`` ("direct mail" in Demers et al.), where the writer sends to
        every peer regardless of zone, and no peer forwards.
        """
        self._batches = batches
        process_id = xxh3_64_intdigest(table.local_member.peer.encode(), start_number)
        self._origin = BatchOrigin(tuning, batches, process_id)
        self._queue = WriteQueue(tuning, self._origin, rumors, committed.read_version)
        self._writes = ZoneWrites(tuning, self._queue, self._origin, rumors)
        self._senders_to_sync: list[Address] = []
        self._forwarder = Forwarder(
            tuning,
            writes=self._writes,
            batches=batches,
            origin=self._origin,
            rumors=rumors,
            cross_zone=cross_zone,
            committed=committed,
        )

    # -- queries

    @property
    def hot_count(self) -> int:
        """The number of updates that this node is still spreading as rumors."""
        unsent_count = self._origin.unsent_count + self._queue.held_count
        # A local write is usually both a rumor and in the cross-zone queue, so those two are not added up.
        return max(
            self._rumors.hot_count + self._batches.hot_count + unsent_count, self._cross_zone.backlog_count
        )

    @property
    def unreplicated_count(self) -> int:
        """How many new versions no peer is known to have."""
        # A node that is alone in its zone has no rumor targets, so its cross-zone queue counts instead.
        cross_zone_only = 0 if self._zones.same_zone else self._cross_zone.backlog_count
        unsent_count = self._origin.unsent_count + self._queue.held_count + cross_zone_only
        return unsent_count + self._batches.unreplicated_count + self._rumors.unreplicated_count

    @property
    def suppressed_count(self) -> int:
        """How many updates needed no more gossip, because their writer confirmed their delivery."""
        return self._batches.confirmed_count

    def has_work(self) -> bool:
        """True if a full queue has dropped an update, which anti-entropy must then deliver."""
        return self._rumors.was_dropped or bool(self._cross_zone.peers_to_sync or self._senders_to_sync)

    def is_delivering(self, peer: Address, missing_count: int, now_ms: int) -> bool:
        """Return True while an exchange with ``peer`` would send entries that are already on their way."""
        if self._batches.inbox.is_fetching(now_ms):
            return True
        return self._writes.is_sending_burst(peer, missing_count=missing_count, now_ms=now_ms)

    def find_pushed(self, last: Dot, first_counter: int) -> PushedWrite | None:
        """Return to whom this node is pushing some writes of the latest commit, if that is known."""
        has_next_hop = not self._batches.peers.is_small_zone
        return self._writes.find_latest(last, first_counter, has_next_hop=has_next_hop)

    def counters(self) -> dict[str, int]:
        rumors, batches = self._rumors, self._batches
        return {
            "rumors_sent": rumors.delivery.sent_count
            + batches.peers.sent_count
            + self._cross_zone.sent_count,
            "rumors_useful": rumors.useful_count + batches.useful_count + self._cross_zone.useful_count,
            "rumors_removed": rumors.removed_count + batches.removed_count,
            "rumors_spared": self.suppressed_count,
        }

    # -- updates

    def handle_written(self, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Disseminate the rows of a committed batch that local clients wrote.

        Such a row may also include a peer's change to the same key, merged in the same batch. Rows that only
        peers changed are left to the forwarder. A row without data was removed from the store, which is
        not replicated.
        """
        if not self._table.peers:
            return  # a single node: peers that join later get the rows by anti-entropy
        written = [row for row in rows.values() if row.is_local_write and row.data is not None]
        if written:
            self._writes.add(written, now_ms)
        if self._cross_zone.has_destinations:
            flows = flows_of_commit(written)
            for row in written:
                size, flow = len(row.data or b""), flows[row.key]
                self._cross_zone.add(row.key, row.lineage, now_ms, size_hint=size, flow=flow)

    def finish_commit(self, jobs: Sequence[MergeJob], rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Pass on the updates that ``jobs`` have stored in ``rows``, and send whatever need not wait."""
        if jobs:
            self._forwarder.handle_merged(jobs, rows, now_ms)
        self._cross_zone.send_due(now_ms)
        self._origin.send_due(now_ms)
        self._rumors.send_due(now_ms)

    def handle_dots_dropped(self, sender: Address) -> None:
        """Arrange to adopt the clock of a peer whose pushes came too far out of order for the node clock."""
        self._senders_to_sync.append(sender)

    def react(self, now: Now) -> None:
        """Request anti-entropy with the peers for which updates were dropped."""
        if self._rumors.take_dropped():
            self._request_all_exchanges(now.monotonic_ms)
        senders, self._senders_to_sync = self._senders_to_sync, []
        for peer in (*senders, *self._cross_zone.take_peers_to_sync()):
            self._request_exchange(peer, now.monotonic_ms)

    def flush_now(self, now_ms: int) -> None:
        """Send everything at once, because this node is about to leave."""
        self._origin.flush_now(now_ms)
        self._queue.begin_handover(now_ms)
        self._rumors.delivery.begin_handover(now_ms)
        self._rumors.flush_now(now_ms)
        self._cross_zone.flush_now(now_ms)

    def skip_batching_delay(self, now_ms: int) -> None:
        """Send the writes without further delay, because a client is waiting for acknowledgments."""
        self._queue.stop_holding(now_ms)
        self._origin.end_pause(now_ms)

    # -- peers

    def handle_members(self, now_ms: int, zones: ZoneMap | None = None) -> None:
        """Recompute the targets after the live members or this node's identity have changed."""
        if self._tuning.mechanism is Mechanism.ANTI_ENTROPY:
            return  # without targets, every rumor ends in its first round
        table = self._table
        live = list(table.live())
        targets = addresses(live)
        if self._tuning.rumor_targets is not RumorTargets.MAIL:
            self._zones = zones or read_zone_map(table)
            self._cross_zone.set_map(self._zones, table.local_member.peer, now_ms)
        if self._zones.other_zones or self._zones.large_zones:
            targets = [peer.address for peer in self._zones.same_zone]
        self._forwarder.zones = self._zones
        self._set_ring([peer.member for peer in live], targets)
        self._queue.release_held(now_ms)

    def _set_ring(self, live: Sequence[Member], targets: Sequence[Address]) -> None:
        local = self._table.local_member
        zone = [member for member in live if member.zone == local.zone]
        # A wiped node rejoins with a new replica ID, so two live members can briefly share an address.
        replicas = {member.peer: member.replica for member in sorted(zone, key=lambda each: each.replica)}
        unable_to_store = {
            member.peer
            for member in zone
            if member.health_problems and causes(member.health_problems, Reaction.CANNOT_STORE)
        }
        successors = peers_after(local.peer, replicas.keys() - unable_to_store)
        self._rumors.set_targets(targets, successors if self._rumors.uses_ring else ())
        self._origin.is_enabled = self._rumors.uses_ring
        self._batches.set_members(
            local.peer,
            {member.peer: replicas[member.peer] for member in zone},
            fingerprint=_fingerprint([local, *zone]),
            unable_to_store=unable_to_store,
        )

    def handle_feedback(self, sender: Address, feedback: RumorFeedback, now_ms: int) -> None:
        self._batches.handle_feedback(sender, feedback, now_ms)
        self._queue.release_held(now_ms)

    def handle_confirmation(self, confirmation: RumorConfirmation) -> None:
        if not self._table.has_changes:  # or else this node's hash of the members is outdated
            self._batches.handle_confirmation(confirmation)

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        """Route an acknowledgment to the component that sent the push."""
        kind = push_kind(ack.sequence)
        if kind is PushKind.BATCH:
            self._batches.handle_ack(sender, ack, now_ms)
            self._origin.handle_delivered(now_ms)
            self._queue.release_held(now_ms)
        elif kind in ZONE_KINDS:
            self._cross_zone.handle_ack(sender, ack, now_ms)
        else:
            self._rumors.handle_ack(sender, ack, now_ms)

    def handle_early_ack(self, sender: Address, sequences: Sequence[int], now_ms: int) -> None:
        """Send more, because these pushes have left the link. Each sender knows its own numbers."""
        if (link := self._batches.peers.links.get(sender)) is not None:
            link.handle_early_ack(sequences, now_ms)
        self._queue.release_held(now_ms)
        self._cross_zone.handle_early_ack(sender, sequences, now_ms)
        self._rumors.delivery.handle_early_ack(sender, sequences, now_ms)

    def handle_route(self, sender: Address, message: RouteAsk | RouteAnswer, now_ms: int) -> None:
        """Handle the question whether this node can relay writes to a zone, or a peer's answer to it."""
        if isinstance(message, RouteAsk):
            self._cross_zone.handle_route_request(sender, message, now_ms)
        else:
            self._cross_zone.handle_route_response(sender, message, now_ms)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> bool:
        """Record a frame from ``sender``. Return True if gossip had been skipping it as unreachable."""
        was_silent = self._batches.handle_peer_activity(sender, now_ms)
        was_silent |= self._cross_zone.handle_peer_activity(sender, now_ms)
        return self._rumors.handle_peer_activity(sender, now_ms) or was_silent

    def handle_chunk_request(self, sender: Address, key: Key, now_ms: int) -> None:
        self._rumors.delivery.handle_chunk_requested(sender, key, now_ms)
        self._cross_zone.handle_chunk_requested(sender, now_ms)

    def handle_reconnected(self, to: Address, now_ms: int) -> None:
        self._batches.handle_reconnected(to, now_ms)
        self._rumors.delivery.handle_reconnected(to, now_ms)
        self._cross_zone.handle_reconnected(to, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        self._batches.handle_send_failed(to, now_ms)
        self._rumors.delivery.handle_send_failed(to, now_ms)
        self._cross_zone.handle_send_failed(to, now_ms)

    # -- time

    def handle_timer(self, now: Now) -> None:
        now_ms = now.monotonic_ms
        self._queue.release_held(now_ms)
        self._origin.send_due(now_ms)
        self._batches.handle_timer(now_ms)
        self._rumors.handle_timer(now_ms)
        self._cross_zone.handle_timer(now_ms)

    def next_deadline_ms(self) -> int | None:
        deadlines_ms = (
            self._rumors.next_deadline_ms(),
            self._cross_zone.next_deadline_ms(),
            self._queue.next_deadline_ms(),
            self._origin.send_at_ms,
            *self._batches.deadlines_ms(),
        )
        return min([deadline_ms for deadline_ms in deadlines_ms if deadline_ms is not None], default=None)

    def check_invariants(self) -> None:
        self._queue.check_invariants()
        self._origin.check_invariants()
        self._batches.check_invariants()
        self._rumors.check_invariants()
        self._cross_zone.check_invariants()


def _fingerprint(live: Sequence[Member]) -> int:
    """Hash the live members, so that two nodes can check that "all peers" means the same to both.

    Addresses are included, because a node started from a copy of another's data directory briefly shares its
    replica ID.
    """
    names = sorted(f"{member.peer} {member.replica}" for member in live)
    fingerprint: int = xxh3_64_intdigest("\n".join(names).encode())
    return fingerprint
