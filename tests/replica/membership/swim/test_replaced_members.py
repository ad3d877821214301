"""All nodes soon forget a member that a new replica with the same name has replaced."""

from dataclasses import replace

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import HOST_NAME_TAG, Member
from kvgossip.replica.membership.swim.membership import FORGET_AFTER_PROBES
from tests.replica.membership.swim.tables import (
    DOWN,
    LEFT,
    SwimNode,
    claim,
    connected_nodes,
    deliver_all,
    member,
    record,
    run,
    update_message,
)

WAIT_MS = FORGET_AFTER_PROBES * Tuning().probe_interval_ms
OLD = ReplicaId(3)


def successor(name: str = "n3") -> Member:
    """Another replica at the address of ``n3``."""
    return replace(member(4, at="n3:1"), name=name)


def cluster_after_replacement(name: str = "n3") -> list[SwimNode]:
    """Return two nodes that consider the third down, and the new node at its address."""
    node1, node2, _ = connected_nodes(1, 2, 3)
    new = SwimNode(successor(name), *(node.table.local_member for node in (node1, node2)))
    for node in (node1, node2):
        node.membership.handle_handshake(Address("n3:1"), ReplicaId(4))
        node.receive(new, update_message(record(new.table.local_member)), 0)
        new.membership.handle_peer_activity(node.replica, 0)
        assert node.state_of(3) is DOWN
    return [node1, node2, new]


@pytest.mark.slow
def test_replaced_member_is_down_at_first_and_then_permanently_forgotten() -> None:
    nodes = cluster_after_replacement()
    run(nodes, 0, WAIT_MS - 1_000)
    assert all(node.state_of(3) is DOWN for node in nodes)
    run(nodes, WAIT_MS - 1_000, WAIT_MS + 5_000)
    assert [node.known_ids() for node in nodes] == [{2, 4}, {1, 4}, {1, 2}]
    assert len({node.table.fingerprint for node in nodes}) == 1
    for node in nodes:
        assert [number for kind, number in node.changes() if kind == "forgotten"] == [3]
    run(nodes, WAIT_MS + 5_000, 3 * WAIT_MS)
    assert not any(node.changes() for node in nodes), "nothing flaps"


def test_node_with_a_stale_table_does_not_resurrect_a_replaced_member() -> None:
    nodes = cluster_after_replacement()
    run(nodes, 0, WAIT_MS + 5_000)
    away = SwimNode(5, *(node.table.local_member for node in nodes), member(3), now_ms=WAIT_MS + 5_000)
    away.table.merge_claim(claim(3, LEFT), 0)
    for node in nodes:
        node.table.merge_record(record(away.table.local_member), 0)
    run([*nodes, away], WAIT_MS + 5_000, WAIT_MS + 20_000)
    assert all(3 not in node.known_ids() for node in (*nodes, away))


def test_different_name_at_the_same_address_is_not_a_successor() -> None:
    nodes = cluster_after_replacement("another")
    run(nodes, 0, 2 * WAIT_MS)
    assert all(node.state_of(3) is DOWN for node in nodes)


def node_with_duplicate_name(address: str) -> SwimNode:
    """A node that has heard ``n3`` at 10 ms, and learns at 20 ms of another ``n3`` at ``address``."""
    node1 = connected_nodes(1, 3)[0]
    node1.membership.handle_peer_activity(OLD, 10)
    node1.table.merge_record(record(replace(member(4, at=address), name="n3")), 20)
    return node1


def is_forgotten(node1: SwimNode) -> bool:
    node1.table.declare(OLD, DOWN)
    return not node1.membership.replaced.find_forgettable(100) and node1.membership.replaced.find_forgettable(
        100 + WAIT_MS
    ) == [OLD]


def test_same_name_joining_after_the_last_frame_is_a_successor() -> None:
    assert is_forgotten(node_with_duplicate_name("elsewhere:1"))


def test_same_name_on_another_port_is_not_a_successor() -> None:
    assert not is_forgotten(node_with_duplicate_name("n3:2"))


@pytest.mark.parametrize("tagged", ["old", "new"])
@pytest.mark.parametrize("address", ["n3:1", "elsewhere:1"])
def test_host_name_identifies_a_successor_only_at_the_old_address(tagged: str, address: str) -> None:
    """One of the two has no tag during an upgrade."""
    tags = {"old": (), "new": (), tagged: (HOST_NAME_TAG,)}
    old, new = replace(member(3), tags=tags["old"]), member(4, at=address)
    assert is_replaced(old, replace(new, name="n3", tags=tags["new"])) == (address == "n3:1")


