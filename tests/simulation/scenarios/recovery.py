"""Short operator histories, each of which depends on one rule of membership.

They run the deployment and the checkers of ``operator_histories.py``, and end without an operator's help.
"""

from collections.abc import Callable

from kvgossip.lab.sim.hosts import address_of
from kvgossip.lab.sim.scheduler import SECOND
from kvgossip.model.member import HOST_NAME_TAG
from tests.simulation.clients.recovery import run_check
from tests.simulation.faults.deployment import TUNING, Deployment, Seeds, Storage
from tests.simulation.faults.operator_plan import UNUSED_ADDRESS
from tests.simulation.scenarios.operator_histories import CHECKERS, check_recovery, copy_address
from tests.simulation.scenarios.script import WAIT_MS_MAX
from tests.simulation.world.checker import Violation
from tests.simulation.world.network import links_between
from tests.simulation.world.node import SimNode

TIMERS_MS = 40_000
"""Longer than a majority must have lasted before its timers forget a member."""


def healed_member_survives_restart(seed: int) -> None:
    """A member returns from a brief partition. A week later, its peers restart without it."""
    deployment = _form_cluster(seed, 3)
    first, second, healed = deployment.nodes
    deployment.split([healed])
    _wait_until_seen(deployment, healed, "down", by=(first, second))
    deployment.heal()
    _wait_until_seen(deployment, healed, "alive", by=(first, second))
    deployment.skip_forget_time()
    deployment.harness.run(3_000)
    for node in deployment.nodes:
        deployment.crash(node)
    _start(deployment, first, second)
    deployment.harness.run(TIMERS_MS)
    _start(deployment, healed)
    check_recovery(deployment)


def stopped_nodes_meet_without_seed(seed: int) -> None:
    """All nodes stop, so that two remember each other as stopped. Those return, and their seed does not."""
    deployment = _form_cluster(seed, 3)
    seed_node, first, second = deployment.nodes
    _stop(deployment, first)
    _stop(deployment, second)
    _start(deployment, first)
    _wait_until_seen(deployment, second, "left", by=(first,))
    _stop(deployment, seed_node)
    _stop(deployment, first)
    _start(deployment, first, second)
    deployment.put(first)
    deployment.harness.run(TIMERS_MS)
    run_check(deployment.cluster, first)
    check_recovery(deployment)


def stopped_node_is_found_by_moved_peers(seed: int) -> None:
    """A stopped member returns after all others have changed their addresses."""
    deployment = _form_cluster(seed, 3)
    *others, stopped = deployment.nodes
    _stop(deployment, stopped)
    for number, node in enumerate(others):
        deployment.move(node, address_of(UNUSED_ADDRESS + number))
        deployment.harness.run(3_000)
    _start(deployment, stopped)
    check_recovery(deployment)


def stranger_at_stopped_address_is_healthy(seed: int) -> None:
    """The first node of an unrelated cluster gets the address of a stopped member."""
    deployment = _form_cluster(seed, 3, Seeds.NONE, spare_count=1)
    *_, stopped, stranger = deployment.nodes
    _stop(deployment, stopped)
    deployment.harness.run(2 * TIMERS_MS)  # the redials end
    deployment.move(stranger, stopped.address)
    deployment.cluster.start(stranger)  # without a ``join``
    deployment.harness.run(TIMERS_MS)
    check_recovery(deployment)


def absent_node_learns_who_was_forgotten(seed: int) -> None:
    """A node is away while a member changes its record, crashes and is forgotten."""
    deployment = _form_cluster(seed, 4)
    first, _, absent, forgotten = deployment.nodes
    _stop(deployment, absent)
    deployment.change_tags(forgotten)
    deployment.harness.run(2_000)
    deployment.crash(forgotten)
    _wait(deployment, "the member is forgotten", lambda: deployment.forget(first, forgotten))
    deployment.harness.run(10_000)  # the gossip about it ends
    _start(deployment, absent)
    deployment.delete(first)
    check_recovery(deployment)


