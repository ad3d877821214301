"""Runs one seed: a cluster under writes and faults, which must converge once it is healed.

The seed determines the number of nodes, their zones, clocks and settings, and the keys, clients and faults.
A run has eight phases:

1. Workload: clients read and write while faults come and go.
2. Partial heal: the core must converge (*settle*) while the other nodes are kept away.
3. Full heal: the whole cluster must settle.
4. Final checks: of replication between zones, of the stored data and, in some runs, of garbage collection.
5. Hot keys: keys must keep advancing while they are rewritten (``scenarios/progress.py``). The nodes
   must then agree on their members, and be healthy.
6. Missed horizons: in a new cluster, several nodes return from behind different GC horizons
   (``scenarios/missed_horizons.py``).
7. An operator history: another new cluster must recover by itself from starts, stops and removals
   (``scenarios/operator_histories.py``).
8. Majority writes: in a last cluster, whose clocks disagree, they must keep their order
   (``scenarios/majority_writes.py``).

``has_history`` and ``HistoryWorkload`` concern the store's version history, not ``cluster.history``.
"""

import traceback
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from math import ceil
from random import Random

from kvgossip.lab.sim.hosts import EPOCH_MS, address_of
from kvgossip.lab.sim.scheduler import MS, SECOND, Action, Scheduler
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key
from kvgossip.replica.interface.status import ConvergenceReport
from tests.simulation import replay_command
from tests.simulation.case import Case, Report
from tests.simulation.checkers.absence import AbsenceIsKnown
from tests.simulation.checkers.bootstrap import WholeBeforeServing
from tests.simulation.checkers.collected_deletes import HorizonsCoverDeletes
from tests.simulation.checkers.convergence import AvailableAlone, Convergence
from tests.simulation.checkers.convergence_checks import ChecksPassTruly
from tests.simulation.checkers.counter_semantics import ChangesAddUp
from tests.simulation.checkers.deletes import LiveValuesStay, NoResurrection
from tests.simulation.checkers.dissemination import AllHaveIt
from tests.simulation.checkers.durability import (
    AckedWritesSurvive,
    CopiesAreReal,
    DurableBeforeSeen,
    LeavingHandsOver,
)
from tests.simulation.checkers.identity import ClustersStayApart, OneIdentityEach
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.checkers.quorum_reads import ReadsReflectCopies
from tests.simulation.checkers.recovery import MembersReunite, MemberTablesAgree, NodesAreHealthy
from tests.simulation.checkers.sessions import MonotonicReads, ReadYourWrites, WatchersSeeAll
from tests.simulation.checkers.writes import NoUnseenLoss, PreconditionsHold, WritesSupersede
from tests.simulation.checkers.writes_cross_once import WritesCrossOnce
from tests.simulation.checkers.wrong_clocks_are_corrected import WrongClocksAreCorrected
from tests.simulation.clients.convergence_checks import schedule_checks
from tests.simulation.clients.counter_clients import CounterClients
from tests.simulation.clients.hub_writes import HubConnectsBranches
from tests.simulation.clients.idle_key_clients import IdleKeyClients
from tests.simulation.clients.quorum_clients import QuorumClients
from tests.simulation.clients.read_agreement import do_reads_agree
from tests.simulation.clients.recovery import wait_for_recovery
from tests.simulation.clients.session_clients import SessionClients
from tests.simulation.clients.steady_writes import write_steadily
from tests.simulation.clients.watch_clients import WatchClients
from tests.simulation.clients.workload import Workload, draw_profile, make_keys
from tests.simulation.expiry.checker import TtlsHold
from tests.simulation.faults.absences import ABSENCE_SHARE, with_short_forget_time
from tests.simulation.faults.bursts import RUN_US_MIN, WORKLOAD_US, draw_bursts
from tests.simulation.faults.operator import Operator
from tests.simulation.faults.partial_heal import PartialHeal
from tests.simulation.faults.plan import (
    NETWORK_FAULTS,
    NODE_FAULTS,
    FaultPlan,
    draw_absence_windows,
    draw_cluster_fault,
    draw_gc_fault,
    draw_hub_window,
    draw_kinds,
    draw_windows,
)
from tests.simulation.history.client import WALK_INTERVAL_MS, HistoryWorkload
from tests.simulation.scenarios import majority_writes, missed_horizons, operator_histories
from tests.simulation.scenarios.progress import check_settled_cluster
from tests.simulation.settings import (
    RUMOR_NODE_COUNTS_MIN,
    draw_rumor_tuning,
    draw_tuning,
    uses_snapshots,
    wide_writers_of,
)
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Checker, Violation
from tests.simulation.world.cluster import Cluster, Trace
from tests.simulation.world.fault import Fault, FaultCounts
from tests.simulation.world.history import ClientWrite, WriteOutcome
from tests.simulation.world.network import HUB, draw_hub_layout, draw_large_layout, draw_layout
from tests.simulation.world.node import SimClock, SimNode
from tests.simulation.world.oracle.disk_view import DiskView
from tests.simulation.world.registers import Register
from tests.simulation.world.runtime import feed_periodic_inputs

