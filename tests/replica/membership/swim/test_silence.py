"""A node notices within seconds that no peer responds to it, and never does so in a healthy cluster."""

import pytest

from kvgossip.config import Profile, Tuning
from kvgossip.replica.membership.swim.membership import SILENCE_MS_MIN
from tests.replica.membership.swim.tables import (
    Drops,
    SwimNode,
    connected_nodes,
    drops_nothing,
    member,
    record,
    run,
    update_message,
)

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


def mutes_first(sender: SwimNode, receiver: SwimNode) -> bool:
    return sender.replica == 1


def deafens_first(sender: SwimNode, receiver: SwimNode) -> bool:
    return receiver.replica == 1


@pytest.mark.parametrize("drops", [isolates_first, mutes_first, deafens_first])
@pytest.mark.parametrize("count", [3, 5])
def test_only_the_isolated_node_notices_and_before_any_member_is_down(count: int, drops: Drops) -> None:
    nodes = connected_nodes(*range(1, count + 1))
    assert not find_alarms(nodes, 0, 3_000)
    assert list(find_alarms(nodes, 3_000, 7_000, drops)) == [1]
    assert len(nodes[0].live()) == count - 1
    find_alarms(nodes, 7_000, 9_000)
    assert not find_alarms(nodes, 9_000, 12_000)


@pytest.mark.parametrize("drops", [isolates_first, mutes_first, deafens_first])
def test_the_alarm_lasts_as_long_as_the_partition(drops: Drops) -> None:
    nodes = connected_nodes(1, 2, 3)
    find_alarms(nodes, 0, 4_000, drops)
    for now_ms in range(4_000, 60_000, STEP_MS):
        assert list(find_alarms(nodes, now_ms, now_ms + STEP_MS, drops)) == [1]
    find_alarms(nodes, 60_000, 62_000)
    assert not find_alarms(nodes, 62_000, 80_000)


def test_the_first_member_to_join_raises_no_alarm() -> None:
    first = SwimNode(1)
    find_alarms([first], 0, 10_000)
    second = SwimNode(2, now_ms=10_000)
    first.receive(second, update_message(record(member(2))), 10_000)
    assert not find_alarms([first, second], 10_000, 20_000)


def test_the_pings_include_the_member_that_was_heard_last() -> None:
    node, *_, last = connected_nodes(*range(1, 41))
    node.membership.handle_peer_activity(last.replica, 1)
    run([node], 0, 2_000)
    assert node.membership.ping_if_silent(2_000)
    assert last.address in [to for to, _ in node.sent()]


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
