"""The sans-I/O replica: the complete logic of a node, without sockets, threads or a clock.

Inputs are method calls that carry the current time. Outputs are effect values, which the driver collects with
``take_effects``. ``Replica`` is a facade over the state machines in ``node/components.py``.
``node/inbound.py`` routes each peer message to one of them. Writes and merges are batched by ``GroupCommit``,
and ``node/commit_handler.py`` responds once they are durable. After each input the components react to each
other (``node/component_registry.py``).

One invariant simplifies everything else: nothing leaves the node before it is durable. Outgoing messages are
built from committed rows and clocks, and a response that depends on staged rows waits for their commit.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from random import Random

import kvgossip
from kvgossip.errors import StoreError
from kvgossip.model.aggregate import Aggregate
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.digest import format_digest
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.history.policy import Policies
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.model.tokens.checkpoints import Checkpoints
from kvgossip.model.tokens.session_token import Session
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.commit_handler import CommitHandler
from kvgossip.node.component_registry import Component
from kvgossip.node.components import Components
from kvgossip.node.gc.coordinator import GcStatus
from kvgossip.node.health import Vitals
from kvgossip.node.inbound import InboundDispatcher
from kvgossip.node.interface.effects import Commit, Done, Effect, Now
from kvgossip.node.interface.identity import NodeProfile, next_identity
from kvgossip.node.interface.results import (
    LeaveResult,
    NoChange,
    Rejected,
    RejectReason,
    Ticket,
    WriteOutcome,
    WriteOutcomes,
)
from kvgossip.node.interface.status import ConvergenceReport, Lag, MemberStatus, ReplicaStatus
from kvgossip.node.lifecycle.bootstrap import BootstrapPhase
from kvgossip.node.lifecycle.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.node.outbound import OutboundSender
from kvgossip.node.replication.write_acks import AckGoal
from kvgossip.node.watches.cursor import Watch, WatchTarget
from kvgossip.node.write_dispatch import stage_changes
from kvgossip.node.write_path.committed_rows import RowError, RowReader
from kvgossip.node.write_path.group_commit import NO_PREFETCH
from kvgossip.node.write_path.merge_job import RumorOrigin
from kvgossip.node.write_path.operations import Change
from kvgossip.node.write_path.register_writes import keys_read_by
from kvgossip.node.write_path.transaction import StagedStore, Transaction
from kvgossip.store.interface import Batch, Store

__all__ = ["NodeProfile", "Replica"]

REFRESH_MS = 500
"""Reads that demand fresh data trigger anti-entropy at most once in this interval."""


class Replica:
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

        If ``lost_rows`` is True, the store may have lost rows, so dots are issued under a new writer ID.
        Raises ``StoreError`` or ``EncodingError`` if the store's metadata cannot be read.
        """
        self._secret = secret
        self._next_ticket = 1
        self._next_refresh_ms = 0
        self._components = components = Components(
            profile,
            next_identity(store, rng, start_number),
            store=store,
            cluster=secret.cluster,
            rng=rng,
            lost_rows=lost_rows,
            now=now,
        )
        self._registry = components.registry
        self._effects = components.effects
        self._outbox = components.outbox
        self._rows = components.rows
        self._group_commit = components.group_commit
        self._admission = components.admission
        self._clock = components.clock
        self._local_member = components.local_member
        self._peers = components.peers
        self._disseminator = components.disseminator
        self._exchanges = components.exchanges
        self._commit_handler = CommitHandler(components)
        self._inbound = InboundDispatcher(components)
        self._outbound = OutboundSender(components)
        self._bootstrap = components.bootstrap
        self._local_member.stage()
        self.handle_seeds(profile.seeds, now)
        self._bootstrap.start(now.monotonic_ms)

    # -- inputs: clients

    def write(self, writes: Sequence[Change], now: Now) -> Ticket:
        """Apply independent changes in order. ``Done`` carries ``WriteOutcomes`` once they are durable."""
        ticket = self._take_ticket()
        rejection = self._admission.rejection()
        if rejection is not None:
            self._effects.add(Done(ticket, WriteOutcomes.all_rejected(rejection, len(writes))))
            return ticket
        prefetched = self._group_commit.prefetch(keys_read_by(writes))
        outcomes = stage_changes(self._components, writes, prefetched, self._clock.corrected(now))
        return self._respond_after_commit(ticket, outcomes, now)

    def transact(self, body: Callable[[Transaction], None], now: Now) -> Ticket:
        """Run ``body`` as a local transaction. ``Done`` carries ``WriteOutcomes`` once it is durable.

        The first outcome describes the commit and is ``NoChange`` or ``Rejected``. One per write follows.
        """
        ticket, group_commit, corrected = self._take_ticket(), self._group_commit, self._clock.corrected(now)
        staged_store, rejection = (
            StagedStore(self._components.store, group_commit),
            self._admission.rejection(),
        )

        def stage(writes: Sequence[Change]) -> list[WriteOutcome]:
            current_rejection = rejection or self._admission.rejection(in_transaction=True)
            if current_rejection is not None:
                return [current_rejection] * len(writes)
            staged_store.track(writes)
            prefetched = group_commit.prefetch(keys_read_by(writes)) if len(writes) > 1 else NO_PREFETCH
            return stage_changes(self._components, writes, prefetched, corrected)

        if rejection is None:
            transaction = Transaction(
                RowReader(staged_store), stage, lambda: group_commit.clock, corrected.wall_ms
            )
        else:  # no commit may follow, so the transaction must not read staged rows
            transaction = Transaction(self._rows, stage, lambda: self.clock, corrected.wall_ms)
        body(transaction)
        outcomes = [NoChange(), *transaction.outcomes]
        if rejection is None:
            return self._respond_after_commit(ticket, outcomes, now)
        self._effects.add(Done(ticket, WriteOutcomes(tuple(outcomes))))
        return ticket

    def check(self, now: Now) -> Ticket:
        """Compare the Merkle roots of all members. ``Done`` carries a ``ConvergenceReport`` within 2 s.

        The report is empty if this node's first commit is not durable yet.
        """
        ticket = self._take_ticket()
        if not self._admission.is_started:
            self._effects.add(Done(ticket, ConvergenceReport(())))
            return ticket
        self._components.convergence_checks.begin(ticket, now.monotonic_ms)
        self._react(now)
        return ticket

    def find_copies(self, dot: Dot, now: Now, *, goal: AckGoal | None = None, wait_ms: int = 0) -> Ticket:
        """Find out which members have a write. ``Done`` carries a ``WriteAckReport`` within 2 s.

        With a ``goal``, the report comes when the goal is reached or after ``wait_ms`` instead.
        """
        ticket = self._take_ticket()
        if goal is not None:
            self._disseminator.skip_batching_delay(now.monotonic_ms)
        self._components.write_acks.begin(ticket, dot, goal, wait_ms, now.monotonic_ms)
        self._react(now)
        return ticket

    def refresh(self, now: Now) -> None:
        """Request anti-entropy with all peers, at most once per ``REFRESH_MS``."""
        if now.monotonic_ms >= self._next_refresh_ms:
            self._next_refresh_ms = now.monotonic_ms + REFRESH_MS
            self._exchanges.scheduler.request_each(now.monotonic_ms)
            self._react(now)

    def leave(self, now: Now, timeout_ms: int = LEAVE_TIMEOUT_MS) -> Ticket:
        """Hand all writes over to the remaining peers, then announce that this node is leaving.

        ``Done`` carries a ``LeaveResult`` within ``timeout_ms``. The caller must stop client writes first,
        because the replica keeps accepting them.
        """
        ticket = self._take_ticket()
        if not self._admission.is_started:  # no peer has heard of this start
            self._effects.add(Done(ticket, LeaveResult(0, self.count_unconfirmed())))
            return ticket
        self._components.graceful_leave.begin(ticket, now.monotonic_ms, timeout_ms)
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
        """Start a watch. Call its ``take`` now and after each ``on_update``, and finally ``end_watch``.

        ``token`` is the position to resume from, and ``reset_reason`` says why the client's token was
        unusable. ``on_update`` must not raise or call this replica.
        """
        watch = self._components.watches.register(
            target, on_update, token=token, reset_reason=reset_reason, now=now
        )
        self._registry.invalidate_deadlines(self._components.watches)
        return watch

    def seen_now(self, target: WatchTarget, now: Now) -> WatchToken:
        """Return a watch token that skips the current state and yields only future changes."""
        return self._components.watches.current_token(target, now)

    def end_watch(self, watch: Watch) -> None:
        """Unregister a watch."""
        self._components.watches.unregister(watch)
        self._registry.invalidate_deadlines(self._components.watches)

    def set_tags(self, tags: tuple[tuple[str, str], ...], now: Now) -> None:
        """Replace the announced tags until the next restart. ``tags`` must be sorted by key.

        Raises ``EncodingError`` and changes nothing if there are too many, or one is too long or not
        printable.
        """
        table = self._peers.membership.table
        local = replace(table.local_member, tags=tags)
        local.check()
        table.set_local_member(local)
        self._react(now)

    def move(self, peer: Address, api: str, now: Now) -> None:
        """Advertise new addresses until the next restart. The caller must reopen the peer links.

        Raises ``EncodingError`` and changes nothing if an address is too long.
        """
        table = self._peers.membership.table
        local = replace(table.local_member, peer=peer, api=api)
        local.check()
        self._local_member.set_addresses(peer, api)
        self._exchanges.set_address(peer)
        table.set_local_member(local)
        self._disseminator.handle_members(now.monotonic_ms)
        self._react(now)

    def forget(self, replica: ReplicaId, now: Now) -> bool:
        """Have the cluster forget a member that is down or has left. False if it is present, or unknown."""
        is_forgotten = self._peers.membership.forget(replica)
        self._react(now)
        return is_forgotten

    def declare_complete(self, now: Now) -> Ticket:
        """Accept this node's copy as complete, because its bootstrap source is permanently gone.

        ``Done`` carries ``NoChange`` once that is durable, or ``Rejected``. A complete node is unaffected.
        """
        ticket = self._take_ticket()
        rejection = self._admission.rejection()
        if rejection is not None:
            self._effects.add(Done(ticket, rejection))
            return ticket
        self._bootstrap.declare_complete(now.monotonic_ms)
        self._group_commit.stage_result(ticket, NoChange())
        self._react(now)
        return ticket

    def note_backup(self, taken_ms: int, now: Now) -> None:
        """Record a successful backup of this node's data as of the wall time ``taken_ms``."""
        self._components.last_backup.record(taken_ms)
        self._react(now)

    # -- inputs: network, timer and disk

    def receive(self, sender: Address, data: bytes, now: Now) -> None:
        """Handle a frame from the peer at ``sender``. Invalid content is counted and never raises."""
        if self._admission.is_started:
            if self._inbound.receive(sender, data, now):
                self._react_to_gossip(now, self._peers, self._exchanges, self._components.merger)
            else:
                self._react(now)

    def handle_late(self, now: Now) -> None:
        """Tell the failure detector that this process stalled past its deadline.

        Call this before passing in the frames that arrived meanwhile, and ``handle_timer`` after them.
        """
        if self._admission.is_started:
            self._peers.membership.detect_local_stall(now.monotonic_ms)
            self._registry.invalidate_all_deadlines()

    def handle_timer(self, now: Now) -> None:
        """Run the work that is due. It is safe to call this early, late or twice."""
        self._commit_handler.handle_timer(now.monotonic_ms)
        if not self._admission.is_started:
            self._bootstrap.advance(now.monotonic_ms)
        elif self._registry.is_only_due(self._disseminator, now.monotonic_ms):
            self._disseminator.handle_timer(now.monotonic_ms)
            self._react_to_gossip(now)
        else:
            self._registry.handle_timer(now)
            self._react(now)

    def handle_advertised(self, dialed: Address, advertised: Address) -> None:
        """Record that the node reached at ``dialed`` advertises another address.

        Call this before ``handle_connected`` for the same connection.
        """
        self._peers.cluster_check.seed_discovery.record_advertised(dialed, advertised)
        self._peers.membership.handle_advertised(dialed, advertised)

    def handle_connected(self, to: Address, now: Now) -> None:
        """Handle a new connection with ``to``, whichever side opened it."""
        if self._admission.is_started:
            self._peers.send_hello(to)
            self._components.merger.handle_connected(to, now.monotonic_ms)
            self._exchanges.handle_connected(to, now.monotonic_ms)
            self._react(now)

    def handle_send_failed(self, to: Address, now: Now) -> None:
        """Handle dropped frames for ``to``. Anti-entropy repairs any data that they carried."""
        self._effects.count("sends_failed")
        self._peers.handle_send_failed(to, now.monotonic_ms)
        self._disseminator.handle_send_failed(to, now.monotonic_ms)
        self._exchanges.handle_send_failed(to, now.monotonic_ms)
        self._components.graceful_leave.handle_send_failed(to)
        self._react(now)

    def handle_refused(self, now: Now) -> None:
        """Record that a running peer has rejected a connection from this node."""
        self._bootstrap.handle_rejected(now.monotonic_ms)

    def handle_seeds(self, seeds: Sequence[Address], now: Now) -> None:
        """Replace the seeds after their names have been resolved again."""
        self._peers.set_seeds(seeds)
        self._components.writer_id_check.set_seeds(seeds)

    def handle_pending_seeds(self, seeds: Sequence[Address], now: Now) -> None:
        """Set the seeds with an open or pending connection. An empty node waits for their Hello."""
        self._bootstrap.handle_pending_seeds(seeds)
        if self._admission.is_started:
            self._react(now)

    def join(self, address: Address, now: Now) -> None:
        """Merge with the cluster of the node at ``address``, at an operator's request."""
        self._peers.join(address)
        self._react(now)

    def handle_vitals(self, vitals: Vitals, now: Now) -> None:
        """Accept the process and host measurements that the runtime takes every few seconds."""
        if self._admission.is_started:
            self._components.health.handle_vitals(vitals, now)
            self._react(now)

    def sample_lag(self, now: Now) -> None:
        """Take the sample that ``lag`` needs once a second. It has no effects and moves no deadline."""
        self._components.lag.sample(now)

    def handle_committed(self, batch: Batch, now: Now) -> None:
        """Report that the batch of the last ``Commit`` is durable."""
        committed = self._commit_handler.finish(batch, now)
        is_unverified = self._components.writer_id_check.is_pending
        if is_unverified:
            self._components.writer_id_check.handle_timer(now)
        if is_unverified or not all(isinstance(job.origin, RumorOrigin) for job in committed.jobs):
            self._react(now)
        else:
            self._react_to_gossip(now)

    def handle_commit_failed(self, batch: Batch, error: StoreError, now: Now) -> None:
        """Report a failed or uncertain commit. All writes staged on top of it are rejected too."""
        self._commit_handler.fail(error, now.monotonic_ms)
        self._react(now)

    # -- queries (committed state only)

    def get(self, key: Key) -> Entry | None:
        """Return the entry of ``key``, which may be a tombstone. Raises ``CorruptRowError``."""
        return self._rows.get(key)

    def read(self, key: Key) -> tuple[Entry, str] | None:
        """Return an entry and its version, which is equal on all nodes that store the same entry.

        Raises ``CorruptRowError``.
        """
        return self._rows.read(key)

    def read_many(self, keys: Sequence[Key]) -> list[tuple[Entry, str] | RowError | None]:
        """Return the result or error of ``read`` for each key, at half the cost of separate reads."""
        return self._rows.read_many(keys)

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[tuple[Key, Entry, str]]:
        """Keys in order with their entries and versions, as ``Store.scan`` finds them; tombstones included.

        Raises ``CorruptRowError``.
        """
        return self._rows.scan(start, end, rows_max=rows_max, bytes_max=bytes_max, reverse=reverse)

    def scan_bytes(
        self, start: Key, end: Key, *, rows_max: int, bytes_max: int
    ) -> Sequence[tuple[Key, bytes]]:
        """Like ``scan``, but without decoding the entries, for callers that only count."""
        return self._rows.scan_bytes(start, end, rows_max=rows_max, bytes_max=bytes_max)

    def hash_of(self, key: Key) -> int:
        """The position of a key in the Merkle tree: 64 bits, the same on all nodes of a cluster."""
        return self._group_commit.hash_of(key)

    def find_keys(self, first_hash: int, last_hash: int, *, rows_max: int) -> list[Key]:
        """Return the keys in a range of hashes, in hash order. Raises ``CorruptRowError``."""
        positions = self._components.store.scan_positions(
            first_hash, last_hash, rows_max=rows_max, after=None
        )
        return [key for _, key in positions]

    @property
    def may_have_collections(self) -> bool:
        """False if this node has never stored or staged a set or a map."""
        return self._group_commit.has_extended_types

    @property
    def history_policies(self) -> Policies:
        return self._components.policy_table.policies

    def status(self) -> ReplicaStatus:
        root = self._components.store.tree.root
        return ReplicaStatus(
            name=self._components.profile.name,
            cluster=self._secret.cluster,
            cluster_id=self._peers.cluster_check.identity.id.hex(),
            software=kvgossip.__version__,
            replica=self._local_member.identity.replica,
            generation=self._local_member.identity.generation,
            start_number=self._local_member.identity.start_number,
            root=format_digest(root.sum),
            entry_count=root.row_count,
            clock=self._group_commit.committed_clock,
            is_started=self._admission.is_started,
            read_only_because=self.read_only_because,
            clock_correction_ms=self._clock.correction_ms,
            hot_rumor_count=self._disseminator.hot_count,
            entry_counts=self._components.scrubber.entry_counts,
            counters=self._counters(),
        )

    @property
    def clock(self) -> NodeClock:
        """The committed node clock: the dots of all writes that reads on this node reflect."""
        return self._group_commit.committed_clock

    @property
    def frontier(self) -> GcHorizon:
        """The GC horizon in effect on this node."""
        return self._components.horizon_state.effective

    def go_on(self, session: Session, dots: Iterable[Dot]) -> Session:
        """Advance a client's session past a read that returned ``dots``, which is empty for a miss.

        Return ``session`` itself if the read adds nothing to it.
        """
        horizon_state = self._components.horizon_state
        session = session.with_dots(dots, self._group_commit.committed_clock, horizon_state.effective)
        return (
            session.requiring_horizon(horizon_state.latest_id)
            if horizon_state.is_dropping_stale_rows
            else session
        )

    @property
    def checkpoints(self) -> Checkpoints:
        """The node clock checkpoints that keep this node's watch tokens short."""
        return self._components.watches.checkpoints

    def find_frontier(self, horizon_id: int) -> NodeClock | None:
        """Return the node clock of the GC horizon or checkpoint with this ID, or None if it is unknown."""
        return self._components.watches.find_base_clock(horizon_id)

    def staleness_ms(self, now: Now) -> int | None:
        """Return the time since this node was last fully in sync with any peer.

        This estimates how stale its data may be. It is None if the node has not synced since it started, and
        0 if there is no other node.
        """
        return self._components.staleness_ms(now)

    def synchronized_since(self, monotonic_ms: int) -> set[ReplicaId]:
        """Return the members with which this node has fully synced after ``monotonic_ms``."""
        return self._components.convergence_checks.synchronized_since(monotonic_ms)

    def lag(self, now: Now) -> Lag | None:
        """Estimate how far this node is behind its peers; None if it is not known to be behind."""
        return self._components.lag.read(now.monotonic_ms)

    def count_unconfirmed(self) -> int:
        """Count the writes that a member may be missing, based on earlier anti-entropy exchanges."""
        return self._components.graceful_leave.count_unconfirmed()

    def count_backlog(self, to_hand_over: NodeClock) -> int:
        """Return an upper bound on the writes in ``to_hand_over`` that a leave would still have to send."""
        return self._components.graceful_leave.count_backlog(to_hand_over)

    def retirement(self) -> GcStatus:
        """Return the status of tombstone GC: its backlog, and the members that block it."""
        return self._components.gc_coordinator.status()

    @property
    def read_only_because(self) -> str | None:
        """Why this node rejects all writes, or all except deletes. None if it accepts writes."""
        return self._admission.read_only_reason

    def refusal_of_values(self) -> Rejected | None:
        """Return the rejection that a PUT would get now, if any. A delete may still be accepted."""
        return self._admission.rejection() or self._admission.disk_full_rejection()

    @property
    def is_overloaded(self) -> bool:
        """True while writes are rejected because too many bytes are waiting for the disk."""
        rejection = self._admission.rejection()
        return rejection is not None and rejection.reason is RejectReason.OVERLOADED

    @property
    def troubles(self) -> tuple[str, ...]:
        """This node's health problems: those last announced, plus the current state of its disk."""
        announced, disk_problem = (
            self._peers.membership.table.local_member.troubles,
            self._admission.health_problem,
        )
        return announced if disk_problem is None else tuple(sorted({*announced, disk_problem}))

    @property
    def is_catching_up(self) -> bool:
        """True while this node is bootstrapping and must not serve clients."""
        return self._bootstrap.is_bootstrapping

    @property
    def is_incomplete(self) -> bool:
        """True if this node knows that its cluster has data that it has not copied.

        A key that is absent here may then exist. False in a new cluster, and for an isolated complete node.
        """
        return self._bootstrap.is_incomplete

    @property
    def has_bootstrap_source(self) -> bool:
        """True if this node is incomplete and can currently reach a peer with a complete copy."""
        return self._bootstrap.has_source

    @property
    def cluster_id(self) -> bytes:
        return self._peers.cluster_check.identity.id

    @property
    def has_joined_data(self) -> bool:
        """True if this node has joined another cluster that holds data, since it started."""
        return self._peers.cluster_check.joined_through is not None

    @property
    def is_looking(self) -> bool:
        """True while an empty node waits for its seeds to respond."""
        return self._bootstrap.phase is BootstrapPhase.DISCOVERING

    @property
    def has_lasting_writer(self) -> bool:
        """False while counter increments use a temporary writer ID (``node/write_path/writer_id.py``).

        Such an ID adds a shard to each counter that is incremented under it.
        """
        return not (self._group_commit.has_extended_types and self._components.writer_id_check.is_pending)

    @property
    def why_incomplete(self) -> str | None:
        """Why this node may be missing data, phrased to follow "the node". None if it is complete.

        An incomplete node may still serve clients if no complete copy is reachable.
        """
        return self._bootstrap.incomplete_reason

    @property
    def last_backup_ms(self) -> int | None:
        """The wall time of this node's last successful backup, or None."""
        return self._components.last_backup.taken_ms

    @property
    def clock_correction_ms(self) -> int:
        """The offset added to the wall clock because it disagrees with most peers. Usually 0."""
        return self._clock.offsets.correction_ms

    @property
    def spared_count(self) -> int:
        """How many updates were not gossiped, because their writer confirmed that all nodes had them."""
        return self._disseminator.suppressed_count

    @property
    def writer(self) -> ReplicaId:
        """The writer ID under which this node currently issues dots."""
        return self._group_commit.writer.id

    def is_stranger(self, address: Address) -> bool:
        """True if the node that was reached at ``address`` belongs to another cluster."""
        return self._peers.cluster_check.foreign_nodes.is_at(address)

    @property
    def may_be_copy(self) -> bool:
        """True if the data directory was last used elsewhere, and lists members that a clone could
        disturb.
        """
        return self._group_commit.writer.has_moved and bool(self._peers.membership.table.peers)

    def wall_ms(self, now: Now) -> int:
        """Return the skew-corrected wall time that timestamps and TTLs use."""
        return self._clock.wall_ms(now)

    def clock_offset_ms(self, replica: ReplicaId) -> int | None:
        """Return how far a member's uncorrected clock is ahead of this node's, or None if unknown."""
        return self._clock.offsets.offset_ms(replica)

    def members(self, now: Now) -> list[MemberStatus]:
        """Return the status of this node, followed by the other members sorted by name."""
        local, *others = self._peers.statuses(now)
        return [replace(local, member=replace(local.member, troubles=self.troubles)), *others]

    @property
    def has_majority(self) -> bool:
        """True if most members that have not left are present. Otherwise none is forgotten automatically."""
        return self._peers.membership.table.has_majority

    def aggregate(self, metric: str, now: Now) -> Aggregate | None:
        """Return the latest estimate of a cluster-wide metric, or None before the first one.

        Raises ``ValueError`` if ``metric`` is not in ``METRICS`` (``model/aggregate.py``).
        """
        return self._components.aggregation.aggregate(metric, now.monotonic_ms)

    def sample_member(self, now: Now) -> MemberStatus | None:
        """Return a random live and healthy peer, or None if there is none."""
        return self._peers.sample(now)

    # -- outputs

    def take_effects(self, *, may_commit: bool = True) -> list[Effect]:
        """Drain the effects produced since the last call, in order.

        If ``may_commit`` is False, no ``Commit`` is emitted, and the open batch keeps collecting writes.
        """
        batch = self._group_commit.begin_commit() if may_commit and not self._admission.is_closed else None
        if batch is not None:
            self._effects.add(Commit(batch))
        return self._effects.take()

    def next_deadline_ms(self) -> int | None:
        """Return the monotonic time at which to call ``handle_timer``, or None if nothing is scheduled."""
        restage_ms = self._commit_handler.next_deadline_ms()
        if not self._admission.is_started:
            return restage_ms
        due_ms = self._registry.next_deadline_ms()
        return due_ms if restage_ms is None or due_ms is None else min(due_ms, restage_ms)

    def check_invariants(self) -> None:
        self._registry.check_invariants()
        self._commit_handler.check_invariants()
        assert not self._outbox.messages, "a message waits for the next input"

    # -- private

    def _take_ticket(self) -> Ticket:
        self._next_ticket += 1
        return Ticket(self._next_ticket - 1)

    def _respond_after_commit(self, ticket: Ticket, outcomes: list[WriteOutcome], now: Now) -> Ticket:
        self._group_commit.stage_result(ticket, WriteOutcomes(tuple(outcomes)))
        if self._group_commit.has_ready_responses or self._outbox.messages or self._registry.has_work():
            self._react(now)
        return ticket

    def _react_to_gossip(self, now: Now, *affected: Component) -> None:
        """The fast path of ``_react`` for the most frequent inputs: commits and gossip of writes.

        These usually involve only the disseminator and the ``affected`` components.
        """
        if self._group_commit.has_ready_responses or self._registry.has_work():
            self._react(now)
            return
        self._registry.invalidate_deadlines(self._disseminator, *affected)
        if self._outbox.messages:
            self._outbound.send_all(now)

    def _react(self, now: Now) -> None:
        """Let the components react, deliver the responses that need no commit, and flush the outbox."""
        self._registry.react(now)
        if self._group_commit.has_ready_responses:
            self._commit_handler.respond(self._group_commit.take_ready_responses(), now.monotonic_ms)
            self._exchanges.scheduler.handle_progress(now.monotonic_ms)
        self._outbound.send_all(now)

    def _counters(self) -> dict[str, int]:
        """Collect the metric counters of all components, as totals since startup."""
        components, scheduler, membership = (
            self._components,
            self._exchanges.scheduler,
            self._peers.membership,
        )
        return {
            **self._effects.counters,
            **components.traffic.counters(),
            **self._disseminator.counters(),
            "exchanges_completed": scheduler.completed_count,
            "exchanges_broken": scheduler.failed_count,
            "exchanges_put_off": scheduler.postponed_count,
            "entries_refused": components.merger.rejected_count,
            "probes_sent": membership.failure_detector.sent_count,
            "probes_failed": membership.failure_detector.failed_count,
            "suspicions_refuted": membership.table.refuted_count,
            "members_refused": membership.table.rejected_count,
            "recounts": components.scrubber.completed_count,
            "recount_differences": components.scrubber.mismatch_count,
            "stamps_ahead": self._group_commit.hlc.ahead_count,
            "stamps_given_up": self._group_commit.hlc.reset_count,
        }
