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
from kvgossip.protocol.anti_entropy.full_disk_filter import IsFull
from kvgossip.protocol.anti_entropy.initiator import Exchange, Snapshot
from kvgossip.protocol.anti_entropy.repair_queue import ReadRows
from kvgossip.protocol.anti_entropy.responder import ExchangeResponder
from kvgossip.protocol.anti_entropy.scheduler import AntiEntropy, HandleEqual
from kvgossip.protocol.cross_zone.router import ZoneRouter
from kvgossip.protocol.cross_zone.zone_map import ZoneMember
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store
from kvgossip.wire import messages as m
from kvgossip.wire.messages import Carried, Offer

MET_AT_ONCE_MAX = 16
"""A node that became live exchanges with about this many peers at once, and as many with it. Hundreds would
overload it, and suspect it while it works through them."""


class Exchanges:
    """Both sides of anti-entropy, joined to the staging by the merge jobs."""

    def __init__(
        self,
        store: Store,
        staging: GroupCommit,
        merging: Merger,
        frontiers: GcHorizonState,
        *,
        forgetting: TombstoneCollector,
        is_healing: Callable[[int], bool],
        is_delivering: Callable[[Address, int, int], bool],
        is_full: IsFull,
        handle_equal: HandleEqual,
        admission: Admission,
        limits: RepairLimits,
        journal: EffectQueue,
        me: Address,
        read_me: Callable[[], ZoneMember],
        load: ReadRows,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        now_ms: int,
    ) -> None:
        self._store = store
        self._staging = staging
        self._merging = merging
        self._frontiers = frontiers
        self._forgetting = forgetting
        self._is_healing = is_healing
        self._is_delivering = is_delivering
        self._is_full = is_full
        self._admission = admission
        self._limits = limits
        self._journal = journal
        self._me = me
        self._load = load
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self._frontier = frontiers.name
        """Names the frontier under which the exchanges under way began."""
        self._answers = ExchangeResponder(
            store=store, load=load, read_clock=self._read_clock, tuning=tuning, outbox=outbox, is_full=is_full
        )
        self.zones: ZoneRouter = ZoneRouter(
            tuning, rng, outbox, read_me, lambda peer, at_ms: self.schedule.want_at(peer, at_ms)
        )
        self.schedule = AntiEntropy(tuning, rng, self._begin, self._is_busy, handle_equal, now_ms, self.zones)
        self.peer_clocks = self.schedule.peer_clocks

    def move(self, me: Address) -> None:
        """Others know this node by another address from now on."""
        self._me = me

    def meet(self, peer: Address, now_ms: int) -> None:
        """A peer became live for this node, and usually this node for it. The lower address opens.

        In a large cluster only a few nodes do so.
        """
        live_count = self.schedule.target_count
        if live_count > MET_AT_ONCE_MAX and self._rng.random() >= MET_AT_ONCE_MAX / live_count:
            return
        if self._me < peer:
            self.schedule.want(peer, now_ms)
        else:
            self.schedule.want_soon(peer, now_ms)

    # -- messages

    def receive(self, sender: Address, message: m.ExchangeMessage, now: Now) -> None:
        """Raises ``RemoteError`` (the session is broken) or ``CorruptRowError`` (likewise)."""
        self._follow_frontier()
        match message:
            case m.ExchangeOpen():
                root = self._store.tree.root
                is_equal = (root.sum, root.row_count) == (message.root, message.row_count)
                is_routed = is_equal or (
                    not self._would_repeat_gossip(sender, message.row_count, now.monotonic_ms)
                    and self.zones.may_accept(sender, now.monotonic_ms)
                )
                if not (is_routed and self._may_compare(sender, message, now.monotonic_ms)):
                    self._outbox.send(sender, m.ExchangeOver(message.session, is_busy=True))
                    return
                self._store.tree.expect(message.row_count)
                if is_equal:
                    self.schedule.note_equal(sender, now.monotonic_ms)
                else:
                    self.zones.handle_difference(sender, now.monotonic_ms)
                if message.clock_hash == self._staging.committed_clock_hash:
                    self.peer_clocks.note(sender, self._staging.committed_clock, now.monotonic_ms)
                self._answer_opening(sender, message, now.monotonic_ms)
            case m.Compare() | m.Fetch() | m.Give() | m.ClockShare():
                self._answer(sender, message, now)
            case m.ExchangeOpened():
                exchange = self._current(sender, message.session)
                if exchange is not None:
                    self._store.tree.expect(message.row_count)
                    may_bring = (
                        not self._answers.is_receiving(now.monotonic_ms)
                        and not self._would_repeat_gossip(sender, message.row_count, now.monotonic_ms)
                        and self.zones.may_continue(sender, now.monotonic_ms)
                    )
                    link = self._limits.link_to(sender)
                    exchange.handle_opened(message, now.monotonic_ms, may_bring=may_bring, link=link)
                    if exchange.may_bring:
                        self.zones.handle_difference(sender, now.monotonic_ms)
                elif message.fingerprints:  # abandoned meanwhile: it must not keep others waiting there
                    self._outbox.send(sender, m.ExchangeOver(message.session, is_busy=False))
            case m.ExchangeOver():
                exchange = self._current(sender, message.session)
                if exchange is not None:
                    exchange.handle_over(is_busy=message.is_busy)
                else:
                    self._answers.handle_over(sender, message.session)
            case m.Compared() | m.Fetched() | m.Given() | m.ClockShared():
                self._take_answer(sender, message, now)

    def handle_heard(self, sender: Address, now_ms: int) -> None:
        """Any frame came from ``sender``."""
        if exchange := self._own_with(sender):
            exchange.handle_heard(now_ms)

    def handle_chunk_asked(self, sender: Address, key: Key, now_ms: int) -> None:
        """``sender`` fetches a part of the large entry at ``key``."""
        if exchange := self._own_with(sender):
            exchange.handle_chunk_asked(key, now_ms)

    def handle_connected(self, to: Address, now_ms: int) -> None:
        """There is a new connection with ``to``."""
        if exchange := self._own_with(to):
            exchange.handle_connected(now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """``to`` may be out of reach. An opening must not keep others waiting, whichever side has sent it."""
        self._answers.handle_send_failed(to, now_ms)
        if exchange := self._own_with(to):
            exchange.handle_send_failed()

    def handle_new_start(self, sender: Address) -> None:
        """Another start, or another replica, answers at ``sender``: exchanges with the old one are over."""
        self._answers.forget_peer(sender)
        self.peer_clocks.forget(sender)
        exchange = self.schedule.current
        if exchange is not None and exchange.peer == sender and exchange.has_begun:
            exchange.break_off()

    def handle_left(self, peer: Address) -> None:
        """``peer`` has left: an exchange that it opened must not keep others from bringing entries."""
        self._answers.forget_peer(peer)

    def break_off(self) -> None:
        """What the exchange under way brought could not be committed."""
        if self.schedule.current is not None:
            self.schedule.current.break_off()

    def refuse_give(self, sender: Address, session: int) -> None:
        """What ``sender`` gives cannot be committed. End its session, or it and others wait in vain."""
        self._answers.handle_over(sender, session)
        self._outbox.send(sender, m.ExchangeOver(session, is_busy=False))

    def handle_timer(self, now: Now) -> None:
        self._answers.handle_timer(now.monotonic_ms)
        if self._admission.is_closed:
            return
        if exchange := self.schedule.current:
            try:
                exchange.resume(now.monotonic_ms)
            except CorruptRowError as error:
                self._journal.log_corrupt_row(error, peer=exchange.peer)
        self.zones.handle_timer(now.monotonic_ms)
        self.schedule.handle_timer(now.monotonic_ms)

    def next_deadline_ms(self) -> int | None:
        answers_ms = self._answers.next_deadline_ms()
        if self._admission.is_closed:
            return answers_ms
        deadlines = (answers_ms, self.zones.next_deadline_ms(), self.schedule.next_deadline_ms())
        return min([deadline_ms for deadline_ms in deadlines if deadline_ms is not None])

    def check_invariants(self) -> None:
        self._answers.check_invariants()

    # -- merge jobs that are durable

    def end_fetch(self, job: MergeJob, origin: FetchOrigin, now_ms: int) -> bool:
        """What our exchange fetched is durable. True if it brought little enough to become hot."""
        exchange = self._current(job.sender, origin.session)
        if exchange is None:
            return self._pass_on(job, origin.session, job.news_count, now_ms)
        exchange.handle_merged(
            origin.sequence,
            news_count=job.news_count,
            refused_count=job.refused_count,
            lagging=job.lagging,
            now_ms=now_ms,
        )
        return self._pass_on(job, origin.session, exchange.brought_count, now_ms)

    def end_give(self, job: MergeJob, origin: GiveOrigin, now_ms: int) -> bool:
        """What a peer gave is durable. True if its exchange brought little enough to become hot.

        Raises ``CorruptRowError``; that exchange is then over.
        """
        try:
            brought = self._answers.handle_merged(
                job.sender,
                origin.session,
                origin.sequence,
                news_count=job.news_count,
                refused_count=job.refused_count,
                later=[(self._staging.hash_of(key), key) for key in origin.later],
                dead=job.dead,
            )
        except CorruptRowError:
            self.refuse_give(job.sender, origin.session)
            raise
        return self._pass_on(job, origin.session, brought, now_ms)

    # -- private

    def _pass_on(self, job: MergeJob, session: int, brought_count: int, now_ms: int) -> bool:
        """True if an exchange has brought so little that it is gossiped onward."""
        is_bulk = brought_count > self._tuning.hot_after_exchange_max
        if job.news:
            self.zones.handle_merged(job.sender, session, is_bulk=is_bulk, now_ms=now_ms)
        return not is_bulk

    def _follow_frontier(self) -> None:
        """End all exchanges that began before the frontier in effect: what they bring may be what this node
        has forgotten since."""
        if self._frontier != self._frontiers.name:
            self._frontier = self._frontiers.name
            self._answers.end_all()
            self.break_off()

    def _begin(self, peer: Address, now_ms: int) -> Exchange:
        self._follow_frontier()
        root = self._store.tree.root
        clock, clock_hash = self._read_clock()
        session, salt = self._rng.getrandbits(64), self._rng.getrandbits(64)
        return Exchange(
            peer,
            Snapshot(
                session,
                salt,
                root.sum,
                root.row_count,
                clock,
                clock_hash,
                self._frontiers.effective,
                self._frontiers.is_behind,
            ),
            store=self._store,
            load=self._load,
            hash_key=self._staging.hash_of,
            drop=partial(self._drop, peer),
            tuning=self._tuning,
            outbox=self._outbox,
            now_ms=now_ms,
            is_peer_full=partial(self._is_full, peer),
            is_self_full=partial(self._is_full, self._me),
        )

    def _is_busy(self, now_ms: int) -> bool:
        """True while an exchange of this node's own must wait."""
        return self._forgetting.is_removing or self._is_healing(now_ms) or self._answers.is_receiving(now_ms)

    def _would_repeat_gossip(self, peer: Address, row_count: int, now_ms: int) -> bool:
        """True if an exchange with ``peer``, which has ``row_count`` rows, would send a burst twice."""
        return self._is_delivering(peer, self._store.tree.root.row_count - row_count, now_ms)

    def _may_compare(self, sender: Address, opening: m.ExchangeOpen, now_ms: int) -> bool:
        """True if this node and ``sender`` have forgotten the same, or ``sender`` knows that it has not.

        Otherwise the one with the earlier frontier hears of the later one, and opens an exchange itself.
        """
        mine = self._frontiers.effective
        if opening.frontier > self._frontiers.name:
            if self.schedule.has_settled:
                self.schedule.want_soon(sender, now_ms)
            else:  # a new node must not write for long without knowing the frontier
                self.schedule.want(sender, now_ms)
            return False
        if opening.frontier < mine.name and not opening.is_behind:
            self._outbox.send(sender, m.FrontierShare(mine.encode()))
            return False
        return not self._forgetting.is_removing and not self._is_healing(now_ms)

    def _answer_opening(self, sender: Address, opening: m.ExchangeOpen, now_ms: int) -> None:
        """The initiator paces an exchange. If ``sender`` would not, this node takes that role."""
        limits, root = self._limits, self._store.tree.root
        may_swap = not opening.is_behind and not self._admission.is_closed
        if may_swap and opening.root != root.sum and limits.would_ignore_limit(sender):
            self._outbox.send(sender, m.ExchangeOver(opening.session, is_busy=True))
            if self._own_with(sender) is None:
                self.zones.handle_swap(sender)
                self.schedule.want(sender, now_ms)
            return
        self._answers.handle_open(
            sender,
            opening,
            now_ms,
            may_receive=self._may_receive_from(sender),
            is_limited=limits.is_limited(sender),
            uses_own_limit=limits.uses_own_limit(sender),
        )

    def _drop(self, peer: Address, item: Carried | Offer) -> None:
        """Remove an entry that ``peer`` has found dead, unless the row has changed since it was given."""
        key, staging = item.key, self._staging
        digest = item.digest if isinstance(item, Offer) else staging.digest_of(key, item.data)
        mark = staging.find_mark(key, {})
        if mark is not None and mark.digest == digest:
            staging.stage_removal(key, mark, source=peer)

    def _may_receive_from(self, sender: Address) -> bool:
        """True if an exchange that ``sender`` opens may bring entries here.

        Only one exchange at a time may, whoever opened it, or the same entries come many times. If two nodes
        open at once, both answer, and the opening of the lower address wins.
        """
        exchange = self.schedule.current
        if exchange is None or exchange.is_over:
            return True
        if exchange.has_begun:
            is_aside = self._limits.is_limited(exchange.peer) and not self._limits.is_limited(sender)
            return not exchange.may_bring or is_aside
        return exchange.peer != sender or sender < self._me

    def _own_with(self, peer: Address) -> Exchange | None:
        exchange = self.schedule.current
        return exchange if exchange is not None and exchange.peer == peer else None

    def _current(self, sender: Address, session: int) -> Exchange | None:
        exchange = self.schedule.current
        if exchange is None or exchange.peer != sender or exchange.session != session:
            return None
        return exchange

    def _take_answer(self, sender: Address, answer: m.ExchangeAnswer, now: Now) -> None:
        exchange = self._current(sender, answer.session)
        if exchange is None:
            return
        if not self._admission.can_merge():
            exchange.break_off()
            return
        if isinstance(answer, m.Given) and any(answer.dead):
            self._frontiers.handle_verdict()
        taken = exchange.handle_answer(answer, now.monotonic_ms)
        if isinstance(taken, NodeClock):
            self._staging.stage_clock(taken)  # every difference is settled
            self.peer_clocks.note(sender, taken, now.monotonic_ms)
        elif taken is not None:
            entries, offers = taken
            is_behind = exchange.is_peer_behind
            origin = FetchOrigin(answer.session, answer.sequence, self._frontier, is_behind)
            self._merging.begin(sender, origin, entries, offers, now)

    def _answer(self, sender: Address, request: m.ExchangeRequest, now: Now) -> None:
        try:
            taken = self._answers.handle_request(sender, request, now.monotonic_ms)
        except CorruptRowError:
            self._outbox.send(sender, m.ExchangeOver(request.session, is_busy=False))
            raise
        if taken is None:
            return
        if not self._admission.can_merge():
            self.refuse_give(sender, request.session)
        elif isinstance(taken, NodeClock):
            self._staging.stage_clock(taken)  # every difference is settled
            self.peer_clocks.note(sender, taken, now.monotonic_ms)
            self.schedule.handle_settled(sender)
            self.schedule.note_equal(sender, self._answers.opened_ms(sender, request.session))
        else:
            is_behind = self._answers.is_behind(sender, taken.session)
            later = tuple(taken.later_keys)
            origin = GiveOrigin(taken.session, taken.sequence, later, self._frontier, is_behind)
            self._merging.begin(sender, origin, taken.entries, taken.offers, now)

    def _read_clock(self) -> tuple[NodeClock, int]:
        return self._staging.committed_clock, self._staging.committed_clock_hash
