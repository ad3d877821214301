"""Exchanges of one node: those it asks for and those it answers, and what they bring into the staging.

A node that can take no more writes goes on answering from what is committed, and asks for nothing.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, Key
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.gc.tombstone_collector import TombstoneCollector
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.replication.merger import Merger
from kvgossip.node.replication.repair_limits import RepairLimits
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.merge_job import FetchOrigin, GiveOrigin, MergeJob
from kvgossip.protocol.anti_entropy.full_disk_filter import IsDiskFull
from kvgossip.protocol.anti_entropy.initiator import Exchange, ExchangeSnapshot
from kvgossip.protocol.anti_entropy.repair_queue import ReadRows
from kvgossip.protocol.anti_entropy.responder import ExchangeResponder
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler, OnSynced
from kvgossip.protocol.cross_zone.router import ZoneRouter
from kvgossip.protocol.cross_zone.zone_map import ZoneMember
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store
from kvgossip.wire import messages
from kvgossip.wire.messages import InlineEntry, Offer

JOIN_EXCHANGES_MAX = 16
"""A node that became live exchanges with about this many peers at once, and as many with it. Hundreds would
overload it, and suspect it while it works through them."""


class ExchangeManager:
    """Both sides of anti-entropy, joined to the staging by the merge jobs."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        merger: Merger,
        horizon_state: GcHorizonState,
        *,
        tombstone_collector: TombstoneCollector,
        is_replaying_log: Callable[[int], bool],
        is_delivering: Callable[[Address, int, int], bool],
        has_full_disk: IsDiskFull,
        handle_synced: OnSynced,
        admission: Admission,
        limits: RepairLimits,
        effects: EffectQueue,
        local_address: Address,
        read_local_member: Callable[[], ZoneMember],
        load: ReadRows,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        now_ms: int,
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._merger = merger
        self._horizon_state = horizon_state
        self._tombstone_collector = tombstone_collector
        self._is_replaying_log = is_replaying_log
        self._is_delivering = is_delivering
        self._has_full_disk = has_full_disk
        self._admission = admission
        self._limits = limits
        self._effects = effects
        self._local_address = local_address
        self._load = load
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self._horizon_id = horizon_state.effective_id
        """Names the frontier under which the exchanges under way began."""
        self._responder = ExchangeResponder(
            store=store,
            load=load,
            read_clock=self._read_clock,
            tuning=tuning,
            outbox=outbox,
            is_full=has_full_disk,
        )
        self.zone_router: ZoneRouter = ZoneRouter(
            tuning, rng, outbox, read_local_member, lambda peer, at_ms: self.scheduler.request_at(peer, at_ms)
        )
        self.scheduler = ExchangeScheduler(
            tuning, rng, self._start_exchange, self._is_busy, handle_synced, now_ms, self.zone_router
        )
        self.peer_clocks = self.scheduler.peer_clocks

    def set_address(self, local_address: Address) -> None:
        """Others know this node by another address from now on."""
        self._local_address = local_address

    def handle_peer_alive(self, peer: Address, now_ms: int) -> None:
        """A peer became live for this node, and usually this node for it. The lower address opens.

        In a large cluster only a few nodes do so.
        """
        live_count = self.scheduler.target_count
        if live_count > JOIN_EXCHANGES_MAX and self._rng.random() >= JOIN_EXCHANGES_MAX / live_count:
            return
        if self._local_address < peer:
            self.scheduler.request(peer, now_ms)
        else:
            self.scheduler.request_soon(peer, now_ms)

    # -- messages

    def receive(self, sender: Address, message: messages.ExchangeMessage, now: Now) -> None:
        """Raises ``RemoteError`` (the session is broken) or ``CorruptRowError`` (likewise)."""
        self._abort_if_horizon_changed()
        match message:
            case messages.ExchangeOpen():
                root = self._store.tree.root
                is_equal = (root.sum, root.row_count) == (message.root, message.row_count)
                is_routed = is_equal or (
                    not self._would_repeat_gossip(sender, message.row_count, now.monotonic_ms)
                    and self.zone_router.may_accept(sender, now.monotonic_ms)
                )
                if not (is_routed and self._may_compare(sender, message, now.monotonic_ms)):
                    self._outbox.send(sender, messages.ExchangeOver(message.session, is_busy=True))
                    return
                self._store.tree.expect(message.row_count)
                if is_equal:
                    self.scheduler.record_synced(sender, now.monotonic_ms)
                else:
                    self.zone_router.handle_difference(sender, now.monotonic_ms)
                if message.clock_hash == self._group_commit.committed_clock_hash:
                    self.peer_clocks.record(sender, self._group_commit.committed_clock, now.monotonic_ms)
                self._respond_to_open(sender, message, now.monotonic_ms)
            case messages.Compare() | messages.Fetch() | messages.Give() | messages.ClockShare():
                self._handle_request(sender, message, now)
            case messages.ExchangeOpened():
                exchange = self._find_session(sender, message.session)
                if exchange is not None:
                    self._store.tree.expect(message.row_count)
                    may_fetch = (
                        not self._responder.is_receiving(now.monotonic_ms)
                        and not self._would_repeat_gossip(sender, message.row_count, now.monotonic_ms)
                        and self.zone_router.may_continue(sender, now.monotonic_ms)
                    )
                    link = self._limits.link_to(sender)
                    exchange.handle_opened(message, now.monotonic_ms, may_receive=may_fetch, link=link)
                    if exchange.may_receive:
                        self.zone_router.handle_difference(sender, now.monotonic_ms)
                elif message.fingerprints:  # abandoned meanwhile: it must not keep others waiting there
                    self._outbox.send(sender, messages.ExchangeOver(message.session, is_busy=False))
            case messages.ExchangeOver():
                exchange = self._find_session(sender, message.session)
                if exchange is not None:
                    exchange.handle_closed(is_busy=message.is_busy)
                else:
                    self._responder.handle_closed(sender, message.session)
            case messages.Compared() | messages.Fetched() | messages.Given() | messages.ClockShared():
                self._handle_response(sender, message, now)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> None:
        """Any frame came from ``sender``."""
        if exchange := self._initiated_with(sender):
            exchange.handle_peer_activity(now_ms)

    def handle_chunk_request(self, sender: Address, key: Key, now_ms: int) -> None:
        """``sender`` fetches a part of the large entry at ``key``."""
        if exchange := self._initiated_with(sender):
            exchange.handle_chunk_requested(key, now_ms)

    def handle_connected(self, to: Address, now_ms: int) -> None:
        """There is a new connection with ``to``."""
        if exchange := self._initiated_with(to):
            exchange.handle_connected(now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """``to`` may be out of reach. An opening must not keep others waiting, whichever side has sent it."""
        self._responder.handle_send_failed(to, now_ms)
        if exchange := self._initiated_with(to):
            exchange.handle_send_failed()

    def handle_peer_restart(self, sender: Address) -> None:
        """Another start, or another replica, answers at ``sender``: exchanges with the old one are over."""
        self._responder.forget_peer(sender)
        self.peer_clocks.forget(sender)
        exchange = self.scheduler.current
        if exchange is not None and exchange.peer == sender and exchange.has_started:
            exchange.abort()

    def handle_left(self, peer: Address) -> None:
        """``peer`` has left: an exchange that it opened must not keep others from bringing entries."""
        self._responder.forget_peer(peer)

    def abort(self) -> None:
        """What the exchange under way brought could not be committed."""
        if self.scheduler.current is not None:
            self.scheduler.current.abort()

    def reject_give(self, sender: Address, session: int) -> None:
        """What ``sender`` gives cannot be committed. End its session, or it and others wait in vain."""
        self._responder.handle_closed(sender, session)
        self._outbox.send(sender, messages.ExchangeOver(session, is_busy=False))

    def handle_timer(self, now: Now) -> None:
        self._responder.handle_timer(now.monotonic_ms)
        if self._admission.is_closed:
            return
        if exchange := self.scheduler.current:
            try:
                exchange.resume(now.monotonic_ms)
            except CorruptRowError as error:
                self._effects.log_corrupt_row(error, peer=exchange.peer)
        self.zone_router.handle_timer(now.monotonic_ms)
        self.scheduler.handle_timer(now.monotonic_ms)

    def next_deadline_ms(self) -> int | None:
        responder_ms = self._responder.next_deadline_ms()
        if self._admission.is_closed:
            return responder_ms
        deadlines = (responder_ms, self.zone_router.next_deadline_ms(), self.scheduler.next_deadline_ms())
        return min([deadline_ms for deadline_ms in deadlines if deadline_ms is not None])

    def check_invariants(self) -> None:
        self._responder.check_invariants()

    # -- merge jobs that are durable

    def finish_fetch(self, job: MergeJob, origin: FetchOrigin, now_ms: int) -> bool:
        """What our exchange fetched is durable. True if it brought little enough to become hot."""
        exchange = self._find_session(job.sender, origin.session)
        if exchange is None:
            return self._decide_gossip(job, origin.session, job.update_count, now_ms)
        exchange.handle_merged(
            origin.sequence,
            changed_count=job.update_count,
            rejected_count=job.rejected_count,
            stale_on_peer=job.outdated_at_sender,
            now_ms=now_ms,
        )
        return self._decide_gossip(job, origin.session, exchange.repaired_count, now_ms)

    def finish_give(self, job: MergeJob, origin: GiveOrigin, now_ms: int) -> bool:
        """What a peer gave is durable. True if its exchange brought little enough to become hot.

        Raises ``CorruptRowError``; that exchange is then over.
        """
        try:
            received_count = self._responder.handle_merged(
                job.sender,
                origin.session,
                origin.sequence,
                changed_count=job.update_count,
                rejected_count=job.rejected_count,
                newer=[(self._group_commit.hash_of(key), key) for key in origin.newer_keys],
                stale_decisions=job.stale_flags,
            )
        except CorruptRowError:
            self.reject_give(job.sender, origin.session)
            raise
        return self._decide_gossip(job, origin.session, received_count, now_ms)

    # -- private

    def _decide_gossip(self, job: MergeJob, session: int, received_count: int, now_ms: int) -> bool:
        """True if an exchange has brought so little that it is gossiped onward."""
        is_bulk = received_count > self._tuning.hot_after_exchange_max
        if job.updates:
            self.zone_router.handle_merged(job.sender, session, is_bulk=is_bulk, now_ms=now_ms)
        return not is_bulk

    def _abort_if_horizon_changed(self) -> None:
        """End all exchanges that began before the frontier in effect: what they bring may be what this node
        has forgotten since."""
        if self._horizon_id != self._horizon_state.effective_id:
            self._horizon_id = self._horizon_state.effective_id
            self._responder.close_all()
            self.abort()

    def _start_exchange(self, peer: Address, now_ms: int) -> Exchange:
        self._abort_if_horizon_changed()
        root = self._store.tree.root
        clock, clock_hash = self._read_clock()
        session, salt = self._rng.getrandbits(64), self._rng.getrandbits(64)
        return Exchange(
            peer,
            ExchangeSnapshot(
                session,
                salt,
                root.sum,
                root.row_count,
                clock,
                clock_hash,
                self._horizon_state.effective,
                self._horizon_state.is_behind,
            ),
            store=self._store,
            load=self._load,
            hash_key=self._group_commit.hash_of,
            drop=partial(self._drop_stale_row, peer),
            tuning=self._tuning,
            outbox=self._outbox,
            now_ms=now_ms,
            is_peer_full=partial(self._has_full_disk, peer),
            is_self_full=partial(self._has_full_disk, self._local_address),
        )

    def _is_busy(self, now_ms: int) -> bool:
        """True while an exchange of this node's own must wait."""
        return (
            self._tombstone_collector.is_collecting
            or self._is_replaying_log(now_ms)
            or self._responder.is_receiving(now_ms)
        )

    def _would_repeat_gossip(self, peer: Address, row_count: int, now_ms: int) -> bool:
        """True if an exchange with ``peer``, which has ``row_count`` rows, would send a burst twice."""
        return self._is_delivering(peer, self._store.tree.root.row_count - row_count, now_ms)

    def _may_compare(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> bool:
        """True if this node and ``sender`` have forgotten the same, or ``sender`` knows that it has not.

        Otherwise the one with the earlier frontier hears of the later one, and opens an exchange itself.
        """
        local = self._horizon_state.effective
        if request.gc_horizon_id > self._horizon_state.effective_id:
            if self.scheduler.has_synced:
                self.scheduler.request_soon(sender, now_ms)
            else:  # a new node must not write for long without knowing the frontier
                self.scheduler.request(sender, now_ms)
            return False
        if request.gc_horizon_id < local.id and not request.is_behind:
            self._outbox.send(sender, messages.FrontierShare(local.encode()))
            return False
        return not self._tombstone_collector.is_collecting and not self._is_replaying_log(now_ms)

    def _respond_to_open(self, sender: Address, request: messages.ExchangeOpen, now_ms: int) -> None:
        """The initiator paces an exchange. If ``sender`` would not, this node takes that role."""
        limits, root = self._limits, self._store.tree.root
        may_swap = not request.is_behind and not self._admission.is_closed
        if may_swap and request.root != root.sum and limits.would_ignore_limit(sender):
            self._outbox.send(sender, messages.ExchangeOver(request.session, is_busy=True))
            if self._initiated_with(sender) is None:
                self.zone_router.handle_swap(sender)
                self.scheduler.request(sender, now_ms)
            return
        self._responder.handle_open(
            sender,
            request,
            now_ms,
            may_receive=self._may_receive_from(sender),
            is_limited=limits.is_limited(sender),
            uses_own_limit=limits.uses_own_limit(sender),
        )

    def _drop_stale_row(self, peer: Address, item: InlineEntry | Offer) -> None:
        """Remove an entry that ``peer`` has found dead, unless the row has changed since it was given."""
        key, group_commit = item.key, self._group_commit
        digest = item.digest if isinstance(item, Offer) else group_commit.digest_of(key, item.data)
        summary = group_commit.find_summary(key, {})
        if summary is not None and summary.digest == digest:
            group_commit.stage_removal(key, summary, source=peer)

    def _may_receive_from(self, sender: Address) -> bool:
        """True if an exchange that ``sender`` opens may bring entries here.

        Only one exchange at a time may, whoever opened it, or the same entries come many times. If two nodes
        open at once, both answer, and the opening of the lower address wins.
        """
        exchange = self.scheduler.current
        if exchange is None or exchange.is_finished:
            return True
        if exchange.has_started:
            may_run_alongside = self._limits.is_limited(exchange.peer) and not self._limits.is_limited(sender)
            return not exchange.may_receive or may_run_alongside
        return exchange.peer != sender or sender < self._local_address

    def _initiated_with(self, peer: Address) -> Exchange | None:
        exchange = self.scheduler.current
        return exchange if exchange is not None and exchange.peer == peer else None

    def _find_session(self, sender: Address, session: int) -> Exchange | None:
        exchange = self.scheduler.current
        if exchange is None or exchange.peer != sender or exchange.session != session:
            return None
        return exchange

    def _handle_response(self, sender: Address, response: messages.ExchangeResponse, now: Now) -> None:
        exchange = self._find_session(sender, response.session)
        if exchange is None:
            return
        if not self._admission.can_merge():
            exchange.abort()
            return
        if isinstance(response, messages.Given) and any(response.stale_decisions):
            self._horizon_state.handle_stale_row()
        received = exchange.handle_response(response, now.monotonic_ms)
        if isinstance(received, NodeClock):
            self._group_commit.stage_clock(received)  # every difference is settled
            self.peer_clocks.record(sender, received, now.monotonic_ms)
        elif received is not None:
            entries, offers = received
            is_behind = exchange.is_peer_behind
            origin = FetchOrigin(response.session, response.sequence, self._horizon_id, is_behind)
            self._merger.begin(sender, origin, entries, offers, now)

    def _handle_request(self, sender: Address, request: messages.ExchangeRequest, now: Now) -> None:
        try:
            received = self._responder.handle_request(sender, request, now.monotonic_ms)
        except CorruptRowError:
            self._outbox.send(sender, messages.ExchangeOver(request.session, is_busy=False))
            raise
        if received is None:
            return
        if not self._admission.can_merge():
            self.reject_give(sender, request.session)
        elif isinstance(received, NodeClock):
            self._group_commit.stage_clock(received)  # every difference is settled
            self.peer_clocks.record(sender, received, now.monotonic_ms)
            self.scheduler.handle_synced_by_peer(sender)
            self.scheduler.record_synced(sender, self._responder.opened_ms(sender, request.session))
        else:
            is_behind = self._responder.is_behind(sender, received.session)
            newer_keys = tuple(received.later_keys)
            origin = GiveOrigin(received.session, received.sequence, newer_keys, self._horizon_id, is_behind)
            self._merger.begin(sender, origin, received.entries, received.offers, now)

    def _read_clock(self) -> tuple[NodeClock, int]:
        return self._group_commit.committed_clock, self._group_commit.committed_clock_hash