def refuted_member_stays(seed: int) -> None:
    """An isolated node forgets a member, which meanwhile refutes that it is down. The node then returns."""
    deployment = _form_cluster(seed, 3)
    isolated, witness, member = deployment.nodes
    deployment.split([isolated])
    _wait(deployment, "the member is forgotten", lambda: deployment.forget(isolated, member))
    heal = deployment.harness.partition([witness], [member])
    _wait_until_seen(deployment, member, "down", by=(witness,))
    heal()
    _wait_until_seen(deployment, member, "alive", by=(witness,))
    deployment.harness.run(10_000)  # the gossip about it ends
    heal = deployment.harness.partition([isolated], [member])
    deployment.heal()
    deployment.harness.run(5_000)
    heal()
    check_recovery(deployment)


def lone_node_forgets_nobody(seed: int) -> None:
    """One member stops, and the others crash. After the forget time, one of those restarts alone."""
    deployment = _form_cluster(seed, 3)
    lone, crashed, stopped = deployment.nodes
    _stop(deployment, stopped)
    deployment.crash(lone)
    deployment.crash(crashed)
    deployment.skip_forget_time()
    _start(deployment, lone)
    deployment.harness.run(TIMERS_MS)
    _start(deployment, crashed, stopped)
    check_recovery(deployment)


def returning_node_forgets_nobody(seed: int) -> None:
    """A node is cut off for longer than the forget time, and then reaches one member before the other.

    In the second run, a majority has seen that other member go down beforehand.
    """
    for is_witnessed in (False, True):
        deployment = _form_cluster(seed, 3)
        returning, near, far = deployment.nodes
        heals = []
        if is_witnessed:
            heals.append(deployment.harness.partition([far], [near]))
            deployment.split([far])
            deployment.harness.run(TIMERS_MS)
        deployment.split([returning])
        for node in (near, far):
            _wait_until_seen(deployment, node, "down", by=(returning,))
        deployment.skip_forget_time()
        for heal in (deployment.heal, *heals):
            heal()
        for node, stall_s in ((near, 2), (far, 8 if is_witnessed else 5)):
            for link in links_between([node], deployment.nodes):
                deployment.harness.network.stall(link, stall_s * SECOND)
        check_recovery(deployment)


def cut_off_pair_forgets_nobody(seed: int) -> None:
    """Two nodes are cut off together. Before they notice that, a stopped member's forget time ends."""
    deployment = _form_cluster(seed, 6)
    *others, stopped = deployment.nodes
    _stop(deployment, stopped)
    deployment.harness.run(TIMERS_MS)
    deployment.split(others[:2])
    deployment.harness.run(2_000)
    deployment.skip_forget_time()
    deployment.harness.run(TIMERS_MS)
    deployment.heal()
    check_recovery(deployment)


