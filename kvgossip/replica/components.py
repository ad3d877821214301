"""The composition root of a node: creates its state machines and injects their dependencies.

All components are created at startup, and replaced together when the replica restarts on a snapshot
(``Replica.ingest_snapshot``), so a reference that is kept outside the replica can become stale. To add a
component, construct it in a ``_create_*`` method and list it in the registry.

The components share three channels. They queue peer messages in ``outbox``, queue results and log events in
``effects``, and stage disk changes in ``group_commit``. Where two components depend on each other, the one
that is constructed first gets a callback, which looks up the other only when it is called.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Address, Key
from kvgossip.model.member import AccountMode
from kvgossip.model.version_lineage import VersionLineage, lineage_of
from kvgossip.replica.bootstrap.catch_up import CatchUp
from kvgossip.replica.bootstrap.phases import Bootstrap, BootstrapPhase
from kvgossip.replica.bootstrap.snapshots.receiver import SnapshotReceiver
from kvgossip.replica.bootstrap.snapshots.source import SnapshotSource
from kvgossip.replica.bootstrap.writer_id_check import WriterIdCheck
from kvgossip.replica.chunks.fetcher import ChunkFetcher
from kvgossip.replica.chunks.server import ChunkServer
from kvgossip.replica.clocks.wall_clock import WallClock
from kvgossip.replica.component import ComponentRegistry
from kvgossip.replica.flow_control.repair_limits import RepairLimits
from kvgossip.replica.gc.cluster_time import ClusterTime
from kvgossip.replica.gc.coordinator import GcCoordinator
from kvgossip.replica.gc.counter_resets import CounterResets
from kvgossip.replica.gc.expiry_sweeper import META_EXPIRED
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.gc.tombstone_collector import TombstoneCollector
from kvgossip.replica.gossip.batch_inbox import BatchInbox
from kvgossip.replica.gossip.batch_rumors import BatchRumors
from kvgossip.replica.gossip.disseminator import Disseminator
from kvgossip.replica.gossip.forwarder import CommittedState
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.gossip.zones.sender import ZoneSender
from kvgossip.replica.graceful_leave import GracefulLeave
from kvgossip.replica.health.aggregation import Aggregation
from kvgossip.replica.health.lag.meter import LagMeter
from kvgossip.replica.health.reporter import HealthReporter, LastBackup
from kvgossip.replica.health.scrubber import Scrubber
from kvgossip.replica.health.traffic_stats import TrafficStats
from kvgossip.replica.history.backfill import HistoryBackfill
from kvgossip.replica.history.policy_table import PolicyTable
from kvgossip.replica.history.recorder import HistoryRecorder
from kvgossip.replica.history.retention import HistoryCleaner
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.identity import Identity, NodeProfile
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.cluster_search import AwaitedContacts, ClusterSearch
from kvgossip.replica.membership.handshake import LocalMember
from kvgossip.replica.membership.peer_registry import META_MEMBERS, PeerRegistry
from kvgossip.replica.merging.early_acks import EarlyAcks
from kvgossip.replica.merging.merger import Merger
from kvgossip.replica.merging.stale_filter import StaleFilter
from kvgossip.replica.peer_events import PeerEventHandler
from kvgossip.replica.quorums.read_quorum import ReadQuorum
from kvgossip.replica.quorums.row_polls import RowPolls
from kvgossip.replica.quorums.snapshot_canceler import SnapshotCanceler
from kvgossip.replica.quorums.write_acks import WriteAckTracker
from kvgossip.replica.repair.anti_entropy import AntiEntropy
from kvgossip.replica.repair.clock_polls import ClockPolls
from kvgossip.replica.repair.convergence_check import ConvergenceChecks
from kvgossip.replica.repair.freshness import Freshness
from kvgossip.replica.repair.initiator import Exchange
from kvgossip.replica.watches.registry import WatchRegistry
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.writer_id import DotIssuer
from kvgossip.store.element_index import ElementIndexes
from kvgossip.store.interface import Store
from kvgossip.wire.messages import InlineEntry, Offer


class Components:
    def __init__(
        self,
        profile: NodeProfile,
        identity: Identity,
        *,
        store: Store,
        cluster: str,
        rng: Random,
        lost_rows: bool,
        effects: EffectQueue,
        traffic: TrafficStats,
        element_indexes: ElementIndexes,
        now: Now,
    ) -> None:
        """Load the state in ``store``. Raises ``StoreError`` or ``EncodingError`` if it is unreadable.

        ``lost_rows`` is True if the store may have lost rows, so that its node clock cannot be trusted.
        """
        self._tuning = profile.tuning
        self._identity, self._rng = identity, rng
        self.profile, self.store = profile, store
        self.outbox = Outbox()
        self.effects = effects
        self.traffic = traffic
        self.element_indexes = element_indexes
        self._lost_rows = lost_rows
        self._create_write_path(lost_rows)
        self._create_membership(cluster, lost_rows, now)
        self._create_gossip(now)
        self._create_history(now)
        self._create_garbage_collector(now)
        self._create_anti_entropy(now)
        self._create_background_services(now)
        self._create_peer_coordination()
        self._create_snapshot_transfer()
        self.registry = ComponentRegistry(
            (
                self.horizon_state,
                self.clock,
                self.peers,
                self.peer_events,
                self.peers.cluster_check.foreign_nodes,
                self.disseminator,
                self.exchanges,
                self.chunk_server,
                self.aggregation,
                self.writer_id_check,
                self.tombstone_collector,
                self.watches,
                self.gc_coordinator,
                self.policy_table,
                self.history_cleaner,
                self.scrubber,
                self.merger,
                self.stale_filter,
                self.write_acks,
                self.snapshot_source,
                self.exchanges.scheduler,
                self.bootstrap,
                self.snapshot_receiver,
                self.catch_up,
                self.freshness,
                self.clock_polls,
                self.row_polls,
                self.read_quorum,
                self.last_backup,
                self.peers.cluster_check,
                self.convergence_checks,
                self.graceful_leave,
            )
        )

    def has_found_cluster(self) -> bool:
        """Return False while this node knows no other member, but may still have a cluster to find."""
        return not any(self.awaited_contacts())

    def awaited_contacts(self) -> AwaitedContacts:
        return self.cluster_search.awaited(is_incomplete=self.bootstrap.is_incomplete)

    def staleness_ms(self, now: Now) -> int | None:
        """Return the time since this node last had all the data of at least one peer.

        This estimates how stale its data may be. It is None if the node has not synced since it started, and
        0 if there is no other node.
        """
        if self.has_found_cluster() and not self.peers.membership.table.expected_members():
            return 0
        return self.freshness.staleness_ms(now)

    # -- the ``ExchangeHost`` of anti-entropy

    def has_missed_writes(self, now_ms: int) -> bool:
        return self.read_quorum.is_behind or bool(self.freshness.find_peers_ahead(now_ms))

    def awaits_collection(self, now_ms: int, needs_repair: Callable[[], bool]) -> bool:
        collector = self.tombstone_collector
        return collector.is_collecting and not (collector.allows_repair(now_ms) and needs_repair())

    def awaits_snapshot(self) -> bool:
        return self.snapshot_receiver.is_holding

    def is_gossip_delivering(self, peer: Address, missing_count: int, now_ms: int) -> bool:
        return self.disseminator.is_delivering(peer, missing_count, now_ms)

    def handle_synced(self, peer: Address, at_ms: int, initiated: Exchange | None) -> None:
        if initiated is not None and initiated.has_received_all:
            self.clock_polls.handle_received_all(peer, at_ms)
        if initiated is not None and initiated.has_rejected_entry:
            return
        self.freshness.record_synced(peer, at_ms, is_initiator=initiated is not None)
        self.bootstrap.handle_synced(peer, at_ms)
        self.lag.record_synced(peer, at_ms)
        self.gc_coordinator.partial_rounds.record_synced(peer, at_ms)
        self.convergence_checks.record_synced(peer, at_ms)

    # -- construction

    def _create_write_path(self, lost_rows: bool) -> None:
        self.group_commit = GroupCommit(
            self.store,
            lambda node_clock: DotIssuer(
                self.store,
                node_clock,
                self._identity,
                location=self.profile.location or self.profile.peer,
                rng=self._rng,
                lost_rows=lost_rows,
                handle_renewed=self._handle_renewed_writer,
            ),
            tuning=self._tuning,
            run=self._identity.start_number ^ self._identity.replica,
        )
        self.horizon_state = GcHorizonState(self.store, self.group_commit, lost_rows=lost_rows)
        self.admission = Admission(self.group_commit, self._tuning.staged_bytes_max)
        self.rows = RowReader(self.store, self.element_indexes)
        self.clock = WallClock(
            self.store, self.group_commit, self.effects, drift_ms_max=self._tuning.clock_drift_ms_max
        )

    def _create_membership(self, cluster: str, lost_rows: bool, now: Now) -> None:
        self.local_member = LocalMember(self._identity, self.group_commit, self.profile, self._rng)
        self.peers = PeerRegistry(
            self.local_member,
            self.store,
            self.group_commit,
            cluster=cluster,
            clock=self.clock,
            tuning=self._tuning,
            rng=self._rng,
            outbox=self.outbox,
            effects=self.effects,
            now=now,
        )
        self._members = self.peers.membership.table
        self.cluster_search = ClusterSearch(
            self._members,
            self.peers.cluster_check,
            scans_local_ports=self.profile.scans_local_ports,
            # A corrupt member record is skipped, but stays in the store.
            may_have_lost_members=not self._members.peers
            and (lost_rows or any(self.store.scan_meta(META_MEMBERS))),
        )

    def _create_gossip(self, now: Now) -> None:
        self.repair_limits = RepairLimits(
            self._tuning.repair_bytes_per_s, self.peers.shares_zone, self.peers.is_cross_zone
        )
        load_rumor = partial(self._load_rumor, self._tuning.rumor_inline_bytes_max)
        self.rumors = RumorMonger(self._tuning, self._rng, self.outbox, load_rumor)
        committed = CommittedState(lambda: self.group_commit.committed_clock, self._read_version)
        inbox = BatchInbox(self._tuning, committed.read_clock, self.group_commit.waiting_since_ms)
        self.batches = BatchRumors(self._tuning, self._rng, self.outbox, inbox)
        # The second loader has an inline limit of 0, so it always returns an offer.
        cross_zone = ZoneSender(
            self._tuning,
            self.outbox,
            partial(self._load_rumor, self._tuning.inline_bytes_max),
            partial(self._load_rumor, 0),
        )
        self.disseminator = Disseminator(
            self._members,
            self.batches,
            self.rumors,
            cross_zone,
            self._tuning,
            self._identity.start_number,
            committed,
            request_exchange=self._request_exchange,
            request_all_exchanges=lambda now_ms: self.exchanges.scheduler.request_each(now_ms),
        )
        self.chunk_server = ChunkServer(
            self.store, self.group_commit.digest_of, self._tuning, self.outbox, now.monotonic_ms
        )
        self._chunk_fetcher = ChunkFetcher(self._tuning, self.group_commit.digest_of, self.outbox)

    def _create_history(self, now: Now) -> None:
        self.policy_table = PolicyTable(self.store, self.group_commit, self.effects)
        self.history_cleaner = HistoryCleaner(
            self.store,
            self.group_commit,
            self.policy_table,
            self.admission,
            self.effects,
            correct=self.clock.corrected,
            tuning=self._tuning,
            replica=self._identity.replica,
            now_ms=now.monotonic_ms,
        )
        self.history_recorder = HistoryRecorder(
            self.store,
            self.group_commit,
            self.horizon_state,
            self.policy_table,
            self.effects,
            node=self.profile.name,
            request_cleanup=self.history_cleaner.request,
        )
        self._history_backfill = HistoryBackfill(self.group_commit, self.policy_table, self.clock.corrected)

    def _create_garbage_collector(self, now: Now) -> None:
        # Before this start, the TTL sweep had turned the values that expired up to this time into tombstones.
        expired_record = self.store.get_meta(META_EXPIRED)
        sweep_cutoff_ms = 0 if expired_record is None else int.from_bytes(expired_record, "big")
        self._counter_resets = CounterResets(self.group_commit)
        self._cluster_time = ClusterTime(
            self._members,
            self.clock,
            has_found_cluster=self.has_found_cluster,
            jump_ms_max=self._tuning.clock_drift_ms_max,
            initial_ms=sweep_cutoff_ms,
            now=now,
        )
        self.tombstone_collector = TombstoneCollector(
            self.store,
            self.group_commit,
            self.horizon_state,
            self._cluster_time,
            resets=self._counter_resets,
            admission=self.admission,
            effects=self.effects,
            tuning=self._tuning,
            request_exchange=lambda now_ms: self.exchanges.scheduler.request_any(now_ms),
            backfill=self._history_backfill,
            sweep_cutoff_ms=sweep_cutoff_ms,
            now_ms=now.monotonic_ms,
        )

    def _create_anti_entropy(self, now: Now) -> None:
        self.stale_filter = StaleFilter(
            self.group_commit,
            self.horizon_state,
            self._counter_resets,
            swept_until_ms=self.tombstone_collector.sweeper.swept_until_ms,
            request_exchange=self._request_exchange,
        )
        self.merger = Merger(
            self.group_commit,
            self.stale_filter,
            self._chunk_fetcher,
            self.rumors,
            self.effects,
            self.repair_limits,
            backfill=self._history_backfill,
            early_acks=EarlyAcks(self.group_commit, self._tuning, self.outbox),
            correct=self.clock.corrected,
        )
        self.exchanges: AntiEntropy = AntiEntropy(
            self,
            self.profile,
            self.store,
            self.group_commit,
            admission=self.admission,
            horizon_state=self.horizon_state,
            peers=self.peers,
            chunk_server=self.chunk_server,
            merger=self.merger,
            limits=self.repair_limits,
            outbox=self.outbox,
            effects=self.effects,
            rng=self._rng,
            now_ms=now.monotonic_ms,
        )
        self.clock_polls: ClockPolls = ClockPolls(
            self.peers,
            self.group_commit,
            self.horizon_state,
            exchanges=self.exchanges,
            outbox=self.outbox,
            first_number=self._identity.start_number,
        )
        self.row_polls: RowPolls = RowPolls(
            self.chunk_server,
            self.merger,
            self.horizon_state,
            self._tuning,
            replica_at=self.peers.address_book.replica_at,
            is_incomplete=lambda: self.bootstrap.is_incomplete,
            outbox=self.outbox,
            first_number=self._identity.start_number,
        )
        self._snapshot_canceler = SnapshotCanceler(self._members, self.outbox)
        self.read_quorum: ReadQuorum = ReadQuorum(
            self._members,
            self.clock_polls,
            self.row_polls,
            self.effects,
            snapshots=self._snapshot_canceler,
            has_found_cluster=self.has_found_cluster,
        )
        self.freshness: Freshness = Freshness(
            self.peers,
            self.clock_polls,
            scheduler=self.exchanges.scheduler,
            is_collecting=lambda: self.tombstone_collector.is_collecting,
            is_limited=self.repair_limits.is_limited,
            now=now,
        )
        self.bootstrap = Bootstrap(
            self.store,
            self.group_commit,
            self.effects,
            table=self._members,
            cluster_check=self.peers.cluster_check,
            scheduler=self.exchanges.scheduler,
            send_hello=self.peers.handshake.request_hello,
            awaits_silent_seeds=self.profile.awaits_silent_seeds,
            wait_for_seeds_ms=self.profile.wait_for_seeds_ms,
            lost_rows=self._lost_rows,
            now_ms=now.monotonic_ms,
        )
        self.lag = LagMeter(
            self._members,
            self.store,
            self.group_commit,
            clock=self.clock,
            chunk_fetcher=self._chunk_fetcher,
            read_bootstrap_phase=lambda: self.bootstrap.phase,
            bandwidth_to=self.repair_limits.bandwidth_to,
            tuning=self._tuning,
            now_ms=now.monotonic_ms,
        )

    def _create_background_services(self, now: Now) -> None:
        self.last_backup = LastBackup(self.store, self.group_commit)
        self.watches = WatchRegistry(
            self.store,
            self.group_commit,
            self.horizon_state,
            self.rows,
            self.clock,
            swept_until_ms=self.tombstone_collector.sweeper.swept_until_ms,
            sweep_cutoff_ms=lambda: self.tombstone_collector.sweeper.cutoff_ms,
            # Resetting a watch makes its client reload the whole state. During a bootstrap, the keys that are
            # not copied yet would look deleted.
            may_reset=lambda: self.profile.serves_incomplete or not self.bootstrap.is_incomplete,
            tuning=self._tuning,
        )
        self.gc_coordinator = GcCoordinator(
            self.peers,
            self.horizon_state,
            self.group_commit,
            self.store,
            request_exchange=self.exchanges.scheduler.request,
            outbox=self.outbox,
            has_found_cluster=self.has_found_cluster,
            is_bootstrapping=lambda: self.bootstrap.phase is BootstrapPhase.COPYING,
            is_catching_up=self.exchanges.is_repairing,
            cluster_time=self._cluster_time,
            read_cleared_ms=lambda: self.tombstone_collector.cleared_ms,
            tuning=self._tuning,
            now_ms=now.monotonic_ms,
        )
        self.scrubber = Scrubber(
            self.store, self.group_commit, self.admission, self.effects, self._tuning, now.monotonic_ms
        )
        self.health = HealthReporter(
            self._members,
            self.store,
            self.group_commit,
            admission=self.admission,
            offsets=self.clock.offsets,
            scrubber=self.scrubber,
            bootstrap=self.bootstrap,
            effects=self.effects,
            read_staleness=self.staleness_ms,
            read_stalls=self.lag.read_stalls,
            probe_interval_ms=self._tuning.probe_interval_ms,
        )
        self.aggregation = Aggregation(
            self._tuning,
            self._rng,
            self.outbox,
            read_local_id=lambda: self._members.local_member.replica,
            read_live=lambda: [peer.member.replica for peer in self._members.live()],
            count_members=lambda: self._members.present_count,
            choose_peers=self.peers.membership.choose_addresses,
            read_load=self.health.read_load,
            read_published=self.health.add_up_loads,
            now_ms=now.monotonic_ms,
        )

    def _create_peer_coordination(self) -> None:
        replica_at = self.peers.address_book.replica_at
        self.writer_id_check = WriterIdCheck(
            self._members,
            self.group_commit,
            self.outbox,
            self.clock,
            start_number=self._identity.start_number,
            replica_at=replica_at,
        )
        self.convergence_checks = ConvergenceChecks(
            self._members,
            replica_at,
            self.outbox,
            self.effects,
            store=self.store,
            group_commit=self.group_commit,
            horizon_state=self.horizon_state,
            polls=self.clock_polls,
            read_stalls=self.lag.read_stalls,
            first_sequence=self._identity.start_number % (1 << 32),
        )
        self.write_acks = WriteAckTracker(
            self._members,
            replica_at,
            self.group_commit,
            self.merger.uncontested,
            find_pushed=self.disseminator.find_pushed,
            has_found_cluster=self.has_found_cluster,
            snapshots=self._snapshot_canceler,
            outbox=self.outbox,
            effects=self.effects,
            rng=self._rng,
            start_number=self._identity.start_number,
        )
        self.graceful_leave = GracefulLeave(
            self.peers,
            self.group_commit,
            disseminator=self.disseminator,
            exchanges=self.exchanges,
            polls=self.clock_polls,
            effects=self.effects,
        )
        self.catch_up = CatchUp(
            self._members,
            self.clock_polls,
            scheduler=self.exchanges.scheduler,
            effects=self.effects,
            wait_ms_max=self._tuning.catch_up_ms_max,
            watches=self.watches,
        )
        self.peer_events = PeerEventHandler(
            self.peers,
            self.local_member,
            self.group_commit,
            admission=self.admission,
            writer_id_check=self.writer_id_check,
            disseminator=self.disseminator,
            exchanges=self.exchanges,
            bootstrap=self.bootstrap,
            effects=self.effects,
        )

    def _create_snapshot_transfer(self) -> None:
        self.snapshot_source = SnapshotSource(
            self.store,
            self.group_commit,
            self.outbox,
            self.effects,
            profile=self.profile,
            is_complete=self._can_be_copied,
            is_limited=self.repair_limits.is_limited,
        )
        self.snapshot_receiver: SnapshotReceiver = SnapshotReceiver(
            self.store,
            self.group_commit,
            self.outbox,
            self.effects,
            profile=self.profile,
            start_number=self._identity.start_number,
            cluster=self.peers.local_cluster,
            horizon_state=self.horizon_state,
            admission=self.admission,
            lag=self.lag,
            is_unused=self._is_unused,
            is_fetching=self._is_fetching,
        )

    # -- callbacks between components

    def _request_exchange(self, peer: Address, now_ms: int) -> None:
        self.exchanges.scheduler.request(peer, now_ms)

    def _is_fetching(self, now_ms: int) -> bool:
        return self.exchanges.is_repairing(now_ms) or self.merger.is_fetching

    def _can_be_copied(self) -> bool:
        is_bootstrapping = self.bootstrap.is_incomplete or self.bootstrap.is_unready
        return not (is_bootstrapping or self.peers.local_cluster.is_changing or self.admission.is_closed)

    def _is_unused(self) -> bool:
        """Return True if this node is copying, and neither serves clients nor vouches for accounts."""
        is_waiting = self.bootstrap.phase is BootstrapPhase.COPYING and self.bootstrap.is_unready
        return (
            is_waiting
            and not self.watches.count
            and self.local_member.account_mode is not AccountMode.CLUSTER
        )

    def _handle_renewed_writer(self, reason: str) -> None:
        """Log the switch to a new writer ID, which makes a pending writer ID check unnecessary."""
        self.effects.log("writer-renewed", reason=reason)
        self.registry.invalidate_deadlines(self.writer_id_check)

    def _load_rumor(self, inline_bytes_max: int, key: Key) -> InlineEntry | Offer | None:
        """Load a rumor's entry or offer. A corrupt row ends the rumor, and anti-entropy repairs the row."""
        try:
            return self.chunk_server.load(key, inline_bytes_max)
        except CorruptRowError as error:
            self.effects.log_corrupt_row(error)
            return None

    def _read_version(self, key: Key) -> tuple[int, VersionLineage] | None:
        try:
            if (data := self.store.get(key)) is None:
                return None
            return self.group_commit.digest_of(key, data), lineage_of(decode_entry(key, data))
        except (CorruptRowError, EncodingError) as error:
            self.effects.log_corrupt_row(error)
            return None
