"""The machines of one node: what keeps its state, each given exactly what it talks to.

Made once, at the start; none is exchanged later. A new machine is added here and nowhere else: it is made in
``__init__``, and ``_make_roster`` says what it is called for.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.errors import CorruptRowError
from kvgossip.model.ids import Address, Key
from kvgossip.node.clocks.cluster_time import AgreedTime
from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.component_registry import ComponentRegistry, Role
from kvgossip.node.gc.coordinator import GcCoordinator
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.gc.tombstone_collector import META_EXPIRED, TombstoneCollector
from kvgossip.node.health import VitalSigns
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.history.recorder import Recorder
from kvgossip.node.history.retention import Cleanup
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.identity import Identity, NodeProfile
from kvgossip.node.lag.meter import LagMeter
from kvgossip.node.last_backup import LastBackup
from kvgossip.node.lifecycle.bootstrap import Bootstrap, Stage
from kvgossip.node.lifecycle.graceful_leave import GracefulLeave
from kvgossip.node.lifecycle.writer_id_check import WriterProof
from kvgossip.node.membership.full_disks import is_full
from kvgossip.node.membership.local_member import LocalMember
from kvgossip.node.membership.peer_registry import Peers
from kvgossip.node.membership.zone_members import as_zone_member
from kvgossip.node.peer_events import MemberReactions
from kvgossip.node.replication.anti_entropy import Exchanges
from kvgossip.node.replication.convergence_check import ConvergenceChecks
from kvgossip.node.replication.disseminator import Disseminator
from kvgossip.node.replication.merger import Merger
from kvgossip.node.replication.repair_limits import RepairLimits
from kvgossip.node.replication.write_acks import CopyChecks
from kvgossip.node.scrubber import Scrubber
from kvgossip.node.traffic_stats import Traffic
from kvgossip.node.watches.registry import WatchRegistry
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.committed_rows import Rows
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.writer_id import Writer
from kvgossip.protocol.aggregation.epochs import Aggregation
from kvgossip.protocol.chunk_fetcher import Transfers
from kvgossip.protocol.chunk_server import ChunkServer
from kvgossip.protocol.cross_zone.sender import ZoneSender
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Carried, Offer


class Components:
    """All machines of one node."""

    def __init__(
        self,
        profile: NodeProfile,
        identity: Identity,
        *,
        store: Store,
        cluster: str,
        rng: Random,
        lost_rows: bool,
        now: Now,
    ) -> None:
        """Adopt what ``store`` holds. Raises ``StoreError`` or ``EncodingError`` if it cannot be read."""
        tuning, now_ms = profile.tuning, now.monotonic_ms
        self.profile, self.store = profile, store
        self.outbox = outbox = Outbox()
        self.journal = journal = EffectQueue()
        self.traffic = Traffic()
        self.staging = staging = GroupCommit(
            store,
            lambda clock: Writer(
                store,
                clock,
                identity,
                place=profile.place or profile.peer,
                rng=rng,
                lost_rows=lost_rows,
                handle_renewed=self._handle_renewed_writer,
            ),
            tuning=tuning,
        )
        self.frontiers = frontiers = GcHorizonState(store, staging, lost_rows=lost_rows)
        self.admission = admission = Admission(staging, tuning.staged_bytes_max)
        self.rows = rows = Rows(store)
        self.clock = clock = WallClock(store, staging, journal, drift_ms_max=tuning.clock_drift_ms_max)
        self.me = me = LocalMember(identity, staging, profile, rng)
        self.peers = peers = Peers(
            me,
            store,
            staging,
            cluster=cluster,
            clock=clock,
            tuning=tuning,
            rng=rng,
            outbox=outbox,
            journal=journal,
            now=now,
        )
        membership, table = peers.membership, peers.membership.table
        self.repair_limits = limits = RepairLimits(tuning.repair_bytes_per_s, peers.shares_zone)
        load_hot = partial(self._load_hot, tuning.rumor_inline_bytes_max)
        self.rumors = rumors = RumorMonger(tuning, rng, outbox, load_hot)
        across = ZoneSender(
            tuning, outbox, partial(self._load_hot, tuning.inline_bytes_max), partial(self._load_hot, 0)
        )
        self.spreading = spreading = Disseminator(
            table, rumors, across, outbox, tuning, identity.start_number, limits.is_limited
        )
        self.chunks = ChunkServer(staging.digest_of, outbox)
        transfers = Transfers(tuning, staging.digest_of, outbox)
        kinship = peers.kinship

        def has_met() -> bool:
            """False while this node knows nobody of its cluster and looks for it."""
            return bool(table.peers) or not set(kinship.wanted) - {table.me.peer}

        self.has_met = has_met
        expired = store.get_meta(META_EXPIRED)
        expired_ms = 0 if expired is None else int.from_bytes(expired, "big")
        resets = CounterResets(staging)
        self.policy_table = policy_table = PolicyTable(store, staging, journal)
        self.cleanup = Cleanup(
            store,
            staging,
            policy_table,
            admission,
            journal,
            tuning=tuning,
            replica=identity.replica,
            now_ms=now_ms,
        )
        self.recorder = recorder = Recorder(
            store,
            staging,
            frontiers,
            policy_table,
            journal,
            node=profile.name,
            request_cleanup=self.cleanup.request,
        )
        self.forgetting = forgetting = TombstoneCollector(
            store,
            staging,
            frontiers,
            AgreedTime(
                table,
                clock,
                has_met=has_met,
                jump_ms_max=tuning.clock_drift_ms_max,
                known_ms=expired_ms,
                now=now,
            ),
            resets=resets,
            admission=admission,
            journal=journal,
            tuning=tuning,
            want_exchange=self._want_any_exchange,
            note_collected=lambda key, entry, now: recorder.note_collected(key, entry, clock.corrected(now)),
            expired_ms=expired_ms,
            now_ms=now_ms,
        )
        self.merging = merging = Merger(
            staging,
            frontiers,
            transfers,
            rumors,
            journal,
            resets,
            limits,
            traceless_ms=forgetting.traceless_ms,
        )
        self.exchanges = exchanges = Exchanges(
            store,
            staging,
            merging,
            frontiers,
            forgetting=forgetting,
            is_healing=spreading.is_healing,
            is_delivering=spreading.is_delivering,
            is_full=lambda address: is_full(peers, address),
            handle_equal=self._handle_equal,
            admission=admission,
            limits=limits,
            journal=journal,
            me=profile.peer,
            read_me=lambda: as_zone_member(table.me),
            load=lambda keys: rows.load_many(keys, tuning.inline_bytes_max),
            tuning=tuning,
            rng=rng,
            outbox=outbox,
            now_ms=now_ms,
        )
        self.catching_up = catching_up = Bootstrap(
            store,
            staging,
            journal,
            table=table,
            kinship=kinship,
            schedule=exchanges.schedule,
            greet=peers.request_hello,
            wait_for_seeds_ms=profile.wait_for_seeds_ms,
            now_ms=now_ms,
        )
        self.lag = LagMeter(
            table,
            store,
            staging,
            clock=clock,
            transfers=transfers,
            read_stage=lambda: catching_up.stage,
            tuning=tuning,
            now_ms=now_ms,
        )
        self.last_backup = LastBackup(store, staging)
        self.watching = WatchRegistry(
            store,
            staging,
            frontiers,
            rows,
            clock,
            traceless_ms=forgetting.traceless_ms,
            may_reset=lambda: profile.serves_incomplete or not catching_up.is_incomplete,
            tuning=tuning,
        )
        self.retirement = GcCoordinator(
            table,
            frontiers,
            staging,
            store,
            schedule=exchanges.schedule,
            outbox=outbox,
            has_met=has_met,
            is_copying=lambda: catching_up.stage is Stage.COPYING,
            read_closed_ms=lambda: forgetting.closed_ms,
            tuning=tuning,
            now_ms=now_ms,
        )
        self.recount = recount = Scrubber(store, staging, admission, journal, tuning, now_ms)
        self.vitals = vitals = VitalSigns(
            table,
            store,
            staging,
            admission=admission,
            offsets=clock.offsets,
            recount=recount,
            catching_up=catching_up,
            read_staleness=self.staleness_ms,
        )
        self.aggregation = Aggregation(
            tuning,
            rng,
            outbox,
            read_me=lambda: table.me.replica,
            read_live=lambda: [peer.member.replica for peer in table.live()],
            count_members=lambda: table.present_count,
            choose=membership.choice.addresses,
            read_load=vitals.read_load,
            now_ms=now_ms,
        )
        replica_at = peers.acquaintances.replica_at
        self.proof = proof = WriterProof(
            table, staging, outbox, clock, start_number=identity.start_number, replica_at=replica_at
        )
        self.checks = ConvergenceChecks(membership, replica_at, outbox, journal, store=store, staging=staging)
        self.copies = CopyChecks(
            table,
            replica_at,
            staging,
            has_met=has_met,
            outbox=outbox,
            journal=journal,
            rng=rng,
            start_number=identity.start_number,
        )
        self.leaving = GracefulLeave(
            peers,
            staging,
            spreading=spreading,
            exchanges=exchanges,
            outbox=outbox,
            journal=journal,
        )
        self.reactions = MemberReactions(
            peers,
            me,
            staging,
            admission=admission,
            proof=proof,
            spreading=spreading,
            exchanges=exchanges,
            catching_up=catching_up,
            journal=journal,
        )
        self.roster = self._make_roster()

    def staleness_ms(self, now: Now) -> int | None:
        """How long ago this node had all that some other node had: an estimate of how old its data may be.

        None if it has not compared its data since it started, 0 if there is no other node.
        """
        if self.has_met() and not self.peers.membership.table.waited_for():
            return 0
        equal_ms = self.exchanges.schedule.equal_ms
        return None if equal_ms is None else now.monotonic_ms - equal_ms

    def _make_roster(self) -> ComponentRegistry:
        """Each machine with all that it is called for, in the order in which they react."""
        staging, admission, frontiers, clock = self.staging, self.admission, self.frontiers, self.clock
        peers, reactions, proof = self.peers, self.reactions, self.proof
        membership, search, strangers = peers.membership, peers.kinship.search, peers.kinship.strangers
        spreading, merging, chunks, exchanges = self.spreading, self.merging, self.chunks, self.exchanges
        forgetting, retirement, watching = self.forgetting, self.retirement, self.watching
        aggregation, recount, copies, checks = self.aggregation, self.recount, self.copies, self.checks
        schedule, catching_up, leaving = exchanges.schedule, self.catching_up, self.leaving
        last_backup, policy_table, cleanup = self.last_backup, self.policy_table, self.cleanup
        return ComponentRegistry(
            (
                Role(staging, stage=staging.stage_writer),
                Role(admission, handle_committed=lambda _: admission.handle_committed()),
                Role(frontiers, stage=frontiers.stage),
                Role(clock, stage=clock.stage),
                Role(
                    peers,
                    membership.next_deadline_ms,
                    peers.handle_timer,
                    has_work=lambda: reactions.are_due,
                    react=reactions.react,
                    stage=peers.stage,
                ),
                Role(strangers, strangers.next_deadline_ms, _in_ms(strangers.handle_timer)),
                Role(
                    spreading,
                    spreading.next_deadline_ms,
                    _in_ms(spreading.handle_timer),
                    has_work=lambda: spreading.was_dropped,
                    react=lambda now: spreading.replace_dropped(schedule, now.monotonic_ms),
                ),
                Role(exchanges, exchanges.next_deadline_ms, exchanges.handle_timer),
                Role(chunks, chunks.next_deadline_ms, _in_ms(chunks.handle_timer)),
                Role(aggregation, aggregation.next_deadline_ms, _in_ms(aggregation.handle_timer)),
                Role(proof, proof.next_deadline_ms, proof.handle_timer),
                Role(
                    forgetting,
                    forgetting.next_deadline_ms,
                    forgetting.handle_timer,
                    has_work=lambda: forgetting.has_new_frontier or forgetting.has_late_rows,
                    react=forgetting.react,
                    handle_committed=forgetting.handle_committed,
                    stage=forgetting.stage,
                ),
                Role(
                    watching,
                    watching.next_deadline_ms,
                    watching.handle_timer,
                    handle_committed=watching.handle_committed,
                ),
                Role(
                    retirement,
                    retirement.next_deadline_ms,
                    lambda now: retirement.handle_timer(clock.corrected(now)),
                    has_work=lambda: retirement.has_work,
                    react=retirement.react,
                    handle_committed=lambda _: retirement.handle_committed(),
                ),
                Role(policy_table, handle_committed=policy_table.handle_committed),
                Role(
                    cleanup,
                    cleanup.next_deadline_ms,
                    lambda now: cleanup.handle_timer(clock.corrected(now)),
                    has_work=lambda: cleanup.has_news,
                    react=cleanup.react,
                    handle_committed=cleanup.handle_committed,
                ),
                Role(recount, recount.next_deadline_ms, recount.handle_timer),
                Role(
                    merging,
                    merging.next_deadline_ms,
                    lambda now: merging.handle_timer(clock.corrected(now)),
                    has_work=lambda: merging.has_doubted,
                    react=self._ask_doubted,
                ),
                Role(
                    copies,
                    copies.next_deadline_ms,
                    _in_ms(copies.handle_timer),
                    handle_committed=lambda _: copies.handle_committed(),
                ),
                Role(schedule, has_work=lambda: schedule.has_next, react=_in_ms(schedule.handle_progress)),
                Role(
                    catching_up,
                    catching_up.next_deadline_ms,
                    react=_in_ms(catching_up.look),
                    stage=catching_up.write_record,
                ),
                Role(last_backup, stage=last_backup.stage),
                Role(search, react=lambda _: search.look()),
                Role(
                    checks,
                    checks.next_deadline_ms,
                    has_work=lambda: bool(checks.tickets),
                    react=_in_ms(checks.end),
                ),
                Role(
                    leaving,
                    leaving.next_deadline_ms,
                    has_work=lambda: leaving.is_on,
                    react=_in_ms(leaving.proceed),
                ),
            )
        )

    def _want_any_exchange(self, now_ms: int) -> None:
        self.exchanges.schedule.want_any(now_ms)

    def _handle_equal(self, peer: Address, at_ms: int) -> None:
        """This node has all that ``peer`` had at ``at_ms``."""
        self.catching_up.handle_equal(peer, at_ms)
        self.lag.note_equal(peer, at_ms)
        self.checks.note_equal(peer, at_ms)

    def _ask_doubted(self, now: Now) -> None:
        """Somebody has sent what was forgotten here. An exchange tells who is right."""
        for peer in self.merging.take_doubted():
            self.exchanges.schedule.want(peer, now.monotonic_ms)

    def _handle_renewed_writer(self, why: str) -> None:
        """Dots are issued under another id now, which needs no proof."""
        self.journal.log("writer-renewed", reason=why)
        self.roster.note_input(self.proof)

    def _load_hot(self, inline_bytes_max: int, key: Key) -> Carried | Offer | None:
        """What a rumor carries. It is over if its row cannot be read: exchanges repair the row."""
        try:
            return self.rows.load(key, inline_bytes_max)
        except CorruptRowError as error:
            self.journal.log_corrupt_row(error)
            return None


def _in_ms(handle: Callable[[int], None]) -> Callable[[Now], None]:
    """For a machine that needs the monotonic clock alone."""
    return lambda now: handle(now.monotonic_ms)