@pytest.mark.parametrize("site", ["aaaaaa", "bbbbbb"])
def test_chosen_name_identifies_a_successor_only_behind_the_same_router(site: str) -> None:
    old = member(3, at="192-168-1-10.00000003.nat-aaaaaa.invalid:1")
    new = member(4, at=f"192-168-1-10.00000004.nat-{site}.invalid:1")
    assert is_replaced(old, replace(new, name=old.name)) == (site == "aaaaaa")


@pytest.mark.parametrize("address", ["n3:1", "elsewhere:1"])
def test_successor_may_be_in_another_zone(address: str) -> None:
    old = replace(member(3), zone="north")
    assert is_replaced(old, replace(member(4, at=address), name=old.name, zone="south"))


def test_branch_does_not_replace_the_host_that_has_its_private_address_in_the_head_office() -> None:
    branch = Address("192-168-1-10.00000004.nat-aaaaaa.invalid:1")
    node1 = node_with_duplicate_name(branch)
    node1.membership.handle_advertised(Address("n3:1"), branch)
    assert not is_forgotten(node1)


def is_replaced(old: Member, new: Member) -> bool:
    node1 = SwimNode(1, old)
    node1.membership.handle_peer_activity(OLD, 10)
    node1.table.merge_record(record(new), 20)
    node1.membership.replaced.handle_joined([new])
    return is_forgotten(node1)


def test_same_name_that_ran_concurrently_is_a_successor_only_at_the_old_address() -> None:
    node1 = node_with_duplicate_name("elsewhere:1")
    node1.membership.handle_peer_activity(OLD, 30)
    assert not is_forgotten(node1)
    assert not node1.membership.successors()
    node1.membership.handle_advertised(Address("n3:1"), Address("elsewhere:1"))
    assert is_forgotten(node1)


def test_name_shared_by_several_live_members_identifies_no_successor() -> None:
    node1 = node_with_duplicate_name("elsewhere:1")
    node1.table.merge_record(record(replace(member(5), name="n3")), 20)
    assert not is_forgotten(node1)


def test_waiting_period_restarts_if_the_successor_goes_down() -> None:
    node1 = cluster_after_replacement()[0]
    late_ms = WAIT_MS - 1_000
    assert not node1.membership.replaced.find_forgettable(0)
    node1.table.declare(ReplicaId(4), DOWN)
    assert not node1.membership.replaced.find_forgettable(late_ms)
    node1.receive(SwimNode(successor()), update_message(claim(4, DOWN.ALIVE, incarnation=1)), late_ms)
    assert not node1.membership.replaced.find_forgettable(late_ms + 1)
    assert not node1.membership.replaced.find_forgettable(WAIT_MS + 1)
    assert node1.membership.replaced.find_forgettable(late_ms + 1 + WAIT_MS) == [OLD]


@pytest.mark.parametrize("state", [DOWN, LEFT])
def test_a_successor_that_hears_of_its_predecessor_forgets_it(state: object) -> None:
    new = SwimNode(successor())
    other = SwimNode(1, successor())
    new.receive(
        other,
        update_message(record(other.table.local_member), record(member(3), DOWN if state is DOWN else LEFT)),
        0,
    )
    assert new.known_ids() == {1, 3}
    run([new, other], 0, WAIT_MS + 5_000)
    assert new.known_ids() == {1}


@pytest.mark.slow
def test_forgotten_member_can_still_rejoin() -> None:
    nodes = cluster_after_replacement()
    run(nodes, 0, WAIT_MS + 5_000)
    returned = SwimNode(
        member(3, generation=2, at="elsewhere:1"), *(node.table.local_member for node in nodes)
    )
    for node in nodes:
        node.membership.handle_handshake(returned.address, returned.replica)
        node.receive(returned, update_message(record(returned.table.local_member)), WAIT_MS + 5_000)
    deliver_all([*nodes, returned], WAIT_MS + 5_000)
    run([*nodes, returned], WAIT_MS + 5_000, 3 * WAIT_MS)
    assert all(node.live() | {node.replica} == {1, 2, 3, 4} for node in nodes)
