"""Runs a node's anti-entropy exchanges, and decides whether one may open, transfer entries and continue.

A node initiates one exchange at a time, and responds to several. One that can no longer write still responds
from its committed state, but initiates nothing. An initiator whose exchange is declined retries later.

If the GC horizons of two nodes differ, the one with the older horizon may still store deleted values. It must
therefore be the initiator and declare that it ``is_behind``, so that the responder checks each entry for
stale data. Both nodes can be behind, each lacking the other's deletes. They must know the same *latest*
horizon throughout the exchange (``gc/horizon_state.py``).

Declining also saves bandwidth after an outage. A returning node C could get the same entries twice:

* From two exchanges. While C is receiving from A, its repair with B therefore waits. The exception is that B
  may start a full-speed exchange while the one that C opened with A is slowed by a bandwidth limit.
* From an exchange and from A's pushes. While those are delivering what C lacks, or C is waiting for batches
  that it has requested, exchanges are postponed.

During a GC pass, an exchange would mostly transfer tombstones that the receiver discards. In a long pass, the
node therefore initiates one only if it has missed writes, and accepts one only if the node clocks differ.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Protocol

from kvgossip.errors import CorruptRowError
from kvgossip.model.ids import Address, Key
from kvgossip.replica.chunks.server import ChunkServer
from kvgossip.replica.component import Component
from kvgossip.replica.flow_control.repair_limits import RepairLimits
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.identity import NodeProfile
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.member_views import as_zone_member
from kvgossip.replica.membership.peer_registry import PeerRegistry, has_full_disk
from kvgossip.replica.merging.merger import Merger
from kvgossip.replica.repair.delta_transfer import DeltaState
from kvgossip.replica.repair.exchange_merges import ExchangeMerges
from kvgossip.replica.repair.initiator import Exchange
from kvgossip.replica.repair.repair_log import RepairLog
from kvgossip.replica.repair.repair_phase import ExchangeSnapshot
from kvgossip.replica.repair.responder import ExchangeResponder
from kvgossip.replica.repair.scheduler import JOIN_EXCHANGES_MAX, ExchangeScheduler
from kvgossip.replica.repair.zones.router import ZoneRouter
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store
from kvgossip.wire import messages

GC_EXCHANGE_GAP_MS = 2_000
"""During a GC pass, a peer must wait this long after one exchange before this node accepts its next."""


class ExchangeHost(Protocol):
    """The rest of the node, which knows whether an exchange is needed now and acts on its outcome."""

    def has_missed_writes(self, now_ms: int) -> bool:
        """Return True if a peer's node clock has shown writes that this node lacks."""

    def awaits_collection(self, now_ms: int, needs_repair: Callable[[], bool]) -> bool:
        """Return True during a tombstone GC pass. A long pass makes an exception if ``needs_repair``."""

    def awaits_snapshot(self) -> bool:
        """Return True while a snapshot transfer to this node is running or about to begin."""

    def is_gossip_delivering(self, peer: Address, missing_count: int, now_ms: int) -> bool:
        """Return True while an exchange with ``peer`` would send entries that are already on their way.

        ``missing_count`` is a lower bound on the number of rows that the peer lacks.
        """

    def handle_synced(self, peer: Address, at_ms: int, initiated: Exchange | None) -> None:
        """Record that this node has everything that ``peer`` had at ``at_ms``.

        ``initiated`` is the exchange, if this node was its initiator.
        """


