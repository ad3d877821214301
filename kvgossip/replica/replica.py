"""The facade of a node: its inputs, and the effects that the driver collects with ``take_effects``.

An operation that cannot finish at once returns a ``Ticket``, and a later ``Done`` effect carries that ticket
with the result. A write takes these steps:

* ``write`` stages the change.
* ``take_effects`` returns a ``Commit`` of its batch, which the driver writes to disk.
* The driver calls ``handle_committed``, which produces the ``Done`` and starts the gossip.

An input normally ends with ``_react``, which lets all components react and drops all cached deadlines.
Frequent inputs take a shortcut if they affect only a few known components: they drop just those deadlines,
with ``_react_to_gossip`` if there may be messages to send, or else with ``invalidate_deadlines``. An input
that only records a fact for later decisions, such as ``handle_seeds``, does none of this.

The first commit persists the node's new generation. Until it is durable (``Admission.is_started``), the node
ignores its peers.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from random import Random

from kvgossip.errors import StoreError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.model.member import TAGS_MAX, AccountMode, SuspensionCause
from kvgossip.model.redis_offer import RedisOffer
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.replica.commit_handler import CommitAnnouncer, CommitFailure, CommitHandler
from kvgossip.replica.component import Component
from kvgossip.replica.components import Components
from kvgossip.replica.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.health.traffic_stats import TrafficStats
from kvgossip.replica.inbound import InboundDispatcher
from kvgossip.replica.interface.effects import Commit, Done, Effect, EffectQueue, Now, Send
from kvgossip.replica.interface.identity import NodeProfile, next_identity
from kvgossip.replica.interface.results import (
    LeaveResult,
    NoChange,
    Rejected,
    Ticket,
    WriteOutcome,
    WriteOutcomes,
)
from kvgossip.replica.interface.status import ConvergenceReport, ReadQuorumReport
from kvgossip.replica.membership.seed_list import SeedNames
from kvgossip.replica.outbound import OutboundSender
from kvgossip.replica.queries import ReplicaQueries
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.watches.cursor import Watch
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.write_dispatch import WriteLock, open_transaction, stage_changes
from kvgossip.replica.writes.datatypes.routing import keys_read_by
from kvgossip.replica.writes.operations import Change
from kvgossip.replica.writes.pending_batch import RumorOrigin
from kvgossip.replica.writes.transaction import Transaction
from kvgossip.store.element_index import ElementIndexes
from kvgossip.store.interface import CommitBatch, Store
from kvgossip.wire.messages import ChannelMessage, LedgerAsk, LedgerTold, Message, SentinelReferral

__all__ = ["NodeProfile", "Replica"]

REFRESH_MS = 500
"""Reads that demand fresh data trigger anti-entropy at most once in this interval."""


class Replica(ReplicaQueries):
    """The facade of one node's state machines. It is not thread-safe."""

    def __init__(
        self,
        profile: NodeProfile,
        *,
        store: Store,
        secret: ClusterSecret,
        rng: Random,
        start_number: StartNumber,
        now: Now,
        lost_rows: bool = False,
    ) -> None:
        """Load the state in ``store``. The first effect is a ``Commit`` of the new generation.

        If ``lost_rows`` is True, the store may have lost rows, so the node takes a new writer ID rather than
        risk issuing a dot twice. Raises ``StoreError`` or ``EncodingError`` if the store's metadata cannot be
        read.
        """
        self._next_ticket = 1
        self._next_refresh_ms = 0
        self._rng = rng
        self._cluster_name = secret.cluster
        self._effects, self._traffic = EffectQueue(), TrafficStats()
        self._element_indexes = ElementIndexes(store, profile.memory_limit_bytes)
        """They outlast a restart, so that ``rows`` stays valid for a caller that keeps it."""
        self._seed_names: SeedNames | None = None
        self._advertised: dict[Address, Address] = {}
        """What ``handle_advertised`` was told while the store was empty, for a restart after a snapshot."""
        self._start(profile, store, start_number, now, lost_rows=lost_rows)

    def _start(
        self, profile: NodeProfile, store: Store, start_number: StartNumber, now: Now, *, lost_rows: bool
    ) -> None:
        """Create all components from the content of ``store``."""
        rng = self._rng
        components = Components(
            profile,
            next_identity(store, rng, start_number),
            store=store,
            cluster=self._cluster_name,
            rng=rng,
            lost_rows=lost_rows,
            effects=self._effects,
            traffic=self._traffic,
            element_indexes=self._element_indexes,
            now=now,
        )
        super().__init__(components, self._cluster_name)
        self._registry = components.registry
        self._outbox = components.outbox
        self._announcer = CommitAnnouncer(components)
        self._commit_handler = CommitHandler(components, self._announcer)
        self._write_lock = WriteLock(components)
        self._inbound = InboundDispatcher(components)
        self._outbound = OutboundSender(components)
        self.local_member.stage()  # this node's identity, with the new generation
        self.handle_seeds(profile.seeds, now, self._seed_names)
        self.bootstrap.start(now)

    # -- inputs: clients

    def write(self, writes: Sequence[Change], now: Now) -> Ticket:
        """Apply independent changes in order. ``Done`` carries ``WriteOutcomes`` once they are durable."""
        assert not self.group_commit.is_locked, "a transaction is open"
        ticket = self._take_ticket()
        rejection = self.admission.rejection()
        if rejection is not None:
            rejections = self.admission.reject_each(writes, rejection)
            self._effects.add(Done(ticket, WriteOutcomes(tuple(rejections))))
            return ticket
        prefetched = self.group_commit.prefetch(keys_read_by(writes))
        outcomes = stage_changes(self._components, writes, prefetched, self.wall_clock.corrected(now))
        return self._respond_after_commit(ticket, outcomes, now)

    def check_convergence(self, now: Now, *, roots_only: bool = False) -> Ticket:
        """Check that all members have all writes. ``Done`` carries a ``ConvergenceReport`` within 10 s.

        With ``roots_only``, it compares the Merkle roots once, within 2 s. The report is empty if this node's
        first commit is not durable yet.
        """
        ticket = self._take_ticket()
        if not self.admission.is_started:
            self._effects.add(Done(ticket, ConvergenceReport(())))
            return ticket
        self.convergence_checks.begin(ticket, now.monotonic_ms, roots_only=roots_only)
        self._react(now)
        return ticket

    def find_copies(self, dot: Dot, now: Now, *, goal: AckGoal | None = None, wait_ms: int = 0) -> Ticket:
        """Find out which members have a write. ``Done`` carries a ``WriteAckReport`` within 2 s.

        With a ``goal`` (a number of replicas), the report comes when the goal is reached or after ``wait_ms``
        instead.
        """
        ticket, acks, now_ms = self._take_ticket(), self.write_acks, now.monotonic_ms
        if goal is None or not acks.try_join(ticket, dot, goal, wait_ms, now_ms):
            if goal is not None:
                self.disseminator.skip_batching_delay(now_ms)
            acks.begin(ticket, dot, goal, wait_ms, now_ms)
        self._react_to_gossip(now, acks)
        return ticket

    def catch_up_with(self, goal: AckGoal, now: Now, *, wait_ms: int, keys: tuple[Key, ...] = ()) -> Ticket:
        """Wait until this node has every write that the members in ``goal`` have stored by now.

        ``Done`` carries a ``ReadQuorumReport`` within ``wait_ms``. With ``keys``, the writes to those rows
        suffice.
        """
        ticket = self._take_ticket()
        if not self.admission.is_started:
            self._effects.add(Done(ticket, ReadQuorumReport()))
            return ticket
        self.read_quorum.begin(ticket, goal, wait_ms, now.monotonic_ms, keys)
        self._react(now)
        return ticket

    def request_anti_entropy(self, now: Now) -> None:
        """Request anti-entropy with all peers, at most once per ``REFRESH_MS``.

        If it is delayed, node clocks prove freshness instead (``repair/freshness.py``).
        """
        if now.monotonic_ms >= self._next_refresh_ms:
            self._next_refresh_ms = now.monotonic_ms + REFRESH_MS
            self._components.freshness.request(now.monotonic_ms)
            self.exchanges.scheduler.request_each(now.monotonic_ms)
            self._react(now)

    def leave(self, now: Now, timeout_ms: int = LEAVE_TIMEOUT_MS, *, will_return: bool = False) -> Ticket:
        """Hand all writes over to the remaining peers, then announce that this node is leaving.

        ``Done`` carries a ``LeaveResult`` within ``timeout_ms``. The caller must stop client writes first,
        because the replica keeps accepting them. With ``will_return``, the node is announced as stopped, and
        still counts toward a quorum.
        """
        ticket = self._take_ticket()
        if not self.admission.is_started:  # no peer has heard of this start
            self._effects.add(
                Done(ticket, LeaveResult(0, self.graceful_leave.estimate.count_all_pessimistically()))
            )
            return ticket
        self._components.snapshot_receiver.close()
        self.peers.membership.table.will_return = will_return
        self.graceful_leave.begin(ticket, now.monotonic_ms, timeout_ms)
        self._react(now)
        return ticket

    def watch(
        self,
        target: WatchTarget,
        on_update: Callable[[], None],
        *,
        token: WatchToken | None,
        reset_reason: str = "",
        now: Now,
    ) -> Watch:
        """Start a watch. The caller must end it with ``end_watch``.

        Call ``Watch.take`` for the first events, and again after each ``on_update``. ``token`` is the
        position to resume from. If the client sent an unusable token, ``reset_reason`` tells it why it must
        reload its state. ``on_update`` must not raise or call this replica.
        """
        watch = self.watches.register(target, on_update, token=token, reset_reason=reset_reason, now=now)
        self._registry.invalidate_deadlines(self.watches)
        return watch

    def end_watch(self, watch: Watch) -> None:
        self.watches.unregister(watch)
        self._registry.invalidate_deadlines(self.watches)

    # -- inputs: transactions
    #
    # A long transaction goes through three phases. ``handle_timer`` runs the last two in small steps. If both
    # have work left, announcing goes first, because the next commit waits for it.
    #
    #   locked       Until it ends, no commit begins, and entries from peers and timers that write must wait.
    #   draining     After it ends, that deferred work runs.
    #   announcing   After its commit, its rows are passed to gossip and to the watches.

    def begin_transaction(self, now: Now) -> Transaction:
        """Open a local transaction, which must be ended or suspended before the next input.

        It reads staged rows, including its own writes. If the node is rejecting writes, it reads committed
        rows and has each write rejected. ``write_dispatch.py`` has an example.
        """
        return open_transaction(self._components, self.wall_clock.corrected(now))

    def suspend_transaction(self, transaction: Transaction) -> None:
        """Allow inputs other than writes. Check ``transaction.failure`` before continuing it."""
        # Add the dots so far to the batch's node clock. Adding them all at the commit could stall the node.
        self.group_commit.merge_staged_dots()
        self._write_lock.acquire(transaction)

    def abort_transaction(self, rejection: Rejected, now: Now) -> None:
        """Discard the suspended transaction and all other staged writes. No commit may be in flight."""
        assert not self.group_commit.is_writing
        failure = CommitFailure.temporary(rejection.reason, rejection.detail)
        self._commit_handler.discard(failure, now.monotonic_ms)
        self._write_lock.fail_holder(rejection)
        self._react(now)

    def end_transaction(self, transaction: Transaction, now: Now) -> Ticket:
        """Close a transaction. ``Done`` carries ``WriteOutcomes`` once it is durable.

        The first outcome describes the commit: ``Rejected`` if it failed, and otherwise ``NoChange``. The
        outcome of each write follows.
        """
        ticket = self._take_ticket()
        outcomes = [NoChange(), *transaction.outcomes]
        if transaction.failure is not None:  # it was discarded while suspended
            self._effects.add(Done(ticket, WriteOutcomes.all_rejected(transaction.failure, len(outcomes))))
        elif transaction.write_rejection is not None:  # it could only read, so there is nothing to commit
            self._effects.add(Done(ticket, WriteOutcomes(tuple(outcomes))))
        else:
            self._respond_after_commit(ticket, outcomes, now)
        if self.group_commit.is_locked:  # it was a long transaction
            self._write_lock.release()
            self._react(now)
        return ticket

    @property
    def is_finishing_transaction(self) -> bool:
        """True while ``handle_timer`` has draining or announcing left to do after a long transaction.

        The driver holds back further writes meanwhile, so that transactions cannot starve replication.
        """
        return self._write_lock.is_draining or self._announcer.is_announcing

    def _continue_after_transaction(self, now: Now) -> None:
        if self._announcer.is_announcing:
            self._announcer.announce_next_rows(now)
        else:
            self._inbound.receive_deferred(now)
            self._write_lock.is_draining = self._inbound.has_deferred_messages
        self._registry.invalidate_all_deadlines()

    # -- inputs: operators

    def set_tags(self, tags: tuple[tuple[str, str], ...], now: Now) -> None:
        """Replace the announced tags until the next restart. ``tags`` must be sorted by key.

        Raises ``EncodingError`` and changes nothing if there are too many, or one is too long or not
        printable.
        """
        table = self.peers.membership.table
        local = replace(table.local_member, tags=tags)
        local.check()
        was_inner = table.local_member.is_inner
        table.set_local_member(local)
        if was_inner:
            table.set_inner(is_inner=len(tags) < TAGS_MAX)
        self._react(now)

    def set_accounts(self, mode: AccountMode, digest: int, cause: SuspensionCause, now: Now) -> None:
        """Announce which accounts this node accepts."""
        self.local_member.set_account_mode(mode, cause)
        self.local_member.accounts_digest = digest
        table = self.peers.membership.table
        local = replace(table.local_member, account_mode=mode, accounts_digest=digest)
        if local != table.local_member:
            table.set_local_member(local)
        self._react(now)

    def offer_redis(self, offer: RedisOffer) -> None:
        """Announce this node's Redis port and its role. The offer's version is assigned here.

        Like ``send``, this is allowed during a transaction, and must be followed by ``flush``.
        """
        membership = self.peers.membership
        local = membership.table.local_member
        membership.table.set_local_member(replace(local, redis=offer._replace(version=local.version + 1)))
        membership.send_redis_offer(peer.member for peer in membership.table.live())

    def send(self, to: Address, message: SentinelReferral | LedgerAsk | LedgerTold) -> None:
        """Queue a message of a protocol that the runtime implements."""
        if self.admission.is_started:
            self._outbox.send(to, message)

    def flush(self, now: Now) -> None:
        if self.admission.is_started:
            self._react(now)

    def move(self, peer: Address, api: str, now: Now) -> None:
        """Advertise new addresses until the next restart. The caller must reopen the peer links.

        Raises ``EncodingError`` and changes nothing if an address is too long.
        """
        table = self.peers.membership.table
        local = replace(table.local_member, peer=peer, api=api)
        local.check()
        self.local_member.set_addresses(peer, api)
        table.set_local_member(local)
        self.disseminator.handle_members(now.monotonic_ms)
        self._react(now)

    def forget(self, replica: ReplicaId, now: Now) -> bool:
        """Permanently remove a member that is down or has left, so that no node waits for it any longer.

        Return False if the member is alive, suspect or unknown.
        """
        is_forgotten = self.peers.membership.forget(replica)
        self._react(now)
        return is_forgotten

    def declare_complete(self, now: Now) -> Ticket:
        """Accept this node's copy as complete, because its bootstrap source is permanently gone.

        ``Done`` carries ``NoChange`` once that is durable, or ``Rejected``. A complete node is unaffected. A
        node that is blocked by its disk cannot record the decision, so it holds only until a restart.
        """
        ticket = self._take_ticket()
        if self.bootstrap.is_disk_blocked:
            self.bootstrap.declare_complete(now.monotonic_ms)
            self._effects.add(Done(ticket, NoChange()))
            return ticket
        rejection = self.admission.rejection()
        if rejection is not None:
            self._effects.add(Done(ticket, rejection))
            return ticket
        self.bootstrap.declare_complete(now.monotonic_ms)
        self.group_commit.stage_result(ticket, NoChange())
        self._react(now)
        return ticket

    def record_backup(self, taken_ms: int, now: Now) -> None:
        """Record a successful backup of this node's data as of the wall time ``taken_ms``."""
        self.last_backup.record(taken_ms)
        self._react(now)

    # -- inputs: network, timer and disk

    def receive(self, sender: Address, data: bytes, now: Now) -> None:
        """Handle a frame from the peer at ``sender``. Invalid content is counted and never raises."""
        if self.admission.is_started:
            is_only_gossip = self._inbound.receive(sender, data, now)  # a push or its acknowledgment
            if is_only_gossip:
                self._react_to_gossip(now, self.peers, self.exchanges, self._components.merger)
            else:
                self._react(now)

    def handle_stall(self, now: Now) -> None:
        """Tell the failure detector that this process stalled past its deadline.

        The failure detector would otherwise blame the peers for the silence. Call this before passing in the
        frames that arrived meanwhile, and ``handle_timer`` after them.
        """
        if self.admission.is_started:
            self.peers.membership.detect_local_stall(now.monotonic_ms)
            self._registry.invalidate_all_deadlines()

    def set_problem_source(self, read_problems: Callable[[], tuple[str, ...]]) -> None:
        """Tell convergence checks where to read the health problems that are not gossiped."""
        self.convergence_checks.read_problems = read_problems

    def begin_catch_up(self, cause: HealthProblem, now: Now, *, is_clock_step: bool = False) -> None:
        """Report that this node has restarted or was paused (``bootstrap/catch_up.py``).

        Call this before passing in the frames that arrived meanwhile.
        """
        if cause is HealthProblem.PAUSED:
            self._components.freshness.handle_pause(now)
        self.catch_up.begin(cause, now.monotonic_ms, is_clock_step=is_clock_step)
        self.watches.handle_catch_up(self.catch_up.started_ms, now)
        self._registry.invalidate_deadlines(self.catch_up)

    def handle_timer(self, now: Now) -> None:
        """Run the work that is due. It is safe to call this early, late or twice."""
        self._commit_handler.handle_timer(now.monotonic_ms)
        if self.is_finishing_transaction:
            self._continue_after_transaction(now)
        if not self.admission.is_started:
            self.bootstrap.react(now)
        elif self._registry.is_only_due(self.disseminator, now.monotonic_ms):
            self.disseminator.handle_timer(now)
            self._react_to_gossip(now)
        else:
            self._registry.handle_timer(now)
            self._react(now)

    def handle_advertised(self, dialed: Address, advertised: Address) -> None:
        """Record that the node reached at ``dialed`` advertises another address.

        Call this before ``handle_connected`` for the same connection.
        """
        if not self._components.store.tree.root.row_count:
            self._advertised[dialed] = advertised
        self.peers.cluster_check.seed_discovery.seeds.record_advertised(dialed, advertised)
        self.peers.membership.handle_advertised(dialed, advertised)

    def handle_connected(self, to: Address, now: Now) -> None:
        """Handle a new connection with ``to``, whichever side opened it."""
        if self.admission.is_started:
            self.peers.handshake.send_hello(to)
            self._components.merger.handle_connected(to, now.monotonic_ms)
            self.exchanges.handle_connected(to, now.monotonic_ms)
            self._react(now)

    def handle_reconnected(self, to: Address, now: Now) -> None:
        """Resend what ``to`` has not acknowledged, because the previous connection may have lost it.

        Call this after ``handle_connected``. It only saves waiting for the retransmission timers.
        """
        if self.admission.is_started:
            self.disseminator.handle_reconnected(to, now.monotonic_ms)
            self.exchanges.handle_reconnected(to, now.monotonic_ms)
            self._components.peer_events.handle_reconnected(to, now.monotonic_ms)
            self._components.snapshot_receiver.handle_reconnected(to, now.monotonic_ms)
            self._react(now)

    def handle_send_failed(self, to: Address, now: Now) -> None:
        """Handle dropped frames for ``to``. Anti-entropy repairs any data that they carried."""
        self._effects.count("sends_failed")
        self.peers.handle_send_failed(to, now.monotonic_ms)
        self._components.cluster_search.handle_send_failed(to)
        self.disseminator.handle_send_failed(to, now.monotonic_ms)
        self.exchanges.handle_send_failed(to, now.monotonic_ms)
        self.graceful_leave.handle_send_failed(to)
        self._components.snapshot_receiver.handle_send_failed(to)
        self._react(now)

    def handle_address_refused(self, address: Address, source_ip: str, now: Now) -> None:
        """Record that an authenticated process was refused, because another process has ``address``."""
        if self.admission.is_started:
            self.peers.handle_address_refused(address, source_ip, now.monotonic_ms)
            self._react(now)

    def handle_outdated(self, to: Address, now: Now) -> None:
        """Record that the node dialed at ``to`` is too old even for the transport's handshake."""
        if self.admission.is_started:
            self._components.peer_events.refuse_outdated(to, None, now.monotonic_ms)
            self._react(now)

    def handle_seeds(self, seeds: Sequence[Address], now: Now, names: SeedNames | None = None) -> None:
        """Replace the seeds after their names have been resolved again.

        ``names`` has the addresses of each configured seed, including those that are left out of ``seeds``
        because they lead to this node.
        """
        self._seeds, self._seed_names = tuple(seeds), names
        self.peers.set_seeds(seeds, names or {})
        self._components.writer_id_check.set_seeds(self.peers.cluster_check.seed_discovery.seeds.silent())

    def handle_pending_seeds(self, seeds: Sequence[Address], now: Now) -> None:
        """Report the seeds with an open or pending connection.

        A node without data waits for their Hello, which tells it whether there is data to copy.
        """
        self.bootstrap.handle_pending_seeds(seeds)
        if self.admission.is_started:
            self._react(now)

    def join(self, address: Address, now: Now) -> None:
        """Merge with the cluster of the node at ``address``, at an operator's request."""
        self.peers.join(address)
        self._react(now)

    def handle_vitals(self, vitals: Vitals, now: Now) -> None:
        """Accept the process and host measurements that the runtime takes every few seconds."""
        if self.admission.is_started:
            self._components.health.handle_vitals(vitals, now)
            self._react(now)

    def ping_if_silent(self, now: Now) -> None:
        """Prompt silent peers to respond, so that ``hears_no_peer`` is reliable. Call it every second."""
        if self.admission.is_started and self.peers.membership.ping_if_silent(now.monotonic_ms):
            self._react(now)

    def route(self, to: Address, message: ChannelMessage, now: Now) -> Send | None:
        """Encode, address and count a message that bypasses the replica. Return None if it has no route."""
        return self._outbound.route(to, message, now.monotonic_ms)

    def count_received(self, peer: Address, message: Message, size: int) -> None:
        """Include a frame that bypasses the replica in the traffic statistics."""
        self._components.traffic.count_received(message, size, is_cross_zone=self.peers.is_cross_zone(peer))

    def handle_committed(self, batch: CommitBatch, now: Now) -> None:
        """Report that the batch of the last ``Commit`` is durable."""
        committed = self._commit_handler.finish(batch, now)
        self._write_lock.handle_committed()
        # If a round of the writer ID check is due, run it right away.
        is_unverified = self._components.writer_id_check.is_pending
        if is_unverified:
            self._components.writer_id_check.handle_timer(now)
        # The fast path suffices if all jobs were gossip. Any other job resumes an anti-entropy exchange.
        if is_unverified or not all(isinstance(job.origin, RumorOrigin) for job in committed.jobs):
            self._react(now)
        else:
            self._react_to_gossip(now)

    def handle_commit_stalled(self, now: Now) -> None:
        """Report that the last ``Commit`` has exceeded ``commit_timeout_ms``, and still awaits its result.

        New writes are rejected until then. The staged ones get their ``Done`` as usual.
        """
        self.admission.handle_commit_stalled(self._components.profile.tuning.commit_timeout_ms)
        self.bootstrap.handle_commit_failed()
        self._react(now)

    def handle_commit_failed(self, batch: CommitBatch, error: StoreError, now: Now) -> None:
        """Report a failed or uncertain commit. All writes staged on top of it are rejected too."""
        rejection = self._commit_handler.fail(error, now.monotonic_ms)
        self._write_lock.fail_holder(rejection)
        self.bootstrap.handle_commit_failed()
        self._react(now)

    # -- inputs: snapshot transfer

    def has_snapshot_in_transit(self, peer: Address, now: Now) -> bool:
        """Return True if a snapshot, which cannot resume, may depend on the connection with ``peer``."""
        source, receiver = self.snapshot_source, self._components.snapshot_receiver
        return source.is_sending_to(peer, now.monotonic_ms) or receiver.is_receiving_from(peer)

    def set_slow_link_source(self, is_link_slow: Callable[[Address], bool]) -> None:
        """Tell the replica how to find out whether a link is too slow for a snapshot."""
        self.snapshot_source.is_link_slow = is_link_slow

    def set_awaited_link_source(self, is_awaiting_link: Callable[[Address], bool]) -> None:
        """Tell the replica how to find out whether the transport is holding back the connection to a peer."""
        self.peers.membership.failure_detector.is_awaiting_link = is_awaiting_link

    def set_open_aliases(self, aliases: Mapping[Address, Address]) -> None:
        """Give the replica a live map from dialed to advertised addresses, for the links that are open."""
        self.peers.cluster_check.seed_discovery.seeds.open_aliases = aliases

    @property
    def can_ingest_snapshot(self) -> bool:
        """True if the driver should call ``ingest_snapshot``, as soon as no ticket is outstanding."""
        # After a failed commit, some metadata is in neither the store nor a batch until it is restaged.
        return (
            self._components.snapshot_receiver.can_ingest and self._commit_handler.next_deadline_ms() is None
        )

    def ingest_snapshot(self, now: Now) -> bool:
        """Ingest the snapshot that has arrived, and restart on it. Return False if it was discarded instead.

        This blocks on the disk. The restart replaces every component, and begins a new generation. Only what
        the driver has configured is kept, and the statistics. After it, the driver must load its own state
        from the store again, as at startup.
        """
        assert self.can_ingest_snapshot
        earlier = self._components
        source = earlier.snapshot_receiver.ingest(self.wall_clock.wall_ms(now))
        if source is None:
            self._react(now)
            return False
        earlier.admission.close("the replica has not loaded its snapshot: restart this node")
        self._element_indexes.clear()
        self._traffic.count_ingested(earlier.store.tree.root.row_count)
        local = self.peers.membership.table.local_member
        is_awaiting_link = self.peers.membership.failure_detector.is_awaiting_link
        profile = replace(earlier.profile, peer=local.peer, api=local.api, tags=local.tags, seeds=self._seeds)
        self._start(profile, earlier.store, StartNumber(self._rng.getrandbits(64) or 1), now, lost_rows=False)
        self.set_problem_source(earlier.convergence_checks.read_problems)
        self.set_slow_link_source(earlier.snapshot_source.is_link_slow)
        self.set_awaited_link_source(is_awaiting_link)
        self.set_open_aliases(earlier.peers.cluster_check.seed_discovery.seeds.open_aliases)
        if local.redis is not None:
            self.offer_redis(local.redis)
            self._outbox.take()  # nothing is sent before the new generation is durable
        for dialed, advertised in self._advertised.items():
            self.handle_advertised(dialed, advertised)
        self.lag.continue_from(earlier.lag)
        self.bootstrap.resume_after_snapshot(source, now.monotonic_ms)
        return True

    # -- outputs

    def take_effects(self, *, may_commit: bool = True) -> list[Effect]:
        """Drain the effects produced since the last call, in order.

        If ``may_commit`` is False, no ``Commit`` is emitted, and the open batch keeps collecting writes.
        """
        may_commit = may_commit and not self._announcer.is_announcing
        batch = self.group_commit.begin_commit() if may_commit and not self.admission.is_closed else None
        if batch is not None:
            self._effects.add(Commit(batch))
        return self._effects.take()

    def next_deadline_ms(self) -> int | None:
        """Return the monotonic time at which to call ``handle_timer``, or None if nothing is scheduled."""
        if self.is_finishing_transaction:
            return 0  # already due
        # After a failed commit, this is when the metadata that it lost is staged again.
        restage_ms = self._commit_handler.next_deadline_ms()
        if not self.admission.is_started:
            return restage_ms
        due_ms = self._registry.next_deadline_ms()
        # SWIM always has a deadline, so ``due_ms`` is tested for None only to satisfy the type checker.
        return due_ms if restage_ms is None or due_ms is None else min(due_ms, restage_ms)

    def check_invariants(self) -> None:
        self.group_commit.check_invariants()
        self.admission.check_invariants()
        self._registry.check_invariants()
        self._commit_handler.check_invariants()
        assert not self._outbox.messages, "the outbox was not flushed"

    # -- private

    def _take_ticket(self) -> Ticket:
        self._next_ticket += 1
        return Ticket(self._next_ticket - 1)

    def _respond_after_commit(self, ticket: Ticket, outcomes: list[WriteOutcome], now: Now) -> Ticket:
        """Attach ``outcomes`` to the open batch, so that their ``Done`` follows its commit.

        If the batch has no changes and no commit is in flight (``has_ready_responses``), there is nothing to
        wait for, and ``_react`` responds at once.
        """
        self.group_commit.stage_result(ticket, WriteOutcomes(tuple(outcomes)))
        if self.group_commit.has_ready_responses or self._outbox.messages or self._registry.has_work():
            self._react(now)
        return ticket

    def _react_to_gossip(self, now: Now, *affected: Component) -> None:
        """The fast path of ``_react`` for the most frequent inputs: commits and gossip of writes.

        These usually involve only the disseminator, which sends the gossip, and the ``affected`` components.
        The cached deadlines of all other components stay valid.
        """
        if self.group_commit.has_ready_responses or self._registry.has_work():
            self._react(now)
            return
        self._registry.invalidate_deadlines(self.disseminator, *affected)
        if self._outbox.messages:
            self._outbound.send_all(now)

    def _react(self, now: Now) -> None:
        """Let the components react, deliver the responses that need no commit, and flush the outbox."""
        self._registry.react(now)
        if self.group_commit.has_ready_responses:
            self._commit_handler.respond(self.group_commit.take_ready_responses(), now.monotonic_ms)
            # Those responses may have finished an anti-entropy exchange, so that the next one can start.
            self.exchanges.scheduler.handle_progress(now.monotonic_ms)
            self.read_quorum.react(now)  # or a row poll
        self._outbound.send_all(now)
