"""An operator who runs ``kvgossip check`` at random nodes, mostly during the bursts of writes and faults."""

from collections.abc import Sequence
from random import Random

from kvgossip.lab.sim.scheduler import SECOND
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.interface.status import ConvergenceReport
from tests.simulation.clients.quorum_clients import is_serving, stored_state
from tests.simulation.faults.bursts import WORKLOAD_US, Burst
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.convergence_checks import PassedCheck
from tests.simulation.world.node import SimNode
from tests.simulation.world.requests import OnChecked

BURST_CHECKS = 12
BACKGROUND_CHECKS = 4


def schedule_checks(cluster: Cluster, rng: Random, bursts: Sequence[Burst]) -> None:
    def visit() -> None:
        if nodes := [node for node in cluster.nodes if is_serving(cluster, node)]:
            begin_check(cluster, rng.choice(nodes), lambda _: None)

    for period in (*rng.choices(bursts, k=BURST_CHECKS), *[Burst(SECOND, WORKLOAD_US)] * BACKGROUND_CHECKS):
        cluster.scheduler.at(rng.randrange(period.start_us, period.end_us), visit)


def begin_check(cluster: Cluster, node: SimNode, on_checked: OnChecked) -> None:
    """Begin a check at a running node, and report it to the checkers if it passes."""
    began_ms, first_addresses = cluster.history.wall_ms(), _member_addresses(cluster, node)
    before = {each.name: stored_state(each) for each in cluster.nodes}

    def finish(report: ConvergenceReport) -> None:
        cluster.log(node, f"check ends: {report.converged}, equal roots {report.are_roots_equal}")
        if report.converged:
            # A clone shares the ID of its original for a while, so only the address tells who was asked.
            replicas = {member.replica for member in report.members}
            listed = {
                address
                for replica, address in _member_addresses(cluster, node).items()
                if replica in replicas and first_addresses.get(replica, address) == address
            }
            after = {each.name: stored_state(each) for each in cluster.nodes if each.address in listed}
            for checker in cluster.checkers:
                checker.on_check_passed(PassedCheck(node.name, report, began_ms, before, after))
        on_checked(report)

    cluster.log(node, "check")
    cluster.requests.check(node, finish)


def _member_addresses(cluster: Cluster, node: SimNode) -> dict[ReplicaId, Address]:
    statuses = node.running.members(node.now(cluster.scheduler.now_us))
    return {status.member.replica: status.member.peer for status in statuses}
