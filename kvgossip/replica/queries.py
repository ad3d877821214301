"""The read-only half of the ``Replica`` facade: data reads, tokens, health and status.

Reads see only committed data. Queries produce no effects and move no deadline, so the driver need not call
``take_effects`` after them. ``Replica`` inherits them and adds the inputs and outputs.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

import kvgossip
from kvgossip.model.aggregate import Aggregate
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.digest import format_digest
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.health import ClockStep, HealthProblem
from kvgossip.model.history.policy import Policies
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.member import AccountMode, SuspensionCause
from kvgossip.model.redis_offer import RedisOffer
from kvgossip.model.tokens.session_token import Session, encode_session
from kvgossip.model.tokens.watch_token import Checkpoints, WatchToken
from kvgossip.replica.bootstrap.phases import BootstrapPhase
from kvgossip.replica.components import Components
from kvgossip.replica.gc.coordinator import GcStatus
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import Rejected, RejectReason
from kvgossip.replica.interface.status import Lag, MemberStatus, ReplicaStatus, Stall
from kvgossip.replica.membership.border.roles import BORDER_SIZE
from kvgossip.replica.membership.cluster_search import AwaitedContacts
from kvgossip.replica.membership.member_views import member_statuses, sample_member_status
from kvgossip.replica.membership.outdated_peers import OutdatedPeers
from kvgossip.replica.membership.swim.address_conflicts import AddressConflict
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.watches.queues import QueueBudget
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.committed_rows import RowError
from kvgossip.replica.writes.deletions import DeleteObserver
from kvgossip.store.element_index import ElementIndex

EXCHANGE_TRANSIT_MS = 1_000
"""An exchange that a peer has opened is dated by its arrival, so its data may be this much older."""


class ReplicaQueries:
    def __init__(self, components: Components, cluster_name: str) -> None:
        self._components = components
        self._cluster_name = cluster_name
        self._rows = components.rows
        self._group_commit = components.group_commit
        self._admission = components.admission
        self._clock = components.clock
        self._local_member = components.local_member
        self._peers = components.peers
        self._disseminator = components.disseminator
        self._bootstrap = components.bootstrap

    # -- data

    def get(self, key: Key) -> Entry | None:
        """Return the entry of ``key``, which may be a tombstone. Raises ``CorruptRowError``."""
        return self._rows.get(key)

    def read(self, key: Key) -> tuple[Entry, str] | None:
        """Like ``get``, but also return the version, a string that is equal on all nodes with this entry.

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

    def element_index(self, position: Key, wall_ms: int, *, create: bool) -> ElementIndex | None:
        """Return an index of a set's or map's live elements that covers the element key ``position``.

        Without ``create``, only an existing index is used (``store/element_index.py``).
        """
        return self._rows.element_index(position, wall_ms, create=create)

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
        """False proves that this node has never stored or staged a set or a map. True proves nothing."""
        return self._group_commit.formats.has_extended_types

    @property
    def history_policies(self) -> Policies:
        return self._components.policy_table.policies

    # -- causality, sessions and watch tokens

    @property
    def clock(self) -> NodeClock:
        """The committed node clock: the dots of all writes that reads on this node reflect."""
        return self._group_commit.committed_clock

    @property
    def writer(self) -> ReplicaId:
        """The ID in the dots of this node's new writes. It can change while the replica ID stays the same."""
        return self._group_commit.writer.id

    @property
    def has_stable_writer_id(self) -> bool:
        """False while this node may hold counters and uses a temporary writer ID.

        A restarted node uses such an ID until its peers confirm that the stored ID is safe to reuse. This
        matters only for counters, which keep one shard per writer ID and so grow with each temporary ID.
        """
        return not (
            self._group_commit.formats.has_extended_types and self._components.writer_id_check.is_pending
        )

    @property
    def gc_horizon(self) -> GcHorizon:
        return self._components.horizon_state.effective

    def can_serve_session(self, session: Session) -> bool:
        """Return True if this node returns nothing older than the session's client has seen."""
        if session.issued_at is not None and self._group_commit.positions.has_reached(session.issued_at):
            return True
        return session.is_satisfied_by(self._group_commit.committed_clock, self.gc_horizon)

    def session_token(self, session: Session, secret: ClusterSecret) -> str:
        """Encode a session that this node can serve."""
        return encode_session(secret, session, self.gc_horizon, self._group_commit.positions.latest)

    def advance_session(self, session: Session, dots: Iterable[Dot]) -> Session:
        """Advance a client's session past a read that returned ``dots``, which is empty for a miss.

        Return ``session`` itself if the read adds nothing to it.
        """
        horizon_state = self._components.horizon_state
        session = session.with_dots(dots, self._group_commit.committed_clock, horizon_state.effective)
        if horizon_state.is_dropping_stale_rows:
            # The client may have seen a stale row vanish, but there is no dot of the delete to add. The
            # session instead requires the newer GC horizon: a node that has adopted it has no such rows.
            return session.requiring_horizon(horizon_state.latest.id)
        return session

    def observe_deletes(self, key: Key) -> DeleteObserver:
        """Return an observer that counts the deletes of a ``kv`` key from now on, as they are staged.

        The node holds the observer by a weak reference, so the caller need not unregister it.
        """
        return self._group_commit.deletions.observe(key)

    def current_watch_position(self, target: WatchTarget, now: Now) -> WatchToken:
        """Return a watch token that skips the current state and yields only future changes."""
        return self._components.watches.current_token(target, now)

    @property
    def watch_queue_budget(self) -> QueueBudget:
        """The memory of the watches' queues. The runtime may set its limit."""
        return self._components.watches.queue_budget

    @property
    def checkpoints(self) -> Checkpoints:
        """Saved node clocks, to which a watch token can refer by ID instead of listing every writer."""
        return self._components.watches.base_clocks.checkpoints

    def find_saved_clock(self, horizon_id: int) -> NodeClock | None:
        """Return the node clock to which a watch token refers, or None if it is unknown.

        ``horizon_id`` is the ID of a GC horizon or, if negative, of one of the ``checkpoints``.
        """
        return self._components.watches.base_clocks.find(horizon_id)

    # -- wall time

    def wall_ms(self, now: Now) -> int:
        """Return the skew-corrected wall time that timestamps and TTLs use."""
        return self._clock.wall_ms(now)

    @property
    def clock_correction_ms(self) -> int:
        """The offset added to the wall clock because it disagrees with most peers. Usually 0."""
        return self._clock.offsets.correction_ms

    def clock_offset_ms(self, replica: ReplicaId) -> int | None:
        """Return how far a member's uncorrected clock is ahead of this node's, or None if unknown."""
        return self._clock.offsets.offset_ms(replica)

    # -- write admission

    @property
    def read_only_because(self) -> str | None:
        """Why this node rejects all writes, or all except deletes. None if it accepts writes."""
        return self._admission.read_only_reason

    @property
    def disk_problem(self) -> HealthProblem | None:
        """The health problem that ``read_only_because`` explains."""
        return self._admission.health_problem

    @property
    def commit_stall(self) -> Rejected | None:
        """The rejection that new writes get while a commit is stalled, or None."""
        return self._admission.stall

    def put_rejection(self) -> Rejected | None:
        """Return the rejection that a PUT would get now, if any. A delete may still be accepted."""
        return self._admission.rejection() or self._admission.disk_full_rejection()

    @property
    def bytes_staged(self) -> int:
        return self._components.group_commit.bytes_staged

    @property
    def is_overloaded(self) -> bool:
        """True while writes are rejected because too many bytes are waiting for the disk."""
        rejection = self._admission.rejection()
        return rejection is not None and rejection.reason is RejectReason.OVERLOADED

    # -- bootstrap

    @property
    def is_waiting_for_seeds(self) -> bool:
        """True while an empty node waits for its seeds to respond."""
        return self._bootstrap.phase is BootstrapPhase.DISCOVERING

    @property
    def is_closed_standalone(self) -> bool:
        """True while a node is unready because it stored data alone, and its seeds may have other data."""
        return self._bootstrap.standalone.reason is not None

    @property
    def is_restoring(self) -> bool:
        """True while a node that was restored from a backup looks for a peer to catch up with."""
        return self._bootstrap.phase is BootstrapPhase.RESTORED

    @property
    def is_bootstrapping(self) -> bool:
        """True while this node is bootstrapping and must not serve clients."""
        return self._bootstrap.is_unready

    @property
    def is_incomplete(self) -> bool:
        """True if this node knows that its cluster has data that it has not copied.

        A key that is absent here may then exist. This happens during a bootstrap, and after a restore or a
        loss of rows. The result is False in a new cluster, and stays False if a complete node is partitioned.
        """
        return self._bootstrap.is_incomplete

    @property
    def why_incomplete(self) -> str | None:
        """Why this node may be missing data, phrased to follow "the node". None if it is complete.

        An incomplete node may still serve clients if no complete copy is reachable.
        """
        if self._bootstrap.phase is BootstrapPhase.ALONE and self.is_only_local_node:
            return None
        return self._bootstrap.incomplete_reason

    @property
    def bootstrap_remedy(self) -> str | None:
        """What an operator can do if this node waits for data that may never arrive, or None."""
        return self._bootstrap.remedy

    @property
    def may_skip_wait(self) -> bool:
        """True if this unready node has no sync in prospect, so an operator may end its wait."""
        return self._bootstrap.may_skip_wait

    @property
    def has_bootstrap_source(self) -> bool:
        """True if this node is incomplete and can currently reach a peer with a complete copy."""
        return self._bootstrap.has_source

    @property
    def has_joined_data(self) -> bool:
        """True if, since startup, this node has joined another cluster that already had data."""
        return self._peers.local_cluster.has_joined_since_startup

    # -- replication

    def staleness_ms(self, now: Now) -> int | None:
        """Return ``Components.staleness_ms``, which estimates how stale this node's data may be."""
        return self._components.staleness_ms(now)

    @property
    def catch_up_cause(self) -> HealthProblem | None:
        """Why this node is catching up with the writes that it has missed, or None if it is not."""
        return self._components.catch_up.cause

    @property
    def overdue_catch_up_cause(self) -> HealthProblem | None:
        """Like ``catch_up_cause``, once the node has stopped waiting for writes that it still lacks."""
        return self._components.catch_up.overdue_cause

    @property
    def clock_step(self) -> ClockStep | None:
        """What the latest catch-up has shown about the clock step that caused it, if one did."""
        return self._components.catch_up.clock_step

    def is_current_with_majority(self, since_ms: int) -> bool:
        """Return True if this node has the writes that a majority had at the monotonic time ``since_ms``.

        Where stopped members or sparse links leave no majority to poll, hearing from one has to do.
        """
        table, synced_ms = self._peers.membership.table, self._components.read_quorum.majority_synced_ms
        if synced_ms is not None and synced_ms >= since_ms:
            return True
        counted, synced = table.counted_members(), self.synchronized_since(since_ms + EXCHANGE_TRANSIT_MS)
        if 2 * (1 + sum(peer.member.replica in synced for peer in counted)) > 1 + len(counted):
            return True
        reachable_count = sum(
            not peer.is_known_only_through_others or self.is_forwarded(peer.address)
            for peer in table.expected_members()
        )
        can_poll = 2 * (1 + reachable_count) > 1 + len(counted)
        return not can_poll and table.has_majority_heard_since(since_ms)

    def can_reach(self, goal: AckGoal) -> bool:
        """Return False if a request with ``goal`` would fail even if every member responded."""
        return self._components.read_quorum.can_reach(goal)

    def is_known_reachable(self, goal: AckGoal, now: Now) -> bool:
        """Return True if a write has just reached ``goal``, or if this node alone suffices."""
        return self._components.write_acks.is_known_reachable(goal, now.monotonic_ms)

    def synchronized_since(self, monotonic_ms: int) -> set[ReplicaId]:
        """Return the members from which anti-entropy has delivered all their data as of ``monotonic_ms``."""
        return self._components.convergence_checks.synchronized_since(monotonic_ms)

    def lag(self, now: Now) -> Lag | None:
        """Estimate how far this node is behind its peers; None if it is not known to be behind."""
        return self._components.lag.read(now.monotonic_ms)

    @property
    def stalls(self) -> list[Stall]:
        """The reachable peers from which replication makes no progress, sorted by name."""
        return self._components.lag.read_stalls()

    def count_unconfirmed(self) -> int:
        """Count the writes that a member may be missing, based on earlier anti-entropy exchanges."""
        return self._components.graceful_leave.estimate.count_all_pessimistically()

    def count_backlog(self, to_hand_over: NodeClock) -> int:
        """Return an upper bound on the writes that this node must still send before it leaves the cluster.

        Only the writes in the node clock ``to_hand_over`` count. The result is 0 as soon as one live peer has
        them, whereas ``count_unconfirmed`` is 0 only if all members are up to date.
        """
        return self._components.graceful_leave.estimate.count_optimistically(to_hand_over)

    @property
    def suppressed_rumor_count(self) -> int:
        """How many updates were not gossiped, because their writer confirmed that all nodes had them."""
        return self._disseminator.suppressed_count

    # -- membership

    @property
    def cluster_id(self) -> bytes:
        return self._peers.local_cluster.identity.id

    @property
    def account_mode(self) -> AccountMode:
        """The mode of ``set_accounts``, or at least ``SUSPENDED`` once a peer has required accounts."""
        return self._local_member.account_mode

    @property
    def suspension_cause(self) -> SuspensionCause:
        return self._local_member.suspension_cause

    @property
    def redis_offer(self) -> RedisOffer | None:
        return self._peers.membership.table.local_member.redis

    def members(self, now: Now) -> list[MemberStatus]:
        """Return the status of this node, followed by the other members sorted by name."""
        local, *others = member_statuses(self._peers.membership, now)
        return [replace(local, member=replace(local.member, troubles=self.troubles)), *others]

    def sample_member(self, now: Now) -> MemberStatus | None:
        """Return a random live and healthy peer, or None if there is none."""
        return sample_member_status(self._peers.membership, now)

    def is_forwarded(self, address: Address) -> bool:
        """Return True if frames for ``address`` go through other nodes."""
        return self._peers.routes.is_forwarded(address)

    def is_dial_optional(self, address: Address) -> bool:
        """Return True if a frame for ``address`` only looks for a node there, and is worth a single dial."""
        table = self._peers.membership.table
        peer = table.layout.far.get(address)
        # If a zone's own network fails, all of its nodes are isolated, and would redial at once afterward.
        is_one_of_many = self._peers.roles.is_isolated and len(table.layout.near) >= BORDER_SIZE
        is_exploring = peer is not None and (is_one_of_many or not table.watches(peer))
        return is_exploring or self.is_stopped_address(address)

    def is_stopped_address(self, address: Address) -> bool:
        """Return True if a stopped member is the only reason to contact ``address``."""
        return self._peers.membership.is_stopped_address(address)

    @property
    def has_majority(self) -> bool:
        """True if most members are alive or suspect. Stopped members count, but others that left do not.

        Otherwise this node may be the partitioned one, so it does not remove long-absent members
        automatically.
        """
        return self._peers.membership.table.has_majority

    @property
    def is_isolated(self) -> bool:
        """True if there are other members that have not left, but none of them is live."""
        table = self._peers.membership.table
        return not table.has_live and bool(table.expected_members())

    def hears_no_peer(self, now: Now) -> bool:
        """True if all peers have been silent for a few seconds, which is long before they count as down."""
        return self._peers.membership.hears_no_peer(now.monotonic_ms)

    @property
    def has_live_majority(self) -> bool:
        """True if enough members are live for a request with ``copies=majority``."""
        return self._peers.membership.table.has_live_majority

    def is_merge_refused(self, now: Now) -> bool:
        """True if this node keeps rejecting a node of the cluster that it was probably meant for."""
        return self._peers.cluster_check.is_merge_refused(now.monotonic_ms)

    def address_conflicts(self, now: Now) -> list[AddressConflict]:
        """Return the conflicts because of which this node keeps refusing a running process."""
        return self._peers.membership.conflicts.lasting(now.monotonic_ms)

    def is_address_refused(self, replica: ReplicaId, now: Now) -> bool:
        """Return True if ``replica`` is running, but this node or a peer refuses it for its address."""
        return self._peers.membership.conflicts.is_refused(replica, now.monotonic_ms)

    @property
    def outdated_peers(self) -> OutdatedPeers:
        return self._peers.cluster_check.outdated_peers

    def is_foreign_node(self, address: Address) -> bool:
        """True if the node that was reached at ``address`` belongs to another cluster."""
        return self._peers.cluster_check.foreign_nodes.is_at(address)

    @property
    def is_unjoined_copy(self) -> bool:
        """True if the data directory is a copy, and the node does not dial the members that it lists."""
        return self._peers.copied_directory.is_marked

    @property
    def may_be_clone(self) -> bool:
        """True if the data directory was last used elsewhere and lists members.

        The directory may then be a clone, and running a node on it could disrupt those members.
        """
        return self._group_commit.writer.has_moved and bool(self._peers.membership.table.peers)

    # -- status and metrics

    @property
    def troubles(self) -> tuple[str, ...]:
        """This node's health problems: those last announced, plus the current state of its disk.

        Other nodes do not choose a member to serve requests while it has any.
        """
        announced = self._peers.membership.table.local_member.troubles
        disk_problem = self._admission.health_problem
        return announced if disk_problem is None else tuple(sorted({*announced, disk_problem}))

    def gc_status(self) -> GcStatus:
        """Return the status of tombstone GC: its backlog, and the members that block it."""
        return self._components.gc_coordinator.status()

    def awaited_contacts(self) -> AwaitedContacts:
        """Return the seeds and join targets without which this node confirms no majority and runs no GC."""
        return self._components.awaited_contacts()

    @property
    def is_only_member(self) -> bool:
        """True if no other member counts, and this node waits for no seed or join target."""
        return self._components.has_found_cluster() and not self._peers.membership.table.counted_members()

    @property
    def is_only_local_node(self) -> bool:
        """True if this is an embedded node that has tried all local discovery ports, and is alone."""
        return self._components.profile.scans_local_ports and self.is_only_member

    def absent_ms(self, replica: ReplicaId, now: Now) -> int:
        """Return how long ago an absent member went down or left. The time survives a restart."""
        return max(now.wall_ms - self._peers.absent_members.gone_since_ms.get(replica, now.wall_ms), 0)

    @property
    def last_backup_ms(self) -> int | None:
        """The wall time of this node's last successful backup, or None."""
        return self._components.last_backup.taken_ms

    def aggregate(self, metric: str, now: Now) -> Aggregate | None:
        """Return the latest estimate of a cluster-wide metric, or None before the first one.

        Raises ``ValueError`` if ``metric`` is not in ``METRICS`` (``model/aggregate.py``).
        """
        return self._components.aggregation.aggregate(metric, now.monotonic_ms)

    def status(self) -> ReplicaStatus:
        root = self._components.store.tree.root
        return ReplicaStatus(
            name=self._components.profile.name,
            cluster=self._cluster_name,
            cluster_id=self._peers.local_cluster.identity.id.hex(),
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
            entry_counts=self._components.scrubber.census.entry_counts,
            counters=self._counters(),
            received=self._components.traffic.received(),
        )

    def _counters(self) -> dict[str, int]:
        """Collect the metric counters of all components, as totals since startup."""
        components = self._components
        scheduler, membership = components.exchanges.scheduler, self._peers.membership
        return {
            **components.effects.counters,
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
            "recount_differences": components.scrubber.tree_check.mismatch_count,
            "stamps_ahead": self._group_commit.hlc.ahead_count,
            "stamps_given_up": self._group_commit.hlc.reset_count,
        }