CHECKERS: tuple[type[Checker], ...] = (
    Convergence,
    DurableBeforeSeen,
    AckedWritesSurvive,
    NoResurrection,
    LiveValuesStay,
    NoUnseenLoss,
    WritesSupersede,
    NodeClockIsHonest,
    AvailableAlone,
    PreconditionsHold,
    OneIdentityEach,
    ClustersStayApart,
    WrongClocksAreCorrected,
    WatchersSeeAll,
    ReadYourWrites,
    MonotonicReads,
    CopiesAreReal,
    ReadsReflectCopies,
    ChecksPassTruly,
    WholeBeforeServing,
    AbsenceIsKnown,
    LeavingHandsOver,
    ChangesAddUp,
    TtlsHold,
    AllHaveIt,
    WritesCrossOnce,
    HorizonsCoverDeletes,
)

NODE_COUNTS = (*(3,) * 25, *(4,) * 8, *(5,) * 3, 6, 7, 9, 3)
"""Mostly small clusters, which find as many bugs as large ones in a fraction of the time."""
PINNED_NODE_COUNTS = (*NODE_COUNTS[:-1], 15)
"""Other seeds spend the time of the largest clusters on large zones (``draw_large_layout``)."""
DELTA_SEEDS = (5, 9, 11, 15)
"""In the runs with these seeds, modulo 20, nodes use a delta transfer for all but the smallest repairs."""
LOW_DELTA_DOTS_MIN = 2
SEED_NODE_COUNT = 2
"""The number of seed nodes, which are the first nodes of the cluster."""
WRITES_MIN = 500
KEYS_MAX = 50
FAULT_KINDS_MIN = 3
WORKLOAD_US_MAX = 300 * SECOND
"""The workload lasts at least ``WORKLOAD_US``. Clients that are still busy at this time fail the run."""
SETTLE_US_MAX = 120 * SECOND
"""The time limit for the core, and then all nodes, to converge: twelve anti-entropy intervals."""
PARTIAL_HEAL_US_MAX = 20 * SECOND
"""How long everything else may stay broken once the core has converged."""
QUIET_US = 2 * SECOND
"""How long a converged cluster keeps running before the final checks."""
FULL_GC_SHARE = 0.3
"""The fraction of runs that continue until all garbage has been collected."""
FULL_GC_US_MAX = 900 * SECOND
CHECKS_MAX = 3
"""How many times the operator's convergence check is tried, with ``CHECK_US_MAX`` for each attempt."""
CHECK_US_MAX = 6 * SECOND
CHECK_STEP_US = 3 * SECOND
WATCHER_COUNT = 4
SESSION_CLIENT_COUNT = 2
READER_COUNT = 8
WATCHED_US_MAX = 30 * SECOND
"""The time limit for the watch clients to catch up at the end."""
STEP_US = 250 * MS
CLEANUP_STEP_US = 5 * SECOND
"""How often to poll for the end of history cleanup. Each poll scans all history records."""
INVARIANTS_US = 10 * SECOND
"""How often the invariants of every node and its store are checked."""
COMPONENTS_US = 3 * SECOND
"""How often the nodes' in-memory invariants are checked. Pinned seeds do that every second."""


