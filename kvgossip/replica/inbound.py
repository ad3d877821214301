"""Decodes frames from peers and routes each message to the component that handles it.

A bad frame never crashes the node. Protocol violations are counted and logged, and so are corrupt rows that a
request reads.

While a transaction holds the write lock, messages that may write are *deferred* to a queue. Once the lock is
free, the node drains that queue in steps with ``receive_deferred``. Until the queue is empty, new messages of
those types join it too, so that they do not overtake the older ones.

During a snapshot transfer, the latest gossip pushes are *held* in another queue. If the transfer is canceled,
they are merged at once, because a write that needs this node cannot wait for their retransmission.
"""

from collections import deque
from typing import NamedTuple

from msgspec import structs

from kvgossip.config import FEATURES_MIN
from kvgossip.errors import CorruptRowError, RemoteError
from kvgossip.model.ids import Address
from kvgossip.model.ledger_row import ROW_PREFIX
from kvgossip.replica.bootstrap.phases import BootstrapPhase
from kvgossip.replica.bootstrap.snapshots.receiver import NEEDED_BY_REQUEST, SLOW_LINK
from kvgossip.replica.components import Components
from kvgossip.replica.interface.effects import ChannelFrame, LedgerMessage, LedgerRowsDropped, Now
from kvgossip.replica.writes.pending_batch import RumorOrigin
from kvgossip.wire import codec, messages
from kvgossip.wire.handling import Locking
from kvgossip.wire.messages import Message

_GOSSIP_MESSAGES = (
    messages.RumorPush,
    messages.RumorAnswer,
    messages.RumorIds,
    messages.RumorFeedback,
    messages.RumorConfirmation,
)
DEFERRED_STEP_BYTES = 16 << 10
"""How much of the deferred queue one step handles, so that draining it does not stall clients."""

QUEUED_BYTES_MAX = 2 << 20
MESSAGE_OVERHEAD_BYTES = 512


