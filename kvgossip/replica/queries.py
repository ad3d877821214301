"""The read-only half of the ``Replica`` facade: data reads, tokens, health and status.

Reads see only committed data. Queries produce no effects and move no deadline, so the driver need not call
``take_effects`` after them. ``Replica`` inherits them and adds the inputs and outputs.

A caller asks a component directly if one knows the answer, as in ``replica.bootstrap.is_incomplete``. It must
not change a component or keep a reference to any but ``rows``, because ``ingest_snapshot`` replaces them all.
"""

from collections.abc import Iterable
from dataclasses import replace

import kvgossip
from kvgossip.model.causality.dot import Dot
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.digest import format_digest
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.tokens.session_token import Session, encode_session
from kvgossip.replica.bootstrap.phases import BootstrapPhase
from kvgossip.replica.components import Components
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.status import MemberStatus, ReplicaStatus
from kvgossip.replica.membership.border.roles import BORDER_SIZE
from kvgossip.replica.membership.cluster_search import AwaitedContacts
from kvgossip.replica.membership.member_views import member_statuses, sample_member_status

EXCHANGE_TRANSIT_MS = 1_000
"""An exchange that a peer has opened is dated by its arrival, so its data may be this much older."""


class ReplicaQueries:
    def __init__(self, components: Components, cluster_name: str) -> None:
        self._components = components
        self._cluster_name = cluster_name
        self.rows = components.rows
        self.group_commit = components.group_commit
        self.admission = components.admission
        self.wall_clock = components.clock
        self.local_member = components.local_member
        self.peers = components.peers
        self.disseminator = components.disseminator
        self.bootstrap = components.bootstrap
        self.exchanges = components.exchanges
        self.horizon_state = components.horizon_state
        self.policy_table = components.policy_table
        self.watches = components.watches
        self.catch_up = components.catch_up
        self.read_quorum = components.read_quorum
        self.write_acks = components.write_acks
        self.convergence_checks = components.convergence_checks
        self.lag = components.lag
        self.graceful_leave = components.graceful_leave
        self.gc_coordinator = components.gc_coordinator
        self.last_backup = components.last_backup
        self.aggregation = components.aggregation
        self.snapshot_source = components.snapshot_source

    # -- data

    def find_keys(self, first_hash: int, last_hash: int, *, rows_max: int) -> list[Key]:
        """Return the keys in a range of hashes, in hash order. Raises ``CorruptRowError``."""
        positions = self._components.store.scan_positions(
            first_hash, last_hash, rows_max=rows_max, after=None
        )
        return [key for _, key in positions]

    # -- causality, sessions and watch tokens

    @property
    def has_stable_writer_id(self) -> bool:
        """False while this node may hold counters and uses a temporary writer ID.

        A restarted node uses such an ID until its peers confirm that the stored ID is safe to reuse. This
        matters only for counters, which keep one shard per writer ID and so grow with each temporary ID.
        """
        return not (
            self.group_commit.formats.has_extended_types and self._components.writer_id_check.is_pending
        )

    def can_serve_session(self, session: Session) -> bool:
        """Return True if this node returns nothing older than the session's client has seen."""
        if session.issued_at is not None and self.group_commit.positions.has_reached(session.issued_at):
            return True
        return session.is_satisfied_by(self.group_commit.committed_clock, self.horizon_state.effective)

    def session_token(self, session: Session, secret: ClusterSecret) -> str:
        """Encode a session that this node can serve."""
        return encode_session(
            secret, session, self.horizon_state.effective, self.group_commit.positions.latest
        )

    def advance_session(self, session: Session, dots: Iterable[Dot]) -> Session:
        """Advance a client's session past a read that returned ``dots``, which is empty for a miss.

        Return ``session`` itself if the read adds nothing to it.
        """
        horizon_state = self.horizon_state
        session = session.with_dots(dots, self.group_commit.committed_clock, horizon_state.effective)
        if horizon_state.is_dropping_stale_rows:
            # The client may have seen a stale row vanish, but there is no dot of the delete to add. The
            # session instead requires the newer GC horizon: a node that has adopted it has no such rows.
            return session.requiring_horizon(horizon_state.latest.id)
        return session

    # -- bootstrap

    @property
    def why_incomplete(self) -> str | None:
        """Why this node may be missing data, phrased to follow "the node". None if it is complete.

        An incomplete node may still serve clients if no complete copy is reachable.
        """
        if self.bootstrap.phase is BootstrapPhase.ALONE and self.is_only_local_node:
            return None
        return self.bootstrap.incomplete_reason

    # -- replication

    def staleness_ms(self, now: Now) -> int | None:
        """Return ``Components.staleness_ms``, which estimates how stale this node's data may be."""
        return self._components.staleness_ms(now)

    def is_current_with_majority(self, since_ms: int) -> bool:
        """Return True if this node has the writes that a majority had at the monotonic time ``since_ms``.

        Where stopped members or sparse links leave no majority to poll, hearing from one has to do.
        """
        table, synced_ms = self.peers.membership.table, self.read_quorum.majority_synced_ms
        if synced_ms is not None and synced_ms >= since_ms:
            return True
        counted, synced = (
            table.counted_members(),
            self.convergence_checks.synchronized_since(since_ms + EXCHANGE_TRANSIT_MS),
        )
        if 2 * (1 + sum(peer.member.replica in synced for peer in counted)) > 1 + len(counted):
            return True
        reachable_count = sum(
            not peer.is_known_only_through_others or self.peers.routes.is_forwarded(peer.address)
            for peer in table.expected_members()
        )
        can_poll = 2 * (1 + reachable_count) > 1 + len(counted)
        return not can_poll and table.has_majority_heard_since(since_ms)

    # -- membership

    @property
    def cluster_id(self) -> bytes:
        return self.peers.local_cluster.identity.id

    def members(self, now: Now) -> list[MemberStatus]:
        """Return the status of this node, followed by the other members sorted by name."""
        local, *others = member_statuses(self.peers.membership, now)
        return [replace(local, member=replace(local.member, health_problems=self.health_problems)), *others]

    def sample_member(self, now: Now) -> MemberStatus | None:
        """Return a random live and healthy peer, or None if there is none."""
        return sample_member_status(self.peers.membership, now)

    def is_dial_optional(self, address: Address) -> bool:
        """Return True if a frame for ``address`` only looks for a node there, and is worth a single dial."""
        table = self.peers.membership.table
        peer = table.layout.far.get(address)
        # If a zone's own network fails, all of its nodes are isolated, and would redial at once afterward.
        is_one_of_many = self.peers.roles.is_isolated and len(table.layout.near) >= BORDER_SIZE
        is_exploring = peer is not None and (is_one_of_many or not table.watches(peer))
        return is_exploring or self.peers.membership.is_stopped_address(address)

    @property
    def is_isolated(self) -> bool:
        """True if there are other members that have not left, but none of them is live."""
        table = self.peers.membership.table
        return not table.has_live and bool(table.expected_members())

    @property
    def may_be_clone(self) -> bool:
        """True if the data directory was last used elsewhere and lists members.

        The directory may then be a clone, and running a node on it could disrupt those members.
        """
        return self.group_commit.writer.has_moved and bool(self.peers.membership.table.peers)

    # -- status and metrics

    @property
    def health_problems(self) -> tuple[str, ...]:
        """This node's health problems: those last announced, plus the current state of its disk.

        Other nodes do not choose a member to serve requests while it has any.
        """
        announced = self.peers.membership.table.local_member.health_problems
        disk_problem = self.admission.health_problem
        return announced if disk_problem is None else tuple(sorted({*announced, disk_problem}))

    def awaited_contacts(self) -> AwaitedContacts:
        """Return the seeds and join targets without which this node confirms no majority and runs no GC."""
        return self._components.awaited_contacts()

    @property
    def is_only_member(self) -> bool:
        """True if no other member counts, and this node waits for no seed or join target."""
        return self._components.has_found_cluster() and not self.peers.membership.table.counted_members()

    @property
    def is_only_local_node(self) -> bool:
        """True if this is an embedded node that has tried all local discovery ports, and is alone."""
        return self._components.profile.scans_local_ports and self.is_only_member

    def absent_ms(self, replica: ReplicaId, now: Now) -> int:
        """Return how long ago an absent member went down or left. The time survives a restart."""
        return max(now.wall_ms - self.peers.absent_members.gone_since_ms.get(replica, now.wall_ms), 0)

    def status(self) -> ReplicaStatus:
        root = self._components.store.tree.root
        return ReplicaStatus(
            name=self._components.profile.name,
            cluster=self._cluster_name,
            cluster_id=self.peers.local_cluster.identity.id.hex(),
            software=kvgossip.__version__,
            replica=self.local_member.identity.replica,
            generation=self.local_member.identity.generation,
            start_number=self.local_member.identity.start_number,
            root=format_digest(root.sum),
            entry_count=root.row_count,
            clock=self.group_commit.committed_clock,
            is_started=self.admission.is_started,
            read_only_because=self.admission.read_only_reason,
            clock_correction_ms=self.wall_clock.correction_ms,
            hot_rumor_count=self.disseminator.hot_count,
            entry_counts=self._components.scrubber.census.entry_counts,
            counters=self._counters(),
            received=self._components.traffic.received(),
        )

    def _counters(self) -> dict[str, int]:
        """Collect the metric counters of all components, as totals since startup."""
        components = self._components
        scheduler, membership = components.exchanges.scheduler, self.peers.membership
        return {
            **components.effects.counters,
            **components.traffic.counters(),
            **self.disseminator.counters(),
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
            "stamps_ahead": self.group_commit.hlc.ahead_count,
            "stamps_given_up": self.group_commit.hlc.reset_count,
        }