def run_seed(seed: int, write_trace: Callable[[str], None] | None = None) -> Report:
    return run_case(Case(seed), write_trace)


def run_case(case: Case, write_trace: Callable[[str], None] | None = None) -> Report:
    """Run a case to its end or to the first violation."""
    return Simulation(case, write_trace).run()


class Simulation:
    """The cluster, clients and fault schedule of one case."""

    def __init__(self, case: Case, write_trace: Callable[[str], None] | None = None) -> None:
        self._case = case
        self._scheduler = Scheduler()
        self._trace = Trace(write_trace)
        self._injected: FaultCounts = FaultCounts()
        rng = self._rng("shape")
        self._secret = ClusterSecret.derive("simulated", b"a secret of the simulator")
        self.cluster = Cluster(self._scheduler, self._trace, self._injected, self._rng("network"))
        self._has_absences = not case.is_pinned and self._rng("has churn").random() < ABSENCE_SHARE
        self.cluster.oracle.gc_log.protects_all_nodes = self._has_absences
        self._set_up_nodes(case, rng)
        self._bursts = draw_bursts(self._rng("storms"))  # the periods with most writes and faults
        self._set_up_clients(case, rng)
        self._set_up_faults(case)
        self._core_count = 0
        self._core_settled_us = 0
        self.healed_us = 0
        """When everything was healed; 0 until then."""
        self._settled_us = 0
        self._core_reads_us = 0
        self._reads_us = 0
        self._hot_version_count = 0
        self._missed_horizon_count = 0
        self._operator_step_count = 0

    def _set_up_nodes(self, case: Case, rng: Random) -> None:
        count = rng.choice(PINNED_NODE_COUNTS if case.is_pinned else NODE_COUNTS)
        self._wide_writers = (True,) if case.is_pinned else wide_writers_of(case.seed)
        if not all(self._wide_writers):
            count = max(count, self._rng("rumor nodes").choice(RUMOR_NODE_COUNTS_MIN))
        self.cluster.reports_reconnections = not case.is_pinned
        self._seeds = [address_of(i) for i in range(SEED_NODE_COUNT)]
        self._tuning = draw_tuning(rng)
        if self._has_absences:
            self._tuning = with_short_forget_time(self._tuning)
        if case.has_history:
            self._tuning = replace(self._tuning, history_walk_interval_ms=WALK_INTERVAL_MS)
        self._wall_tick_ms = rng.choice((1, 16, 1_000))
        self._layout = draw_layout(self._rng("regions"), case.nodes or count, case.zones)
        if case.nodes is None and case.zones is None:
            large = None if case.is_pinned else draw_large_layout(self._rng("large zones"), case.seed)
            if layout := large or draw_hub_layout(self._rng("spokes")):
                self._layout, count = layout, len(layout.zones)
        self._has_hub = self._layout is not None and HUB in self._layout.zones
        self.cluster.network.wan_link = None if self._layout is None else self._layout.wan_link
        self.cluster.checkers += [checker(self.cluster.history, self.cluster.oracle) for checker in CHECKERS]
        for _ in range(case.nodes or count):
            self.cluster.add(self._make_node(None))

    def _set_up_clients(self, case: Case, rng: Random) -> None:
        client_count = rng.randrange(4, 9)
        clients = tuple(range(client_count)) if case.clients is None else case.clients
        drawn = ceil(WRITES_MIN / client_count) + rng.randrange(20)
        self._writes_each = drawn if case.writes_each is None else case.writes_each
        self._clients = clients
        self._keys = keys = make_keys(rng.choice((4, 8, 16, 30, KEYS_MAX)))
        self._workload = Workload(
            self.cluster,
            self._rng,
            draw_profile(rng),
            keys=keys,
            clients=clients,
            writes_each=self._writes_each,
            bursts=self._bursts,
        )
        self._watchers = WatchClients(self.cluster, self._secret, self._rng, WATCHER_COUNT)
        self._counter_clients = CounterClients(self.cluster, self._rng, is_required=self._has_absences)
        self._idle_key_clients = IdleKeyClients(self.cluster, self._rng)
        self._history_workload = HistoryWorkload(self.cluster, self._rng, keys) if case.has_history else None
        self._session_clients = SessionClients(
            self.cluster,
            self._secret,
            self._rng,
            keys=keys,
            count=SESSION_CLIENT_COUNT,
            reader_count=READER_COUNT,
        )

    def _set_up_faults(self, case: Case) -> None:
        kinds = draw_kinds(self._rng("kinds")) + draw_gc_fault(self._rng("memory"))
        kinds += draw_cluster_fault(self._rng("clusters"))
        if self._has_absences:  # the checkers would excuse too much after an operator's faults
            kinds = [kind for kind in kinds if kind in (*NETWORK_FAULTS, *NODE_FAULTS)]
        windows = draw_windows(self._rng("faults"), kinds, self._bursts)
        if self._has_hub:
            windows += (draw_hub_window(self._rng("hub window"), len(windows), self._bursts),)
        if self._has_absences:
            windows += draw_absence_windows(self._rng("absence windows"), len(windows))
        self._fault_windows = tuple(w for w in windows if case.windows is None or w.number in case.windows)
        self.operator = Operator(self.cluster, self._make_node)
        self._faults = FaultPlan(self.cluster, self.operator, self._fault_windows, self._rng)

    def run(self) -> Report:
        violation = None
        try:
            self._run_workload()
            self._end_workload()
            self._settle_core()
            self._settle_cluster()
            self._check_cross_zone_writes()
            self._run_final_checks()
            self._check_progress()
            self._check_members()
            self._check_in_new_clusters()
        except Violation as found:
            violation = found
        except Exception as error:  # the replica broke one of its invariants, or failed
            violation = Violation("Invariants", f"{type(error).__name__}: {error}\n{traceback.format_exc()}")
        return self._report(violation)

    def _rng(self, purpose: str) -> Random:
        """Return an independent random stream, so that extra draws from it do not affect the others.

        ``purpose`` is only a label, such as "storms" or "siege", and refers to nothing in the code. It is
        part of the stream's seed, so renaming it would change every recorded run.
        """
        return Random(f"{self._case.seed} {purpose}")

    def _make_node(self, view: DiskView | None) -> SimNode:
        """Create the next node. ``view`` is the initial content of its disk in the oracle."""
        i = len(self.cluster.nodes)
        name, rng = f"n{i}", self._rng(f"shape of node {i}")
        disk = self.cluster.make_disk(name, self._secret.digest_seed, self._rng(f"disk {i}"), view)
        clock = SimClock(rng.randrange(-200, 201), rng.randrange(-20, 21), self._wall_tick_ms)
        address = address_of(i)
        seeds = tuple(other for other in self._seeds if other != address)
        zone = "" if self._layout is None else self._layout.zone_of(i, self._rng(f"zone of node {i}"))
        node_rng = self._rng(f"node {i}")
        tuning = self._tuning
        if not self._wide_writers[i % len(self._wide_writers)]:
            tuning = draw_rumor_tuning(self._rng("rumor settings"), tuning)
        node = SimNode(name, address, seeds, tuning, self._secret, clock, disk, node_rng, zone=zone)
        node.awaits_silent_seeds = not self._case.is_pinned
        node.snapshot_rows_min = 1 if uses_snapshots(self._case.seed) else 0
        if self._case.seed % 20 in DELTA_SEEDS:
            node.delta_dots_min = LOW_DELTA_DOTS_MIN
        if not self._case.is_pinned:
            feed_periodic_inputs(node, self._scheduler, self._rng(f"vitals {i}"), self.cluster.feed)
        return node

    def _run_workload(self) -> None:
        rng = self._rng("start")
        for node in self.cluster.nodes:
            self._scheduler.at(rng.randrange(500 * MS), partial(self.cluster.start, node))
        self._workload.start()
        self._watchers.start()
        self._session_clients.start()
        self._counter_clients.start()
        if not self._case.is_pinned:
            QuorumClients(self.cluster, self._rng("quorum clients"), self._keys, self._bursts).start()
            schedule_checks(self.cluster, self._rng("convergence checks"), self._bursts)
        if self._history_workload is not None:
            self._history_workload.start()
        # These clients test the return of a removed member, so they run only if a removal is scheduled.
        if any(window.kind is Fault.FORGET for window in self._fault_windows):
            self._idle_key_clients.start()
        self._faults.schedule()
        while self._scheduler.now_us < WORKLOAD_US or not self._workload.is_done:
            self._step()
            if self._scheduler.now_us > WORKLOAD_US_MAX:
                raise Violation("AvailableAlone", "the clients did not finish")

    def _end_workload(self) -> None:
        self._faults.heal()
        # Wiped nodes may have formed a cluster of their own, which only an operator's ``join`` can merge.
        self.cluster.joins_split_clusters = True
        self.operator.join_clusters_split_by_wipes()
        self._session_clients.stop()
        self._counter_clients.stop()
        self._idle_key_clients.stop()
        if self._history_workload is not None:
            self._history_workload.stop()

    def _settle_core(self) -> None:
        """Cut off all nodes but a random core, which must converge without them, and then heal them.

        The scheduled faults might have left no nodes connected. They were therefore all healed, and are
        replaced here, at the same simulated instant, with faults that spare the core.
        """
        rng = self._rng("siege")
        partial_heal = PartialHeal(self.cluster, rng, SEED_NODE_COUNT)
        self._core_count = len(partial_heal.core)
        partial_heal.begin()
        started_us = self._scheduler.now_us
        self._core_reads_us = self._converge_and_time_reads(partial_heal.core)
        if not self._has_converged(partial_heal.core):
            names = " ".join(node.name for node in partial_heal.core)
            raise Violation("Convergence", f"{names} are connected and did not converge by themselves")
        self._core_settled_us = self._scheduler.now_us - started_us
        self._scheduler.run_until(self._scheduler.now_us + rng.randrange(PARTIAL_HEAL_US_MAX))
        partial_heal.end()

    def _settle_cluster(self) -> None:
        """Wait for all nodes to converge. If they do not, the final checks report it."""
        self.healed_us = self._scheduler.now_us
        self._reads_us = self._converge_and_time_reads(self.cluster.nodes)
        self._settled_us = self._scheduler.now_us
        self._trace.record(self._settled_us, "world", "settled")

    def _check_cross_zone_writes(self) -> None:
        """Test the promises about traffic between zones, which hold only in a healthy cluster."""
        has_zones = self._layout is not None
        if not has_zones or not self._has_converged(self.cluster.nodes):
            return
        write_steadily(self.cluster, self._keys, self._rng("steady writes"))
        if self._has_hub:
            HubConnectsBranches(self.cluster).run(self._keys, self._rng("hub writes"))

    def _run_final_checks(self) -> None:
        """Let the cluster idle until the run has its minimum length, and check the state that it reaches."""
        self._scheduler.run_until(max(self._settled_us + QUIET_US, RUN_US_MIN))
        self._wait_converged(self.cluster.nodes)  # Merkle roots differ briefly while nodes collect tombstones
        self._wait_for_cleanup()
        self._check_final_state()
        if self._rng("space").random() < FULL_GC_SHARE:
            self._wait_for_gc()
        # A case that was reduced on purpose, for example by shrinking, need not meet the minimums.
        is_full_case = self._case == Case(
            self._case.seed, has_history=self._case.has_history, is_pinned=self._case.is_pinned
        )
        if is_full_case:
            self._check_coverage()

    def _check_progress(self) -> None:
        """Write hot keys. This comes last, because the other checkers do not follow these writes."""
        self._hot_version_count = check_settled_cluster(self.cluster, self._rng("hot keys"))

    def _check_members(self) -> None:
        """Require equal member tables and healthy nodes. Any wait for them comes after all other checks."""
        kinds = (MembersReunite, MemberTablesAgree, NodesAreHealthy)
        wait_for_recovery(
            self.cluster, [kind(self.cluster.history, self.cluster.oracle) for kind in kinds], 1
        )

    def _check_in_new_clusters(self) -> None:
        """Run the histories that need their own settings, faults or clients."""
        if self._case.is_pinned:
            return
        metrics = self._run_history("missed_horizons", missed_horizons.run, "a new cluster misses horizons")
        self._missed_horizon_count = int(metrics["missed_horizons"])
        metrics = self._run_history(
            "operator_histories", operator_histories.run, "an operator runs a new cluster"
        )
        self._operator_step_count = int(sum(metrics.values()))
        self._run_history("majority_writes", majority_writes.run, "a new cluster takes majority writes")

    def _run_history(self, name: str, run: Callable[[int, Trace], Metrics], heading: str) -> Metrics:
        seed = self._case.seed
        self._trace.record(self._scheduler.now_us, "world", heading)
        try:
            return run(seed, self._trace)
        except Violation as violation:
            replay = replay_command(f"datatypes {name}", seed)
            raise Violation(violation.invariant, f"{violation.detail}; in `{replay}`") from None

    def _converge_and_time_reads(self, nodes: Sequence[SimNode]) -> int:
        """Run until ``nodes`` converge or time out. Return the microseconds until their reads agreed."""
        started_us = agreed_us = self._scheduler.now_us

        def compare_reads() -> None:
            nonlocal agreed_us
            now_us = self._scheduler.now_us
            if not do_reads_agree(nodes, EPOCH_MS + now_us // MS):
                agreed_us = now_us + STEP_US

        self._wait_converged(nodes, compare_reads)
        return agreed_us - started_us

    def _wait_converged(self, nodes: Sequence[SimNode], before_step: Action | None = None) -> bool:
        """Run until ``nodes`` have converged. Return False after ``SETTLE_US_MAX``."""
        end_us = self._scheduler.now_us + SETTLE_US_MAX
        while not self._has_converged(nodes):
            if self._scheduler.now_us >= end_us:
                return False
            if before_step is not None:
                before_step()
            self._step()
        return True

    def _wait_for_cleanup(self) -> None:
        end_us = self._scheduler.now_us + SETTLE_US_MAX
        while (
            self._history_workload
            and not self._history_workload.is_cleaned_up
            and self._scheduler.now_us < end_us
        ):
            self._scheduler.run_until(self._scheduler.now_us + CLEANUP_STEP_US)
            self._wait_converged(self.cluster.nodes)

    def _wait_for_gc(self) -> None:
        """Run until all tombstones and expired values are collected, then repeat the final checks."""
        nodes = self.cluster.nodes
        end_us = self._scheduler.now_us + FULL_GC_US_MAX
        while garbage := self._find_garbage():
            if self._scheduler.now_us >= end_us:
                raise Violation("SpaceComesBack", f"after a long idle period there are still {garbage}")
            for _ in range(1 if self._history_workload is None else CLEANUP_STEP_US // STEP_US):
                self._step()
        self._wait_converged(nodes)
        self._wait_for_cleanup()  # collecting an expired counter adds its last value to the history
        self._check_final_state()

    def _find_garbage(self) -> list[str]:
        for node in self.cluster.nodes:
            if garbage := self._garbage_at(node):
                return garbage
        return []

    def _garbage_at(self, node: SimNode) -> list[str]:
        """Describe a node's collectable rows, except those whose timestamp is ahead of any clock."""
        non_registers = self.cluster.oracle.disks[node.name].non_registers
        # Non-registers, such as counters and sets, can be garbage without being tombstones.
        if not node.running.gc_coordinator.status().tombstone_count and not non_registers:
            return []
        now_us = self._scheduler.now_us
        wall_ms = min(
            n.replica.wall_clock.wall_ms(n.now(now_us)) for n in self.cluster.nodes if n.replica is not None
        )
        rows = node.running.rows.scan(
            Key(b""), None, rows_max=KEYS_MAX + len(non_registers), bytes_max=1 << 30
        )
        return [
            f"{entry} of {key!r} at {node.name}"
            for key, entry, _ in rows
            if _is_garbage(entry, wall_ms) and timestamp_ms(entry.last_timestamp) <= wall_ms
        ]

    def _check_coverage(self) -> None:
        """Fail a seed that tests too little: too few writes or kinds of fault, or too many keys."""
        kinds = [
            fault for fault, count in self._injected.items() if count and fault is not Fault.PARTIAL_HEAL
        ]
        if len(kinds) < FAULT_KINDS_MIN:
            raise Violation("Shape", f"only {len(kinds)} kinds of fault took effect: {kinds}")
        history = self.cluster.history
        if len(history.operations) < WRITES_MIN or len(history.all_keys()) > KEYS_MAX:
            raise Violation("Shape", f"{len(history.operations)} writes of {len(history.all_keys())} keys")

    def _check_final_state(self) -> None:
        """Run all checkers on the final state, then the convergence check that an operator would run."""
        self.cluster.check_invariants()
        self._wait_for_watchers()
        while not self._has_converged(self.cluster.nodes):  # a node just collected an expired value
            if not self._wait_converged(self.cluster.nodes):
                break
            self._wait_for_watchers()
        states = self.cluster.states()
        for watcher, target, received, wall_ms in self._watchers.views():
            for checker in self.cluster.checkers:
                checker.on_watch_finished(watcher, target, received, states, wall_ms)
        for checker in self.cluster.checkers:
            checker.on_settled(states)
        if self._history_workload is not None:
            self._history_workload.read_all()
        self._run_operator_check()

    def _run_operator_check(self) -> None:
        responses: list[ConvergenceReport] = []
        for _ in range(CHECKS_MAX):  # retry, because roots differ briefly during GC
            responses.clear()
            self.cluster.requests.check(self.cluster.nodes[0], responses.append)
            end_us = self._scheduler.now_us + CHECK_US_MAX
            while not responses and self._scheduler.now_us <= end_us:
                self._scheduler.run_until(self._scheduler.now_us + CHECK_STEP_US)
            if responses and self._reports_convergence(responses[0]):
                return
        raise Violation("Convergence", f"the nodes have converged, but the check returns {responses}")

    def _wait_for_watchers(self) -> None:
        self._watchers.pin_to_nodes()  # until now, they have switched nodes at random
        end_us = self._scheduler.now_us + WATCHED_US_MAX
        while not self._watchers.are_caught_up:
            if self._scheduler.now_us >= end_us:
                raise Violation("WatchersSeeAll", "a watcher did not catch up with its node")
            self._step()

    def _reports_convergence(self, checked: ConvergenceReport) -> bool:
        live = {state.replica for state in self.cluster.states()}
        roots = {response.root for response in checked.members if response.replica in live}
        return (
            live <= {response.replica for response in checked.members}
            and len(roots) == 1
            and None not in roots
        )

    def _step(self) -> None:
        before_us = self._scheduler.now_us
        components_us = SECOND if self._case.is_pinned else COMPONENTS_US
        self._scheduler.run_until(before_us + STEP_US)
        if before_us // INVARIANTS_US != self._scheduler.now_us // INVARIANTS_US:
            self.cluster.check_invariants()
        elif before_us // components_us != self._scheduler.now_us // components_us:
            self.cluster.check_components()

    def _has_converged(self, nodes: Sequence[SimNode]) -> bool:
        """True if ``nodes`` agree. If that is the whole cluster, their clocks must also cover every write."""
        statuses = [node.replica.status() for node in nodes if node.replica is not None]
        first = statuses[0]
        is_all = len(nodes) == len(self.cluster.nodes)
        if is_all and self.cluster.oracle.missing(first.clock):
            return False
        return all(
            status.root == first.root and status.clock == first.clock and status.is_started
            for status in statuses
        )

    def _report(self, violation: Violation | None) -> Report:
        history = self.cluster.history
        acked = history.acked()
        recorded_count = lost_count = 0
        if self._history_workload is not None:
            recorded_count = len(self._history_workload.completeness.recorded)
            lost_count = len(self._history_workload.conflicts.lost)
        return Report(
            case=self._case,
            windows=self._fault_windows,
            client_count=len(self._clients),
            writes_each=self._writes_each,
            node_count=len(self.cluster.nodes),
            key_count=len(history.all_keys()),
            operation_count=len(history.operations),
            conditional_count=sum(operation.condition is not None for operation in acked),
            read_count=history.read_count,
            concurrent_count=self.cluster.requests.concurrent_count,
            covering_delete_count=sum(_covers_a_value(operation) for operation in acked),
            alone_count=sum(operation.is_isolated for operation in acked),
            erased_count=sum(operation.outcome is WriteOutcome.ERASED for operation in history.operations),
            broken_exchange_count=self.cluster.broken_exchange_count,
            injected={fault: self._injected[fault] for fault in Fault if self._injected[fault]},
            event_count=self._scheduler.event_count,
            simulated_s=self._scheduler.now_us / SECOND,
            core_count=self._core_count,
            core_settled_s=self._core_settled_us / SECOND,
            settled_s=(self._settled_us - self.healed_us) / SECOND,
            trace=self._trace.digest(),
            violation=violation,
            zone_count=len({node.zone for node in self.cluster.nodes if node.zone}),
            core_reads_s=self._core_reads_us / SECOND,
            reads_s=self._reads_us / SECOND,
            crossings=next(
                (c.crossings for c in self.cluster.checkers if isinstance(c, WritesCrossOnce)), None
            ),
            recorded_count=recorded_count,
            lost_count=lost_count,
            hot_version_count=self._hot_version_count,
            missed_horizon_count=self._missed_horizon_count,
            operator_step_count=self._operator_step_count,
            partial_round_count=self.cluster.partial_round_count,
            busy_check_count=sum(
                c.busy_check_count for c in self.cluster.checkers if isinstance(c, ChecksPassTruly)
            ),
        )


def _is_garbage(entry: Entry, wall_ms: int) -> bool:
    """Return True if no part of the entry can become visible again."""
    if isinstance(entry, CollectionExpiry):
        return entry.expiry.at_ms <= wall_ms
    return entry.is_tombstone or (isinstance(entry, CounterEntry) and entry.is_empty_at(wall_ms))


def _covers_a_value(operation: ClientWrite) -> bool:
    """Return True for a delete that removed a value that its node had at invocation."""
    if not operation.is_delete or operation.before is None:
        return False
    return _is_covered(operation.before, operation)


def _is_covered(before: Register, delete: ClientWrite) -> bool:
    if isinstance(before, LwwRegister):
        return before.value is not None
    covered = delete.context
    if covered is None and delete.written is not None:
        covered = delete.written.context
    return covered is not None and any(s.value and covered.covers(s.dot) for s in before.siblings)
