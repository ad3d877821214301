"""Decides whether an anti-entropy exchange may be opened, transfer entries, and continue.

A node initiates one exchange at a time, and responds to several. One that can no longer write still responds
from its committed state, but initiates nothing. An initiator whose exchange is declined retries later.

If the GC horizons of two nodes differ, the one with the older horizon may still store deleted values. It must
therefore be the initiator and declare that it ``is_behind``, so that the responder checks each entry for
stale data. Both nodes can be behind, each lacking the other's deletes. They must know the same *latest*
horizon throughout the exchange (``node/gc/horizon_state.py``).

Declining also saves bandwidth after an outage. A returning node C could get the same entries twice:

* From two exchanges. While C is receiving from A, its repair with B therefore waits. The exception is that B
  may start a full-speed exchange while the one that C opened with A is slowed by a bandwidth limit.
* From an exchange and from A's pushes. While those are delivering what C lacks, or C is waiting for batches
  that it has requested, exchanges are postponed.

During a GC pass, an exchange would mostly transfer tombstones that the receiver discards. In a long pass, the
node therefore initiates one only if it has missed writes, and accepts one only if the node clocks differ.
"""

from collections.abc import Callable
from typing import Protocol

from kvgossip.model.ids import Address
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.replication.exchange_source import ExchangeSource
from kvgossip.node.replication.repair_limits import RepairLimits
from kvgossip.node.write_path.admission import Admission
from kvgossip.protocol.anti_entropy.initiator import Exchange
from kvgossip.protocol.anti_entropy.repair_queue import DropEntry
from kvgossip.protocol.anti_entropy.responder import ExchangeResponder
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.cross_zone.router import ZoneRouter
from kvgossip.protocol.outbox import Outbox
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


