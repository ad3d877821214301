"""Random operator histories, after which the nodes must return to normal by themselves.

Every seed of ``simulation check`` ends with one, in a cluster of its own that has a runtime. The steps come
from ``faults/operator_plan.py``. In the end, the partition heals and all nodes start, except those that stay
away. From then on, nobody intervenes.

The histories have only ``kv`` keys, and no concurrent writes, snapshots, backups, DNS names, one-way
partitions, or faults of disks and clocks. No checker judges a dead member that comes back from an outdated
table, or an address conflict during a partition or without a third node to notice it.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial

from kvgossip.lab.sim.hosts import address_of
from tests.simulation.checkers.absence import AbsenceIsKnown
from tests.simulation.checkers.convergence import Convergence
from tests.simulation.checkers.convergence_checks import ChecksPassTruly
from tests.simulation.checkers.deletes import LiveValuesStay, NoResurrection
from tests.simulation.checkers.forgetting import (
    ConflictsAreReported,
    ForgettingWaits,
    OnlyMajoritiesForget,
    RefutedMembersStay,
    RunningMembersStay,
)
from tests.simulation.checkers.recovery import (
    DepartedMembersAreForgotten,
    IdleClustersAreQuiet,
    MembersReunite,
    MemberTablesAgree,
    NodesAreHealthy,
    SpaceComesBack,
)
from tests.simulation.clients.recovery import (
    read_groups,
    run_check,
    send_requests,
    wait_for_quiet,
    wait_for_recovery,
)
from tests.simulation.faults.deployment import Deployment
from tests.simulation.faults.operator_plan import Act, Plan, Step, draw_plan
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Checker, Violation
from tests.simulation.world.cluster import Trace
from tests.simulation.world.node import SimNode

MEMBERSHIP_CHECKERS: tuple[type[Checker], ...] = (
    MembersReunite,
    MemberTablesAgree,
    DepartedMembersAreForgotten,
    SpaceComesBack,
    NodesAreHealthy,
    IdleClustersAreQuiet,
    OnlyMajoritiesForget,
    ForgettingWaits,
    RunningMembersStay,
    RefutedMembersStay,
    ConflictsAreReported,
)
CHECKERS = (
    *MEMBERSHIP_CHECKERS,
    AbsenceIsKnown,
    Convergence,
    ChecksPassTruly,
    NoResurrection,
    LiveValuesStay,
)
CONFLICT_MS = 50_000
"""How long a copy runs. This exceeds the wait before a replaced member is forgotten."""


def run(seed: int, trace: Trace | None = None) -> Metrics:
    """Run one history, and return how often each kind of step took effect. Raises ``Violation``."""
    plan = draw_plan(seed)
    try:
        return run_plan(plan, trace)
    except Violation as violation:
        raise Violation(violation.invariant, f"{violation.detail}; {plan}") from None


def run_plan(plan: Plan, trace: Trace | None = None) -> Metrics:
    deployment = Deployment(plan.seed, plan.storages, plan.seeds, CHECKERS, trace)
    harness, counts = deployment.harness, Counter[Act]()
    for step in plan.steps:
        harness.run(step.wait_ms)
        harness.cluster.trace.record(harness.scheduler.now_us, "operator", str(step))
        counts[step.act] += _bind(deployment, step)()
    deployment.heal()
    for number in range(len(plan.storages)):
        if number not in plan.away and deployment.start(deployment.nodes[number]):
            harness.run(harness.rng.choice((0, 200, 3_000)))
    check_recovery(deployment)
    return {act.value: counts[act] for act in Act}


def check_recovery(deployment: Deployment) -> None:
    """Wait for the running nodes to recover, and for a majority to forget its absent members after a week."""
    cluster = deployment.cluster
    for node in deployment.nodes:
        deployment.wait_until_stopped(node)
    deployment.runtime.is_load_steady = True
    groups = wait_for_recovery(cluster, cluster.checkers)
    for group in groups:
        send_requests(cluster, group)
    wait_for_quiet(cluster)
    if any(group.absent and group.has_majority for group in groups):
        deployment.skip_forget_time()
        for group in wait_for_recovery(cluster, cluster.checkers):
            send_requests(cluster, group)
    cluster.check_invariants()


def copy_address(deployment: Deployment, owner: SimNode) -> bool:
    """Run a copy of ``owner`` for a while, provided that a peer is there to notice the conflict."""
    groups = read_groups(deployment.cluster)
    is_steady = len(groups) == 1 and len(groups[0].conditions) > 1 and not groups[0].awaits_data
    are_serving = all(map(deployment.is_serving, (owner, *deployment.cluster.up_nodes())))
    if deployment.is_split or not is_steady or not are_serving:
        return False
    copy = deployment.start_copy(owner)
    deployment.harness.run(CONFLICT_MS)
    return deployment.stop(copy)


def _bind(deployment: Deployment, step: Step) -> Callable[[], bool]:
    """Return the action of a step, which returns True if it has taken effect."""
    nodes, numbers = deployment.nodes, step.numbers
    match step.act:
        case Act.WEEK:
            return deployment.skip_forget_time
        case Act.SPLIT:
            return partial(deployment.split, [nodes[number] for number in numbers])
        case Act.FORGET:
            return partial(deployment.forget, nodes[numbers[0]], nodes[numbers[1]])
        case Act.JOIN:
            return partial(deployment.join, nodes[numbers[0]], address_of(numbers[1]))
        case Act.MOVE:
            return partial(deployment.move, nodes[numbers[0]], address_of(numbers[1]))
    actions: dict[Act, Callable[[SimNode], bool]] = {
        Act.START: deployment.start,
        Act.STOP: deployment.stop,
        Act.CRASH: deployment.crash,
        Act.LEAVE: partial(deployment.stop, is_removal=True),
        Act.WIPE: deployment.wipe,
        Act.TAG: deployment.change_tags,
        Act.ZONE: deployment.change_zone,
        Act.COPY: partial(copy_address, deployment),
        Act.PUT: deployment.put,
        Act.TTL: partial(deployment.put, has_ttl=True),
        Act.DELETE: deployment.delete,
        Act.CHECK: lambda node: deployment.is_serving(node) and run_check(deployment.cluster, node),
    }
    return partial(actions[step.act], nodes[numbers[0]])
