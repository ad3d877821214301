"""A node notices within seconds that it hears from no peer, and never does so in a healthy cluster."""

import pytest

from kvgossip.config import Profile, Tuning
from kvgossip.protocol.swim.membership import SILENCE_MS_MIN
from tests.protocol.swim.tables import Drops, SwimNode, connected_nodes, drops_nothing, run

STEP_MS = 250


def find_alarms(
    nodes: list[SwimNode], from_ms: int, to_ms: int, drops: Drops = drops_nothing
) -> dict[int, int]:
    """Run the nodes as the runtime does, and return when each first heard from no peer."""
    alarms: dict[int, int] = {}
    for now_ms in range(from_ms, to_ms, STEP_MS):
        for node in nodes:
            if now_ms % 1_000 == 0:
                node.membership.ping_if_silent(now_ms)
            if node.membership.hears_no_peer(now_ms):
                alarms.setdefault(node.replica, now_ms)
        run(nodes, now_ms, now_ms + STEP_MS, step_ms=STEP_MS, drops=drops)
    return alarms


def isolates_first(sender: SwimNode, receiver: SwimNode) -> bool:
    return 1 in (sender.replica, receiver.replica)


@pytest.mark.parametrize("count", [3, 5])
def test_only_the_isolated_node_notices_and_before_any_member_is_down(count: int) -> None:
    nodes = connected_nodes(*range(1, count + 1))
    assert not find_alarms(nodes, 0, 3_000)
    assert list(find_alarms(nodes, 3_000, 7_000, isolates_first)) == [1]
    assert len(nodes[0].live()) == count - 1
    find_alarms(nodes, 7_000, 9_000)
    assert not find_alarms(nodes, 9_000, 12_000)


def test_stretched_probe_intervals_raise_no_false_alarm() -> None:
    nodes = connected_nodes(1, 2)
    for node in nodes:
        node.membership.health.record_failure(points=8)
    assert not find_alarms(nodes, 0, 20_000)


def test_a_local_stall_is_not_the_silence_of_the_peers() -> None:
    nodes = connected_nodes(1, 2)
    find_alarms(nodes, 0, 2_000)
    assert not find_alarms(nodes, 60_000, 61_000, isolates_first)


def test_a_single_node_is_never_isolated() -> None:
    assert not find_alarms(connected_nodes(1), 0, 2 * SILENCE_MS_MIN)


def test_the_wan_profile_waits_longer() -> None:
    nodes = connected_nodes(1, 2, tuning=Tuning.of(Profile.WAN))
    assert find_alarms(nodes, 0, 18_000, isolates_first) == {1: 17_500, 2: 17_500}