class InboundDispatcher:
    """Routes incoming messages, and drops those from peers that have not completed the handshake."""

    def __init__(self, components: Components) -> None:
        self._components = components
        self._peer_events = components.peer_events
        self._peers = components.peers
        self._batches = components.batches
        self._rumors = components.rumors
        self._disseminator = components.disseminator
        self._exchanges = components.exchanges
        self._merger = components.merger
        self._clock = components.clock
        self._effects = components.effects
        self._group_commit = components.group_commit
        self._deferred = DeferredMessages()
        self._held_pushes = DeferredMessages()

    def receive(self, sender: Address, data: bytes, now: Now) -> bool:
        """Handle a frame from ``sender``. Invalid content never raises an exception.

        Return True if the frame contained only a gossip push or its acknowledgment. The caller then checks
        only the few components that gossip affects for follow-up work, instead of all of them.
        """
        try:
            message, member_updates = codec.decode_frame(data)
            is_cross_zone = self._peers.is_cross_zone(sender)
            self._components.traffic.count_received(message, len(data), is_cross_zone=is_cross_zone)
            self._peers.routes.record_direct(sender, now.monotonic_ms)
            return self._receive_or_defer(sender, message, member_updates, len(data), now)
        except (RemoteError, CorruptRowError) as error:
            self._log_failure(sender, error)
        return False

    def _receive_or_defer(
        self,
        sender: Address,
        message: messages.Message,
        member_updates: messages.MemberNews | None,
        frame_bytes: int,
        now: Now,
    ) -> bool:
        # A large frame occupies a slow link for a while, which retransmission timeouts must allow for.
        self._components.outbox.backlog.record_frame(sender, frame_bytes, now.monotonic_ms)
        must_queue = self._group_commit.is_locked or self._deferred.size_bytes > 0
        if must_queue and message.locking is Locking.WAITS:
            self._defer(sender, message, member_updates, frame_bytes, now)
            return False
        self._receive(sender, message, member_updates, now)
        if self._held_pushes.size_bytes and not self._components.snapshot_receiver.is_holding:
            self._release_pushes(now)
            return False
        return member_updates is None and isinstance(message, _GOSSIP_MESSAGES)

    @property
    def has_deferred_messages(self) -> bool:
        return self._deferred.size_bytes > 0

    def receive_deferred(self, now: Now, size_bytes: int = DEFERRED_STEP_BYTES) -> None:
        """Handle the oldest messages that have waited for the write lock, which must be free."""
        for sender, message, _ in self._deferred.take(size_bytes):
            try:
                self._receive(sender, message, None, now)
            except (RemoteError, CorruptRowError) as error:
                self._log_failure(sender, error)

    def _release_pushes(self, now: Now) -> None:
        """Merge the held pushes. They may be old, so they do not show that their senders are alive."""
        for sender, push, _ in self._held_pushes.take(QUEUED_BYTES_MAX):
            try:
                if self._peers.handshake.accepts(sender, push) and not self._group_commit.is_locked:
                    self._dispatch(sender, push, now)
            except (RemoteError, CorruptRowError) as error:
                self._log_failure(sender, error)

    def _defer(
        self,
        sender: Address,
        message: messages.Message,
        member_updates: messages.MemberNews | None,
        frame_bytes: int,
        now: Now,
    ) -> None:
        if member_updates is not None:
            self._receive(sender, member_updates, None, now)
        self._deferred.add(sender, message, frame_bytes)
        if not self._group_commit.is_locked:
            # Take more than was added, so that the queue empties however fast messages arrive.
            self.receive_deferred(now, frame_bytes + DEFERRED_STEP_BYTES)

    def _log_failure(self, sender: Address, error: RemoteError | CorruptRowError) -> None:
        if isinstance(error, CorruptRowError):
            self._effects.log_corrupt_row(error, peer=sender)
        else:
            self._effects.count("frames_refused")
            self._effects.log("frame-refused", peer=sender, reason=str(error))

    def _receive(
        self, sender: Address, message: messages.Message, member_updates: messages.MemberNews | None, now: Now
    ) -> None:
        now_ms = now.monotonic_ms
        if isinstance(message, messages.Hello):
            # The sender may have restarted, and its deferred messages would then be from the old process.
            self._deferred.drop_from(sender)
            if message.features < FEATURES_MIN:
                self._peer_events.refuse_outdated(sender, message, now_ms)
                return
            self._components.repair_limits.handle_hello(sender, message)
            self._components.snapshot_receiver.handle_hello(sender, message)
            if self._peer_events.receive_hello(sender, message, now):
                self._held_pushes.drop_from(sender)
            self._components.lag.on_hello(sender, message)
            if self._peers.address_book.is_handshake_complete(sender):
                self._mark_reachable(sender, now_ms)
            return
        if not self._peers.handshake.accepts(sender, message):
            self._effects.count("frames_before_hello")
            self._peers.handshake.send_hello(sender)
            return
        self._mark_reachable(sender, now_ms)
        self._exchanges.handle_peer_activity(sender, now_ms)
        if not self._peers.routes.is_transit(sender):
            self._exchanges.zone_router.observe(sender, message, now_ms)
        self._peers.handle_peer_activity(sender, now_ms)
        if member_updates is not None:
            self._peers.receive(sender, member_updates, now)
        self._dispatch(sender, message, now)

    def _mark_reachable(self, sender: Address, now_ms: int) -> None:
        """Record that ``sender`` is reachable, and request anti-entropy if gossip has been skipping it."""
        if self._peers.routes.is_transit(sender):  # writes do not take that route
            return
        if self._disseminator.handle_peer_activity(sender, now_ms):
            self._exchanges.handle_peer_reachable(sender, now_ms)

    def _dispatch(self, sender: Address, message: messages.Message, now: Now) -> None:
        """Pass ``message`` to its component.

        Components that judge timestamps or TTLs get ``corrected(now)``, in which the wall time is adjusted
        for this node's clock skew. Membership gets the raw time, because its probes measure that skew.
        """
        now_ms = now.monotonic_ms
        match message:  # the most frequent first
            case messages.RumorPush():
                self._handle_push(sender, message, now)
            case messages.RumorAnswer():
                self._disseminator.handle_ack(sender, message, now_ms)
                self._components.write_acks.handle_push_acked(sender, message, now_ms)
            case messages.RumorFeedback():
                self._disseminator.handle_feedback(sender, message, now_ms)
            case messages.RumorConfirmation():
                self._disseminator.handle_confirmation(message)
            case messages.RumorIds():
                self._handle_rumor_ids(sender, message, now_ms)
            case messages.EarlyAck(messages.NO_SESSION):
                self._disseminator.handle_early_ack(sender, message.sequences, now_ms)
            case messages.EarlyAck():
                self._exchanges.handle_early_ack(sender, message, now_ms)
            case messages.Ping() | messages.Ack() | messages.PingReq() | messages.Nack():
                self._peers.receive(sender, message, now)
            case messages.MemberSyn() | messages.MemberAck() | messages.MemberAck2() | messages.MemberNews():
                self._peers.receive(sender, message, now)
            case messages.AggregatePush() | messages.AggregateAnswer():
                self._components.aggregation.receive(sender, message, now_ms)
            case messages.RumorPull():
                self._rumors.handle_pull(sender, now_ms)
            case messages.ChunkAsk():
                # Gossip or anti-entropy offered this large entry, and is waiting for an acknowledgment. Tell
                # both that the peer is still fetching.
                self._disseminator.handle_chunk_request(sender, message.key, now_ms)
                self._exchanges.handle_chunk_request(sender, message.key, now_ms)
                self._components.chunk_server.handle_request(sender, message)
            case messages.Chunk():
                self._components.lag.on_chunk(sender, message, now_ms)
                self._merger.handle_chunk(sender, message, self._clock.corrected(now))
            case messages.SnapshotAsk():
                self._components.snapshot_source.handle_request(sender, message, now_ms)
            case messages.SnapshotBlock():
                self._components.snapshot_receiver.handle_block(sender, message, now_ms)
            case messages.SnapshotCancel():
                reason = SLOW_LINK if message.is_link_slow else NEEDED_BY_REQUEST
                self._components.snapshot_receiver.cancel(sender, reason)
            case messages.RootAsk():
                self._components.convergence_checks.handle_request(sender, message)
            case messages.RootAnswer():
                self._components.convergence_checks.handle_response(sender, message)
            case messages.WriteAsk() | messages.RangeAsk():
                self._components.write_acks.responder.handle_request(sender, message, now_ms)
            case messages.WriteTold():
                self._components.write_acks.handle_response(sender, message)
            case messages.RowAsk():
                if not self._components.snapshot_receiver.is_holding:
                    self._components.row_polls.handle_request(sender, message)
            case messages.RowTold():
                can_merge, corrected = self._components.admission.can_merge(), self._clock.corrected(now)
                self._components.row_polls.handle_response(sender, message, corrected, can_merge=can_merge)
            case messages.HandoverAsk():
                is_catching_up = self._components.catch_up.cause is not None
                self._components.clock_polls.handle_request(sender, message, is_catching_up=is_catching_up)
            case messages.HandoverTold():
                self._components.clock_polls.handle_response(sender, message, now_ms)
            case messages.GatewayAsk() | messages.GatewayAnswer():
                self._exchanges.zone_router.receive(sender, message, now_ms)
            case messages.Via():
                self._handle_via(sender, message, now)
            case messages.RouteAsk() | messages.RouteAnswer():
                self._disseminator.handle_route(sender, message, now_ms)
            case messages.WriterAsk():
                self._components.writer_id_check.handle_request(sender, message)
            case messages.WriterAnswer():
                self._components.writer_id_check.handle_response(sender, message, now)
            case (
                messages.ClockAsk()
                | messages.ClockTold()
                | messages.HorizonDraft()
                | messages.HorizonCovered()
                | messages.HorizonShare()
            ):
                self._components.gc_coordinator.receive(sender, message, self._clock.corrected(now))
            case messages.ChannelPush() | messages.ChannelProbe() | messages.ChannelAck():
                pass  # pub/sub runs beside the replica (``runtime/streams/pubsub.py``)
            case messages.SentinelReferral():
                self._effects.notify(message)
            case messages.LedgerAsk() | messages.LedgerTold():
                self._handle_ledger_message(sender, message)
            case messages.Hello():
                raise AssertionError("received before")  # ``_receive`` handles every Hello itself
            case _:
                # All remaining messages belong to an anti-entropy exchange.
                self._components.lag.on_exchange_message(message)
                self._exchanges.receive(sender, message, self._clock.corrected(now))

    def _handle_via(self, sender: Address, via: messages.Via, now: Now) -> None:
        """Pass a forwarded frame on, or handle it as if it had come from its origin."""
        table, routes, now_ms = self._peers.membership.table, self._peers.routes, now.monotonic_ms
        path, target = [*map(Address, via.path)], Address(via.target)
        if target != table.local_member.peer:
            hop = routes.next_hop(target, now_ms, may_transit=via.may_transit, path=path)
            is_member = target in table.layout.far or target in table.layout.near
            if is_member and hop is not None and len(path) < messages.VIA_PATH_MAX:
                self._peers.roles.handle_forwarded(sender, now_ms)
                self._components.outbox.send(hop, structs.replace(via, path=(*path, table.local_member.peer)))
        elif (origin := path[0]) in table.layout.far:
            routes.record_forwarded(path, now_ms)
            if codec.is_channel_frame(via.frame):
                self._effects.notify(ChannelFrame(origin, via.frame))
            elif isinstance(message := codec.decode(via.frame), messages.Via):
                raise RemoteError("a forwarded frame contains another")
            else:
                self._receive_or_defer(origin, message, None, len(via.frame), now)

    def _handle_ledger_message(
        self, sender: Address, message: messages.LedgerAsk | messages.LedgerTold
    ) -> None:
        """A command that changes an account waits until every member has stored it, even a joining one."""
        replica = self._peers.address_book.replica_at(sender)
        if replica is None:
            return
        is_command = isinstance(message, messages.LedgerAsk) and bool(message.account and message.changes)
        if is_command:
            self._components.snapshot_receiver.cancel(sender, NEEDED_BY_REQUEST)
        is_copying = self._components.bootstrap.phase is BootstrapPhase.COPYING
        self._effects.notify(LedgerMessage(sender, replica, message, precedes_copy=is_command and is_copying))

    def _handle_push(self, sender: Address, push: messages.RumorPush, now: Now) -> None:
        """Merge a gossip push.

        While this node is overloaded or closed to writes, it drops the entries, and the sender retries.
        """
        if self._components.snapshot_receiver.is_holding:
            self._report_dropped(push)
            if push.entries or push.offers:
                self._held_pushes.add_evicting(sender, push, len(codec.encode(push, None)))
            return
        origin = RumorOrigin.of(push)
        if not self._components.admission.can_merge():
            self._report_dropped(push)
        elif origin.batch is None or self._batches.handle_push(sender, push, now.monotonic_ms):
            corrected = self._clock.corrected(now)
            self._merger.begin(sender, origin, push.entries, push.offers, corrected, push.superseded)
        else:
            self._components.traffic.count_duplicate_batch(len(push.entries))

    def _handle_rumor_ids(self, sender: Address, message: messages.RumorIds, now_ms: int) -> None:
        can_store = (
            self._components.admission.can_merge() and not self._components.snapshot_receiver.is_holding
        )
        is_repairing = self._exchanges.is_repairing(now_ms)
        self._batches.handle_ids(sender, message, now_ms, can_store=can_store, is_repairing=is_repairing)

    def _report_dropped(self, push: messages.RumorPush) -> None:
        if dropped := tuple(entry for entry in push.entries if entry.key.startswith(ROW_PREFIX)):
            self._effects.notify(LedgerRowsDropped(dropped))