def restarts_do_not_postpone_forgetting(seed: int) -> None:
    """A member stops for good. Halfway through the forget time, the others restart one by one."""
    deployment = _form_cluster(seed, 4)
    *others, retired = deployment.nodes
    _stop(deployment, retired)
    deployment.cluster.skip_time(TUNING.forget_after_ms * 2 // 3)
    for node in others:
        _stop(deployment, node)
        _start(deployment, node)
    deployment.cluster.skip_time(TUNING.forget_after_ms * 2 // 3)
    check_recovery(deployment)


def last_node_collects(seed: int) -> None:
    """The seed of a pair leaves. The survivor forgets it, and later drops its record."""
    deployment = _form_cluster(seed, 2)
    seed_node, survivor = deployment.nodes
    deployment.stop(seed_node, is_removal=True)
    deployment.harness.run(TIMERS_MS)
    for _ in range(2):
        deployment.skip_forget_time()
        deployment.harness.run(3_000)
    deployment.delete(survivor)
    check_recovery(deployment)


def failed_join_changes_nothing(seed: int) -> None:
    """A single node with data is told to join an address at which nothing runs."""
    deployment = _form_cluster(seed, 1, Seeds.NONE)
    deployment.join(deployment.nodes[0], address_of(UNUSED_ADDRESS))
    check_recovery(deployment)


def lone_embedded_node_collects(seed: int) -> None:
    """The only seeds of a node are local discovery ports, at which no other node runs."""
    deployment = _form_cluster(seed, 1, Seeds.LOCAL_PORTS)
    deployment.put(deployment.nodes[0], has_ttl=True)
    deployment.delete(deployment.nodes[0])
    check_recovery(deployment)


def copied_address_evicts_nobody(seed: int) -> None:
    """A new node advertises the name and address of a running member, until the operator stops it."""
    deployment = _form_cluster(seed, 3)
    if not copy_address(deployment, deployment.nodes[1]):
        raise Violation("Shape", "the copy did not run")
    check_recovery(deployment)


def same_host_name_evicts_nobody(seed: int) -> None:
    """While a member is cut off, another host with its host name joins, and a key is deleted."""
    deployment = Deployment(seed, [Storage.DURABLE] * 3, Seeds.FIRST, CHECKERS)
    hub, first, second = deployment.nodes
    for board in (first, second):
        board.display_name, board.tags = first.name, (HOST_NAME_TAG,)
    _start(deployment, hub, first)
    _wait(deployment, "a key is written", lambda: deployment.put(first))
    deployment.harness.run(3_000)
    deployment.split([first])
    _wait_until_seen(deployment, first, "down", by=(hub,))
    _start(deployment, second)
    _wait(deployment, "the key is deleted", lambda: deployment.delete(hub))
    deployment.harness.run(2 * TIMERS_MS)
    deployment.heal()
    check_recovery(deployment)


SCENARIOS = (
    healed_member_survives_restart,
    stopped_nodes_meet_without_seed,
    stopped_node_is_found_by_moved_peers,
    stranger_at_stopped_address_is_healthy,
    absent_node_learns_who_was_forgotten,
    refuted_member_stays,
    lone_node_forgets_nobody,
    returning_node_forgets_nobody,
    cut_off_pair_forgets_nobody,
    restarts_do_not_postpone_forgetting,
    last_node_collects,
    failed_join_changes_nothing,
    lone_embedded_node_collects,
    copied_address_evicts_nobody,
    same_host_name_evicts_nobody,
)


def _form_cluster(seed: int, count: int, seeds: Seeds = Seeds.FIRST, *, spare_count: int = 0) -> Deployment:
    """Return ``count`` durable nodes that share one key, and ``spare_count`` more that have never started."""
    deployment = Deployment(seed, [Storage.DURABLE] * (count + spare_count), seeds, CHECKERS)
    nodes = deployment.nodes[:count]
    for node in nodes:
        _start(deployment, node)
    _wait(deployment, "a key is written", lambda: deployment.put(nodes[0]))
    for node in nodes:
        _wait_until_seen(deployment, node, "alive", by=tuple(nodes))
    deployment.harness.run(3_000)
    return deployment


def _start(deployment: Deployment, *nodes: SimNode) -> None:
    for node in nodes:
        deployment.start(node)
    deployment.harness.run(3_000)


def _stop(deployment: Deployment, node: SimNode) -> None:
    deployment.stop(node)
    deployment.wait_until_stopped(node)
    deployment.harness.run(2_000)


def _wait_until_seen(deployment: Deployment, node: SimNode, state: str, *, by: tuple[SimNode, ...]) -> None:
    def is_seen(observer: SimNode) -> bool:
        views = observer.running.members(observer.now(deployment.harness.scheduler.now_us))
        return any(view.member.name == node.name and view.state == state for view in views)

    _wait(deployment, f"{node.name} is {state}", lambda: all(map(is_seen, by)))


def _wait(deployment: Deployment, claim: str, holds: Callable[[], bool]) -> None:
    if deployment.harness.wait(holds, WAIT_MS_MAX, step_ms=100) is None:
        raise Violation("Shape", f"timed out waiting until {claim}")