class ExchangeGate:
    def __init__(
        self,
        host: ExchangeHost,
        source: ExchangeSource,
        scheduler: ExchangeScheduler,
        responder: ExchangeResponder,
        zone_router: ZoneRouter,
        *,
        horizon_state: GcHorizonState,
        admission: Admission,
        limits: RepairLimits,
        outbox: Outbox,
    ) -> None:
        """``host`` may still be under construction, so this must not call it."""
        self._host = host
        self._source = source
        self._scheduler = scheduler
        self._responder = responder
        self._zone_router = zone_router
        self._horizon_state = horizon_state
        self._admission = admission
        self._limits = limits
        self._outbox = outbox
        self._horizon_id, self.latest_id = horizon_state.effective_id, horizon_state.latest.id
        """The IDs of the GC horizons under which the running exchanges started."""

    @property
    def may_initiate(self) -> bool:
        return not self._admission.is_closed

    def goes_before(self, peer: Address) -> bool:
        """Return True if this node initiates when both want an exchange at the same time."""
        return self._source.address < peer

    # -- as initiator

    def is_busy(self, now_ms: int) -> bool:
        """Return True while this node must not initiate an exchange."""
        if not self._horizon_state.may_adopt_clock(self._source.batch_number):
            return True  # the exchange would have to be repeated after the next commit
        sessions = self._responder.sessions
        is_slot_taken = sessions.is_receiving(now_ms) or sessions.next_in_line(now_ms) is not None
        return self._is_tree_changing(now_ms, lambda: self._host.has_missed_writes(now_ms)) or is_slot_taken

    def open(self, peer: Address, drop: DropEntry, now_ms: int) -> Exchange:
        self.abort_if_horizon_changed()
        return self._source.create_initiator(peer, drop, now_ms)

    def handle_opened(self, sender: Address, response: messages.ExchangeOpened, now_ms: int) -> None:
        """Start or postpone the repair now that the peer has accepted the exchange."""
        exchange = self._scheduler.find_session(sender, response.session)
        if exchange is None:
            # This node has abandoned the exchange. Free the responder for other peers.
            peer_expects_repair = bool(response.fingerprints)  # sent only if the roots differ
            if peer_expects_repair:
                self._outbox.send(sender, messages.ExchangeOver(response.session, is_busy=False))
            return
        self._source.tree.expect(response.row_count)
        may_start = self._may_start_repair(sender, response.row_count, now_ms)
        # Another transfer with the peer's zone may have begun since this exchange opened.
        may_receive = may_start and self._zone_router.may_continue(sender, now_ms)
        exchange.handle_opened(response, now_ms, may_receive=may_receive, link=self._limits.link_to(sender))
        if exchange.is_receiving:
            self._zone_router.handle_difference(sender, now_ms)

    def _may_start_repair(self, peer: Address, peer_row_count: int, now_ms: int) -> bool:
        """Return True if an exchange that this node opened, and ``peer`` accepted, may transfer entries."""
        if self._responder.sessions.is_receiving(now_ms):
            return False  # an exchange that a peer opened is already delivering entries here
        if self._host.awaits_snapshot():
            return False  # it was offered after this exchange had opened
        return not self._is_gossip_delivering(peer, peer_row_count, now_ms)

    # -- as responder

    def handle_open(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> None:
        """Accept an exchange, or tell the initiator to retry later."""
        root, horizon = self._source.tree.root, self._horizon_state.effective
        roots_match = (root.sum, root.row_count) == (request.root, request.row_count)
        latest = self._horizon_state.latest
        senders_latest_id = request.latest_horizon_id if request.is_behind else request.gc_horizon_id
        # With equal roots no data flows, so there is no transfer to approve.
        if not roots_match and not self._approve_transfer(sender, request.row_count, now_ms):
            self._decline(sender, request)
        elif senders_latest_id < latest.id:  # the sender is unaware of it
            self._outbox.send(sender, messages.FrontierShare(latest.encode()))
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
        return self._zone_router.approve_incoming(sender, now_ms)

    def _may_need_repair(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> bool:
        """Return True if the sender's node clock differs, and no exchange with it has just ended."""
        _, clock_hash = self._source.read_clock()
        if request.clock_hash == clock_hash:
            return False
        return self._scheduler.peer_clocks.get_if_updated_since(sender, now_ms - GC_EXCHANGE_GAP_MS) is None

    def _accept(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> None:
        self._responder.handle_open(
            sender,
            request,
            now_ms,
            may_receive=self._may_receive_as_responder(sender),
            is_limited=self._limits.is_limited(sender),  # either node has a bandwidth limit
            uses_own_limit=self._limits.uses_own_limit(sender),  # this node has one
            batch_number=self._source.batch_number,
        )

    def _decline(self, sender: Address, request: messages.ExchangeOpen) -> None:
        self._outbox.send(sender, messages.ExchangeOver(request.session, is_busy=True))

    def _record_peer_state(
        self, sender: Address, request: messages.ExchangeOpen, now_ms: int, *, roots_match: bool
    ) -> None:
        """Record what the request reveals about the sender's data."""
        self._source.tree.expect(request.row_count)  # sizes the Merkle tree for the rows that may arrive
        if roots_match:
            self._scheduler.record_synced(sender, now_ms)
        else:
            self._zone_router.handle_difference(sender, now_ms)
        clock, clock_hash = self._source.read_clock()
        if request.clock_hash == clock_hash:  # the local node clock is also the sender's
            self._scheduler.peer_clocks.record(sender, clock, now_ms)

    def _may_receive_as_responder(self, sender: Address) -> bool:
        """Return True if an exchange initiated by ``sender`` may deliver entries to this node."""
        exchange = self._scheduler.current  # the one that this node has opened
        if exchange is None or exchange.is_finished:
            return True
        if exchange.has_started:  # its peer has accepted it
            # A slow, bandwidth-limited exchange must not block repair from a peer without a limit.
            may_run_alongside = self._limits.is_limited(exchange.peer) and not self._limits.is_limited(sender)
            return not exchange.is_receiving or may_run_alongside
        # If two nodes open exchanges with each other at once, the one from the lower address wins.
        is_simultaneous_open = exchange.peer == sender
        return not is_simultaneous_open or sender < self._source.address

    def _request_horizon(self, sender: Address, now_ms: int) -> None:
        """Initiate an exchange, which the peer will decline by sending its newer horizon."""
        self._zone_router.handle_newer_horizon(sender)
        # A new node must not write for long without the horizon, and one that cannot write runs no timers.
        if self._scheduler.has_synced and self.may_initiate:
            self._scheduler.request_soon(sender, now_ms)
        else:
            self._scheduler.request(sender, now_ms)

    # -- in both roles

    def abort_if_horizon_changed(self) -> None:
        """End all exchanges if a new GC horizon has become known or taken effect since they started.

        To an exchange from before the change, a collected row would look like a missing one, and it could
        resurrect that row.
        """
        current_ids = self._horizon_state.effective_id, self._horizon_state.latest.id
        if (self._horizon_id, self.latest_id) != current_ids:
            self._horizon_id, self.latest_id = current_ids
            self._responder.sessions.close_all()
            self._scheduler.abort_current()

    def handle_synced(self, peer: Address, at_ms: int, initiated: Exchange | None) -> None:
        self._responder.sessions.leave_line(peer)
        self._host.handle_synced(peer, at_ms, initiated)

    def _is_tree_changing(self, now_ms: int, needs_repair: Callable[[], bool]) -> bool:
        """True during tombstone GC or a snapshot transfer, which will remove differences."""
        return self._host.awaits_collection(now_ms, needs_repair) or self._host.awaits_snapshot()

    def _is_gossip_delivering(self, peer: Address, peer_row_count: int, now_ms: int) -> bool:
        # A lower bound on the rows that the peer lacks. If gossip has fewer to send, an exchange is needed.
        missing_count = self._source.tree.root.row_count - peer_row_count
        return self._host.is_gossip_delivering(peer, missing_count, now_ms)
