"""An observer who waits for a cluster to recover, and changes nothing.

It polls the state of the nodes, then sends the requests of a monitoring system, and measures idle traffic.
The checkers of ``checkers/recovery.py`` judge what it finds.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from statistics import median_high, median_low

from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import Address, Key
from kvgossip.replica.gc.coordinator import EPHEMERAL_HOLD_MS
from kvgossip.replica.interface.status import ConvergenceReport, ReadQuorumReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.wire.codec import decode
from tests.simulation.clients.convergence_checks import begin_check
from tests.simulation.world.checker import Checker, Violation
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.members import Condition, Group, IdlePeriod, form_groups
from tests.simulation.world.node import SimNode

RECOVERY_US_MAX = 180 * SECOND
"""Enough to detect a failure, forget a replaced member, and run several rounds of anti-entropy and GC."""
POLL_US = 2 * SECOND
GOOD_POLL_COUNT = 4
"""How many successive polls must find nothing wrong."""
READ_WAIT_MS = 5_000
RESPONSE_US_MAX = 12 * SECOND
IDLE_S = 15
IDLE_PERIODS_MAX = 5
"""One quiet period is enough, because a change of a node's staleness causes a few state syncs."""


def wait_for_recovery(
    cluster: Cluster, checkers: Sequence[Checker], good_poll_count: int = GOOD_POLL_COUNT
) -> list[Group]:
    """Run until the checkers accept the groups, and return those. Raises the last ``Violation`` otherwise."""
    end_us, good_count = cluster.scheduler.now_us + RECOVERY_US_MAX, 0
    while True:
        groups = read_groups(cluster)
        try:
            for checker in checkers:
                checker.on_recovered(groups)
            good_count += 1
        except Violation as violation:
            if cluster.scheduler.now_us >= end_us:
                raise
            if violation.invariant == "SpaceComesBack" and _awaits_only_forgotten_ephemerals(cluster):
                cluster.skip_time(EPHEMERAL_HOLD_MS + 1)
            if cluster.scheduler.now_us >= end_us - RECOVERY_US_MAX // 2:
                _give_up_on_lost_seeds(cluster)
            good_count = 0
        if good_count == good_poll_count:
            return groups
        _run(cluster, POLL_US)


def send_requests(cluster: Cluster, group: Group) -> None:
    """Send a majority read to each node that must serve one, and run a check if it must pass."""
    names = {process.node for process in group.processes}
    nodes = [node for node in cluster.nodes if node.name in names]
    failures = [(node, "a majority read") for node in nodes if group.must_serve and not _read(cluster, node)]
    if not group.awaits_member and not group.awaits_data and not run_check(cluster, nodes[0]):
        failures.append((nodes[0], "a check"))
    for node, request in failures:
        for checker in cluster.checkers:
            checker.on_request_failed(group, node.name, request)


def run_check(cluster: Cluster, node: SimNode) -> bool:
    """Run a convergence check to its end, and return True if it passes."""
    report: ConvergenceReport | None = _ask(cluster, partial(begin_check, cluster, node))
    return report is not None and report.converged


def wait_for_quiet(cluster: Cluster) -> None:
    """Run until the checkers accept the traffic of a period. Raises the last ``Violation`` otherwise."""
    for periods_left in reversed(range(IDLE_PERIODS_MAX)):
        period = _measure_traffic(cluster)
        try:
            for checker in cluster.checkers:
                checker.on_idle(period)
        except Violation:
            if not periods_left:
                raise
        else:
            return


def read_groups(cluster: Cluster) -> list[Group]:
    groups = form_groups(_read_condition(cluster, node) for node in cluster.up_nodes())
    return [Group(each, len(each) == len(cluster.nodes) and not cluster.has_lost_disk) for each in groups]


def _give_up_on_lost_seeds(cluster: Cluster) -> None:
    """Run ``declare-complete`` on one empty node that waits for a seed which is not running."""
    running = {node.address for node in cluster.up_nodes()}
    for node in cluster.up_nodes():
        if (
            node.running.bootstrap.is_waiting_for_seeds
            and node.running.bootstrap.may_skip_wait
            and set(node.seeds) - running
        ):
            cluster.requests.declare_complete(node)
            return