class DeferredMessage(NamedTuple):
    sender: Address
    message: Message
    size_bytes: int


class DeferredMessages:
    """A bounded queue of the messages that wait for the write lock, or for a snapshot transfer.

    A message that does not fit is dropped. To its sender that is a lost frame, which a retry or anti-entropy
    repairs.
    """

    def __init__(self) -> None:
        self._queue: deque[DeferredMessage] = deque()
        self.size_bytes = 0

    def add(self, sender: Address, message: Message, frame_bytes: int) -> None:
        size_bytes = frame_bytes + MESSAGE_OVERHEAD_BYTES
        if self.size_bytes + size_bytes <= QUEUED_BYTES_MAX:
            self._queue.append(DeferredMessage(sender, message, size_bytes))
            self.size_bytes += size_bytes

    def add_evicting(self, sender: Address, message: Message, frame_bytes: int) -> None:
        """Like ``add``, but drop the oldest messages to make room."""
        self.take(self.size_bytes + frame_bytes + MESSAGE_OVERHEAD_BYTES - QUEUED_BYTES_MAX)
        self.add(sender, message, frame_bytes)

    def take(self, size_bytes: int) -> list[DeferredMessage]:
        """Remove the oldest messages until they add up to ``size_bytes``, or none is left."""
        taken = []
        bytes_to_keep = max(self.size_bytes - size_bytes, 0)
        while self.size_bytes > bytes_to_keep:
            oldest = self._queue.popleft()
            self.size_bytes -= oldest.size_bytes
            taken.append(oldest)
        return taken

    def drop_from(self, sender: Address) -> None:
        self._queue = deque(deferred for deferred in self._queue if deferred.sender != sender)
        self.size_bytes = sum(deferred.size_bytes for deferred in self._queue)