class AntiEntropy(Component):
    is_writer = True

    def __init__(
        self,
        host: ExchangeHost,
        profile: NodeProfile,
        store: Store,
        group_commit: GroupCommit,
        *,
        admission: Admission,
        horizon_state: GcHorizonState,
        peers: PeerRegistry,
        chunk_server: ChunkServer,
        merger: Merger,
        limits: RepairLimits,
        outbox: Outbox,
        effects: EffectQueue,
        rng: Random,
        now_ms: int,
    ) -> None:
        """``host`` may still be under construction, so this must not call it."""
        self._host, self._store, self._group_commit = host, store, group_commit
        self._admission, self._horizon_state = admission, horizon_state
        self._peers, self._table, self._limits = peers, peers.membership.table, limits
        self._outbox, self._effects, self._rng = outbox, effects, rng
        self._tuning = tuning = profile.tuning
        self._load = partial(chunk_server.load_many, inline_bytes_max=tuning.inline_bytes_max)
        self._delta_state = DeltaState(lambda: group_commit.omissions, dots_min=profile.delta_dots_min)
        self._horizon_id, self._latest_id = horizon_state.effective_id, horizon_state.latest.id
        """The IDs of the GC horizons under which the running exchanges started."""
        self._repair_log = RepairLog(effects.log)
        self._responder = ExchangeResponder(
            store=store,
            load=self._load,
            read_clock=lambda: (group_commit.committed_clock, group_commit.committed_clock_hash),
            tuning=tuning,
            outbox=outbox,
            has_full_disk=partial(has_full_disk, peers),
            delta_state=self._delta_state,
            on_ended=self._repair_log.record,
        )
        self.zone_router: ZoneRouter = ZoneRouter(
            tuning,
            rng,
            outbox,
            lambda: as_zone_member(self._table.local_member),
            lambda peer, at_ms: self.scheduler.request_at(peer, at_ms),
        )
        self.scheduler: ExchangeScheduler = ExchangeScheduler(
            tuning,
            rng,
            self._open,
            self._is_busy,
            self._handle_synced,
            now_ms,
            self.zone_router,
            self._repair_log.record,
        )
        self.merges: ExchangeMerges = ExchangeMerges(
            self.scheduler,
            self._responder,
            self.zone_router,
            merger=merger,
            group_commit=group_commit,
            horizon_state=horizon_state,
            admission=admission,
            outbox=outbox,
            gossiped_entries_max=tuning.hot_after_exchange_max,
        )

    def is_repairing(self, now_ms: int) -> bool:
        """Return True while an exchange in either role may be delivering entries to this node."""
        exchange = self.scheduler.current
        return (exchange is not None and exchange.is_receiving) or self._responder.sessions.is_receiving(
            now_ms
        )

    def handle_absent_count(self, absent_count: int, peer_count: int, now_ms: int) -> None:
        """Record how many peers are suspect or down.

        If they are many, nearly every node is among those that sync with one of them when they return.
        """
        is_large = absent_count > max(JOIN_EXCHANGES_MAX, peer_count // 4)
        self.merges.handle_partition(is_large=is_large, now_ms=now_ms)

    def handle_peer_alive(self, peer: Address, now_ms: int, *, is_needed: bool = False) -> None:
        self._repair_log.handle_peer_returned(now_ms)
        goes_first = self._table.local_member.peer < peer
        self.scheduler.request_after_join(peer, now_ms, goes_first=goes_first, is_needed=is_needed)

    def handle_peer_reachable(self, peer: Address, now_ms: int) -> None:
        """Sync with a peer that gossip has been skipping, although it was never declared down."""
        self._repair_log.handle_peer_returned(now_ms)
        self.scheduler.request(peer, now_ms)

    # -- messages

    def receive(self, sender: Address, message: messages.ExchangeMessage, now: Now) -> None:
        """Handle an anti-entropy message.

        Raises ``RemoteError`` or ``CorruptRowError``. Either one ends the message's session.
        """
        self._abort_if_horizon_changed()
        match message:
            case messages.ExchangeOpen():
                self._handle_open(sender, message, now.monotonic_ms)
            case (
                messages.Compare()
                | messages.Fetch()
                | messages.Give()
                | messages.ClockShare()
                | messages.DeltaOpen()
            ):
                self.merges.handle_request(sender, message, self._latest_id, now)
            case messages.ExchangeOpened():
                self._handle_opened(sender, message, now.monotonic_ms)
            case messages.ExchangeOver():
                exchange = self.scheduler.find_session(sender, message.session)
                if exchange is not None:
                    exchange.handle_closed(is_busy=message.is_busy)
                else:
                    self._responder.sessions.handle_closed(sender, message.session)
            case (
                messages.Compared()
                | messages.Fetched()
                | messages.Given()
                | messages.ClockShared()
                | messages.DeltaOpened()
            ):
                self.merges.handle_response(sender, message, self._latest_id, now)

    def handle_early_ack(self, sender: Address, ack: messages.EarlyAck, now_ms: int) -> None:
        self._abort_if_horizon_changed()
        if exchange := self.scheduler.find_session(sender, ack.session):
            exchange.handle_early_ack(ack.sequences, now_ms)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> None:
        if exchange := self.scheduler.exchange_with(sender):
            exchange.handle_peer_activity(now_ms)

    def handle_chunk_request(self, sender: Address, key: Key, now_ms: int) -> None:
        """Record that ``sender`` is fetching the large entry at ``key``, so its exchange has not stalled."""
        if exchange := self.scheduler.exchange_with(sender):
            exchange.handle_chunk_requested(key, now_ms)

    def handle_connected(self, to: Address, now_ms: int) -> None:
        if exchange := self.scheduler.exchange_with(to):
            exchange.handle_connected(now_ms)

    def handle_reconnected(self, to: Address, now_ms: int) -> None:
        if exchange := self.scheduler.exchange_with(to):
            exchange.handle_reconnected(now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """Give up half-open exchanges with ``to`` in both roles, so that they do not block other peers."""
        self._responder.sessions.handle_send_failed(to, now_ms)
        if exchange := self.scheduler.exchange_with(to):
            exchange.handle_send_failed()

    def handle_peer_restart(self, sender: Address) -> None:
        """End all exchanges with ``sender``, which has restarted or been replaced by another replica."""
        self._responder.sessions.forget_peer(sender)
        self.scheduler.peer_clocks.forget(sender)
        exchange = self.scheduler.exchange_with(sender)
        # An exchange that is still opening has learned nothing from the old process, so it can continue.
        if exchange is not None and exchange.has_started:
            exchange.abort()

    def handle_left(self, peer: Address) -> None:
        """End the sessions that a departed peer initiated, so that they do not block other peers."""
        self._responder.sessions.forget_peer(peer)

    def handle_timer(self, now: Now) -> None:
        self._responder.sessions.handle_timer(now.monotonic_ms)
        if self._admission.is_closed:
            return
        if exchange := self.scheduler.current:
            try:
                exchange.resume(now.monotonic_ms)  # sends the requests that the bandwidth limit held back
            except CorruptRowError as error:
                self._effects.log_corrupt_row(error, peer=exchange.peer)
        self.zone_router.handle_timer(now.monotonic_ms)
        self.scheduler.run_due(now.monotonic_ms)

    def next_deadline_ms(self) -> int | None:
        responder_ms = self._responder.sessions.next_deadline_ms()
        if self._admission.is_closed:
            return responder_ms
        deadlines = (responder_ms, self.zone_router.next_deadline_ms(), self.scheduler.next_due_ms())
        return min([deadline_ms for deadline_ms in deadlines if deadline_ms is not None])

    def check_invariants(self) -> None:
        self._responder.sessions.check_invariants()

    # -- as initiator

    def _is_busy(self, now_ms: int) -> bool:
        """Return True while this node must not initiate an exchange."""
        if not self._horizon_state.may_adopt_clock(self._group_commit.finished_batch_number):
            return True  # the exchange would have to be repeated after the next commit
        sessions = self._responder.sessions
        is_slot_taken = sessions.is_receiving(now_ms) or sessions.next_in_line(now_ms) is not None
        return self._is_tree_changing(now_ms, lambda: self._host.has_missed_writes(now_ms)) or is_slot_taken

    def _open(self, peer: Address, now_ms: int) -> Exchange:
        self._abort_if_horizon_changed()
        root = self._store.tree.root
        # Rows are compared by truncated hashes. A new salt keeps a collision from recurring next time.
        session, salt = self._rng.getrandbits(64), self._rng.getrandbits(64)
        return Exchange(
            peer,
            ExchangeSnapshot(
                session,
                salt,
                root.sum,
                root.row_count,
                self._group_commit.committed_clock,
                self._group_commit.committed_clock_hash,
                self._horizon_state.effective,
                self._horizon_state.is_behind,
                self._horizon_state.latest,
                self._group_commit.finished_batch_number,
            ),
            store=self._store,
            load=self._load,
            hash_key=self._group_commit.hash_of,
            drop=partial(self.merges.drop_stale_row, peer),
            tuning=self._tuning,
            outbox=self._outbox,
            now_ms=now_ms,
            is_peer_full=partial(has_full_disk, self._peers, peer),
            is_self_full=partial(has_full_disk, self._peers, self._table.local_member.peer),
            delta_state=self._delta_state,
        )

    def _handle_opened(self, sender: Address, response: messages.ExchangeOpened, now_ms: int) -> None:
        """Start or postpone the repair now that the peer has accepted the exchange."""
        exchange = self.scheduler.find_session(sender, response.session)
        if exchange is None:
            # This node has abandoned the exchange. Free the responder for other peers.
            peer_expects_repair = bool(response.fingerprints)  # sent only if the roots differ
            if peer_expects_repair:
                self._outbox.send(sender, messages.ExchangeOver(response.session, is_busy=False))
            return
        self._store.tree.expect(response.row_count)
        may_start = self._may_start_repair(sender, response.row_count, now_ms)
        # Another transfer with the peer's zone may have begun since this exchange opened.
        may_receive = may_start and self.zone_router.may_continue(sender, now_ms)
        exchange.handle_opened(response, now_ms, may_receive=may_receive, link=self._limits.link_to(sender))
        if exchange.is_receiving:
            self.zone_router.handle_difference(sender, now_ms)

    def _may_start_repair(self, peer: Address, peer_row_count: int, now_ms: int) -> bool:
        """Return True if an exchange that this node opened, and ``peer`` accepted, may transfer entries."""
        if self._responder.sessions.is_receiving(now_ms):
            return False  # an exchange that a peer opened is already delivering entries here
        if self._host.awaits_snapshot():
            return False  # it was offered after this exchange had opened
        return not self._is_gossip_delivering(peer, peer_row_count, now_ms)

    # -- as responder

    def _handle_open(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> None:
        """Accept an exchange, or tell the initiator to retry later."""
        root, horizon = self._store.tree.root, self._horizon_state.effective
        roots_match = (root.sum, root.row_count) == (request.root, request.row_count)
        latest = self._horizon_state.latest
        senders_latest_id = request.latest_horizon_id if request.is_behind else request.gc_horizon_id
        # With equal roots no data flows, so there is no transfer to approve.
        if not roots_match and not self._approve_transfer(sender, request.row_count, now_ms):
            self._decline(sender, request)
        elif senders_latest_id < latest.id:  # the sender is unaware of it
            self._outbox.send(sender, messages.HorizonShare(latest.encode()))
            self._decline(sender, request)
        elif request.gc_horizon_id > horizon.id or senders_latest_id > latest.id:
            self._request_horizon(sender, now_ms)
            self._decline(sender, request)
        elif self._is_tree_changing(now_ms, lambda: self._may_need_repair(sender, request, now_ms)):
            self._decline(sender, request)
        else:
            self._record_peer_state(sender, request, now_ms, roots_match=roots_match)
            self._accept(sender, request, now_ms)

    def _approve_transfer(self, sender: Address, sender_row_count: int, now_ms: int) -> bool:
        """Approve a transfer with ``sender``, unless the same entries will travel another way.

        Data should cross between two zones only once, normally through their gateways.
        If the router refuses a sender from another zone, it may ask this zone's gateway to sync instead.
        """
        if self._is_gossip_delivering(sender, sender_row_count, now_ms):
            return False
        return self.zone_router.approve_incoming(sender, now_ms)

    def _may_need_repair(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> bool:
        """Return True if the sender's node clock differs, and no exchange with it has just ended."""
        if request.clock_hash == self._group_commit.committed_clock_hash:
            return False
        return self.scheduler.peer_clocks.get_if_updated_since(sender, now_ms - GC_EXCHANGE_GAP_MS) is None

    def _accept(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> None:
        self._responder.handle_open(
            sender,
            request,
            now_ms,
            may_receive=self._may_receive_as_responder(sender),
            is_limited=self._limits.is_limited(sender),  # either node has a bandwidth limit
            uses_own_limit=self._limits.uses_own_limit(sender),  # this node has one
            batch_number=self._group_commit.finished_batch_number,
        )

    def _decline(self, sender: Address, request: messages.ExchangeOpen) -> None:
        self._outbox.send(sender, messages.ExchangeOver(request.session, is_busy=True))

    def _record_peer_state(
        self, sender: Address, request: messages.ExchangeOpen, now_ms: int, *, roots_match: bool
    ) -> None:
        """Record what the request reveals about the sender's data."""
        self._store.tree.expect(request.row_count)  # sizes the Merkle tree for the rows that may arrive
        if roots_match:
            self.scheduler.record_synced(sender, now_ms)
        else:
            self.zone_router.handle_difference(sender, now_ms)
        if (
            request.clock_hash == self._group_commit.committed_clock_hash
        ):  # the local node clock is also the sender's
            self.scheduler.peer_clocks.record(sender, self._group_commit.committed_clock, now_ms)

    def _may_receive_as_responder(self, sender: Address) -> bool:
        """Return True if an exchange initiated by ``sender`` may deliver entries to this node."""
        exchange = self.scheduler.current  # the one that this node has opened
        if exchange is None or exchange.is_finished:
            return True
        if exchange.has_started:  # its peer has accepted it
            # A slow, bandwidth-limited exchange must not block repair from a peer without a limit.
            may_run_alongside = self._limits.is_limited(exchange.peer) and not self._limits.is_limited(sender)
            return not exchange.is_receiving or may_run_alongside
        # If two nodes open exchanges with each other at once, the one from the lower address wins.
        is_simultaneous_open = exchange.peer == sender
        return not is_simultaneous_open or sender < self._table.local_member.peer

    def _request_horizon(self, sender: Address, now_ms: int) -> None:
        """Initiate an exchange, which the peer will decline by sending its newer horizon."""
        self.zone_router.handle_newer_horizon(sender)
        # A new node must not write for long without the horizon, and one that cannot write runs no timers.
        if self.scheduler.has_synced and not self._admission.is_closed:
            self.scheduler.request_soon(sender, now_ms)
        else:
            self.scheduler.request(sender, now_ms)

    # -- in both roles

    def _abort_if_horizon_changed(self) -> None:
        """End all exchanges if a new GC horizon has become known or taken effect since they started.

        To an exchange from before the change, a collected row would look like a missing one, and it could
        resurrect that row.
        """
        current_ids = self._horizon_state.effective_id, self._horizon_state.latest.id
        if (self._horizon_id, self._latest_id) != current_ids:
            self._horizon_id, self._latest_id = current_ids
            self._responder.sessions.close_all()
            self.scheduler.abort_current()

    def _handle_synced(self, peer: Address, at_ms: int, initiated: Exchange | None) -> None:
        self._responder.sessions.leave_line(peer)
        self._host.handle_synced(peer, at_ms, initiated)

    def _is_tree_changing(self, now_ms: int, needs_repair: Callable[[], bool]) -> bool:
        """True during tombstone GC or a snapshot transfer, which will remove differences."""
        return self._host.awaits_collection(now_ms, needs_repair) or self._host.awaits_snapshot()

    def _is_gossip_delivering(self, peer: Address, peer_row_count: int, now_ms: int) -> bool:
        # A lower bound on the rows that the peer lacks. If gossip has fewer to send, an exchange is needed.
        missing_count = self._store.tree.root.row_count - peer_row_count
        return self._host.is_gossip_delivering(peer, missing_count, now_ms)
