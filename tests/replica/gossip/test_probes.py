"""Before an increment with ``copies``, a node finds out whether enough members can store it."""

from dataclasses import replace

import pytest

from kvgossip.model.health import HealthProblem
from kvgossip.replica.quorums.write_acks import PUSH_WAIT_MS, REACHED_MS, RETRY_MS, AckGoal, Quorum
from tests.replica.manual_replica import ManualReplica, carries_data, kv, run
from tests.replica.quorums.requests import MAJORITY, begin_read, quiet_cluster, run_until_done

ALL = AckGoal(Quorum.ALL)


def probe(nodes: list[ManualReplica], goal: AckGoal, **options):
    return run_until_done(nodes, nodes[0], begin_read(nodes[0], replace(goal, is_probe=True)), **options)


def write(nodes: list[ManualReplica], goal: AckGoal, *, wait_ms: int = 1_000):
    node = nodes[0]
    ticket = node.replica.find_copies(node.write(kv("k"), b"v").dot, node.now, goal=goal, wait_ms=wait_ms)
    node.perform_effects()
    return run_until_done(nodes, node, ticket)


def is_known_reachable(node: ManualReplica, goal: AckGoal) -> bool:
    return node.replica.write_acks.is_known_reachable(goal, node.now.monotonic_ms)


def test_a_probe_takes_one_round_trip_at_a_node_that_is_behind() -> None:
    nodes = quiet_cluster()
    nodes[1].write(kv("k"), b"new")
    began = nodes[0].now.monotonic_ms
    assert probe(nodes, ALL, drops=carries_data).is_goal_reached
    assert nodes[0].now.monotonic_ms == began + 2
    assert not nodes[0].replica.is_current_with_majority(began + 1)
    assert nodes[0].replica.read_quorum.majority_synced_ms is None


def test_a_probe_fails_only_if_it_needs_the_silent_member() -> None:
    nodes = quiet_cluster()[:2]
    assert probe(nodes, MAJORITY).is_goal_reached
    report = probe(nodes, ALL)
    assert (report.is_goal_reached, report.silent) == (False, ("n3",))


def test_a_probe_that_is_lost_is_repeated() -> None:
    nodes = quiet_cluster()
    ticket = begin_read(nodes[0], replace(ALL, is_probe=True))
    run(nodes, 5, drops=lambda send: True)
    assert run_until_done(nodes, nodes[0], ticket).is_goal_reached


@pytest.mark.parametrize("goal", [AckGoal(4), AckGoal(1, "nowhere")])
def test_a_probe_for_members_that_do_not_exist_fails_at_once(goal: AckGoal) -> None:
    node = quiet_cluster()[0]
    assert not node.results[begin_read(node, replace(goal, is_probe=True))].is_goal_reached


@pytest.mark.parametrize(
    ("trouble", "counts"),
    [
        (HealthProblem.DISK_FULL, False),
        (HealthProblem.DISK_FAILED, False),
        (HealthProblem.DISK_STALLED, False),
        (HealthProblem.READ_ONLY, False),
        (HealthProblem.DISK_SLOW, True),
        (HealthProblem.DATA_INCOMPLETE, True),
    ],
)
def test_a_member_counts_only_if_it_can_store(trouble: HealthProblem, counts: bool) -> None:
    nodes = quiet_cluster()
    nodes[2].announce(health_problems=(trouble,))
    run(nodes, 2_000)
    assert probe(nodes, ALL).is_goal_reached == counts
    assert probe(nodes, MAJORITY).is_goal_reached


def test_an_acknowledged_write_spares_the_probe_for_a_moment() -> None:
    nodes = quiet_cluster()
    assert not is_known_reachable(nodes[0], MAJORITY)
    assert write(nodes, MAJORITY).is_goal_reached
    assert is_known_reachable(nodes[0], MAJORITY)
    assert not is_known_reachable(nodes[0], ALL)
    run(nodes, RETRY_MS + REACHED_MS)
    assert not is_known_reachable(nodes[0], MAJORITY)


def test_so_does_one_that_is_acknowledged_just_before_its_retry() -> None:
    node, *_ = nodes = quiet_cluster()
    ticket = node.replica.find_copies(node.write(kv("k"), b"v").dot, node.now, goal=MAJORITY, wait_ms=1_000)
    node.perform_effects()
    for each in nodes:
        each.advance(PUSH_WAIT_MS - 10)
    assert run_until_done(nodes, node, ticket).is_goal_reached
    run(nodes, REACHED_MS)
    assert is_known_reachable(node, MAJORITY)


def test_a_write_that_misses_its_goal_ends_that_moment() -> None:
    nodes = quiet_cluster()
    assert write(nodes, MAJORITY).is_goal_reached
    assert not write(nodes[:1], MAJORITY, wait_ms=5).is_goal_reached
    assert not is_known_reachable(nodes[0], MAJORITY)


def test_a_change_of_a_member_ends_that_moment() -> None:
    nodes = quiet_cluster()
    assert write(nodes, MAJORITY).is_goal_reached
    nodes[0].announce(health_problems=(HealthProblem.DISK_SLOW,))
    assert not is_known_reachable(nodes[0], MAJORITY)


def test_a_node_that_suffices_alone_needs_no_probe() -> None:
    node = quiet_cluster()[0]
    assert is_known_reachable(node, AckGoal(1))
    assert not is_known_reachable(node, AckGoal(1, "far"))
    assert not is_known_reachable(ManualReplica("new", seeds=("silent",)), MAJORITY)