def _awaits_only_forgotten_ephemerals(cluster: Cluster) -> bool:
    statuses = [node.running.gc_coordinator.status() for node in cluster.up_nodes()]
    return any(status.awaits_failed_ephemeral and not status.blocked_by for status in statuses)


def _read_condition(cluster: Cluster, node: SimNode) -> Condition:
    """The problems are those of ``runtime/health.py`` that depend only on the replica."""
    replica, now = node.running, node.now(cluster.scheduler.now_us)
    process = cluster.read_process(node)
    offsets_ms = {each: each.clock.offset_ms(cluster.scheduler.now_us) for each in cluster.up_nodes()}
    medians_ms = median_low(offsets_ms.values()), median_high(offsets_ms.values())
    problems = {
        HealthProblem.NOT_SERVING: replica.bootstrap.is_unready,
        HealthProblem.DATA_INCOMPLETE: replica.bootstrap.is_incomplete,
        HealthProblem.CATCHING_UP: replica.catch_up.cause is not None,
        HealthProblem.MERGE_REFUSED: replica.peers.cluster_check.is_merge_refused(now.monotonic_ms),
        HealthProblem.ADDRESS_CONFLICT: process.reports_conflict,
        HealthProblem.NO_MAJORITY: not replica.peers.membership.table.has_live_majority,
        HealthProblem.ISOLATED: replica.is_isolated
        or replica.peers.membership.hears_no_peer(now.monotonic_ms),
        HealthProblem.REPLICATION_STALLED: bool(replica.lag.read_stalls()),
    }
    return Condition(
        process,
        replica.status().root,
        frozenset((*replica.health_problems, *(name.value for name, holds in problems.items() if holds))),
        tuple(key for key in cluster.history.all_keys() if _is_garbage(cluster, node, key)),
        is_settled=node.has_settled_in_cluster,
        has_had_data=bool(replica.group_commit.committed_clock.ranges),
        expects_cluster=node.has_joined_empty or (bool(node.seeds) and not node.scans_local_ports),
        clock_error_ms=max(abs(offsets_ms[node] - median_ms) for median_ms in medians_ms),
    )


def _is_garbage(cluster: Cluster, node: SimNode, key: Key) -> bool:
    entry = node.running.rows.get(key)
    if isinstance(entry, LwwRegister) and entry.value is not None:
        return entry.value.is_expired(cluster.history.wall_ms())
    return entry is not None and entry.is_tombstone


def _read(cluster: Cluster, node: SimNode) -> bool:
    begin = partial(cluster.requests.catch_up_with, node, AckGoal(Quorum.MAJORITY), READ_WAIT_MS)
    report: ReadQuorumReport | None = _ask(cluster, begin)
    return report is not None and report.is_goal_reached


def _ask[Report](cluster: Cluster, begin: Callable[[Callable[[Report], None]], None]) -> Report | None:
    reports: list[Report] = []
    begin(reports.append)
    end_us = cluster.scheduler.now_us + RESPONSE_US_MAX
    while not reports and cluster.scheduler.now_us < end_us:
        _run(cluster, 10 * MS)
    return reports[0] if reports else None


def _measure_traffic(cluster: Cluster) -> IdlePeriod:
    """Leave out attempts to reach nodes that are down or in another cluster, which are meant to go on."""
    frames: list[bytes] = []
    cluster_ids = {node.address: node.running.peers.local_cluster.identity.id for node in cluster.up_nodes()}

    def record(source: Address, target: Address, data: bytes, _arrival_us: int | None) -> None:
        if cluster_ids[source] == cluster_ids.get(target):
            frames.append(data)

    cluster.network.on_frame = record
    _run(cluster, IDLE_S * SECOND)
    cluster.network.on_frame = None
    messages = Counter(type(decode(data)).__name__ for data in frames)
    return IdlePeriod(len(cluster_ids) * IDLE_S, sum(map(len, frames)), messages)


def _run(cluster: Cluster, duration_us: int) -> None:
    cluster.scheduler.run_until(cluster.scheduler.now_us + duration_us)
