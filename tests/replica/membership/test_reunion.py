"""Members that count find each other without a seed, and leave other nodes at their addresses alone."""

import pytest

from kvgossip.config import Tuning
from kvgossip.replica.interface.effects import Send
from tests.replica.manual_replica import ManualReplica, kv, run, states
from tests.replica.membership.clusters import depart, settled_cluster


def count_frames(nodes: list[ManualReplica], to: ManualReplica, duration_ms: int) -> int:
    lost: list[Send] = []

    def lose(send: Send) -> bool:
        lost.extend([send] * (send.to == to.address))
        return send.to == to.address

    run(nodes, 10)  # the responses to its last frames
    run([*nodes, ManualReplica(to.address.split(":")[0])], duration_ms, drops=lose)
    return len(lost)


def test_members_that_remember_each_other_as_stopped_meet_without_their_seed() -> None:
    seed, n2, n3 = settled_cluster(3)
    depart(n2, [seed, n3])
    depart(n3, [seed])
    n2 = n2.crash_and_restart(start=12, wall_ms=seed.now.wall_ms)
    run([seed, n2], 5_000)
    n3 = n3.crash_and_restart(start=13, wall_ms=seed.now.wall_ms)
    assert (states(n2)["n3"], states(n3)["n2"]) == ("left", "left")
    run([n2, n3], 3_000)
    assert (states(n2)["n3"], states(n3)["n2"]) == ("alive", "alive")


def test_a_majority_finds_a_returning_member_that_knows_only_former_addresses() -> None:
    n1, n2, n3 = settled_cluster(3)
    depart(n3, [n1, n2])
    wall_ms = n1.now.wall_ms
    moved = [
        ManualReplica(
            host, store=old.store.reopen(), display_name=name, seeds=["m1"], start=9, wall_ms=wall_ms
        )
        for host, name, old in (("m1", "n1", n1), ("m2", "n2", n2))
    ]
    run(moved, 30_000)
    n3 = n3.crash_and_restart(start=13, wall_ms=moved[0].now.wall_ms)
    run([*moved, n3], 30_000)
    assert states(n3) == {"n1": "alive", "n2": "alive", "n3": "alive"}


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 8])
def test_a_stopped_member_is_contacted_at_the_same_low_rate_in_any_cluster(size: int) -> None:
    *nodes, stopped = settled_cluster(size)
    depart(stopped, nodes)
    assert 8 <= count_frames(nodes, stopped, 20 * Tuning().seed_interval_ms) <= 35


@pytest.mark.parametrize("ending", ["leave", "forget"])
def test_a_member_that_no_longer_counts_is_not_contacted(ending: str) -> None:
    n1, n2 = settled_cluster(2)
    depart(n2, [n1], will_return=ending == "forget")
    if ending == "forget":
        assert n1.replica.forget(n2.replica.status().replica, n1.now)
    assert count_frames([n1], n2, 30_000) == 0


def stranger_at_stopped_address() -> tuple[list[ManualReplica], ManualReplica]:
    """Return two of three members, and a new node with data that has the address of the stopped third."""
    *nodes, stopped = settled_cluster(3)
    nodes[0].write(kv("ours"), b"1")
    depart(stopped, nodes)
    stranger = ManualReplica("n3", display_name="other", start=30, wall_ms=nodes[0].now.wall_ms)
    stranger.write(kv("theirs"), b"1")
    return nodes, stranger


def test_an_unrelated_node_at_the_address_of_a_stopped_member_is_not_disturbed() -> None:
    nodes, stranger = stranger_at_stopped_address()
    for _ in range(12):
        run([*nodes, stranger], 5_000)
        assert not any(
            node.replica.peers.cluster_check.is_merge_refused(node.now.monotonic_ms)
            for node in (*nodes, stranger)
        )
    assert any(stranger.replica.peers.cluster_check.foreign_nodes.is_at(node.address) for node in nodes), (
        "it was contacted"
    )
    assert not any("cluster-differs" in node.event_names() for node in (*nodes, stranger))
    assert (stranger.bodies(kv("ours")), nodes[0].bodies(kv("theirs"))) == ([], [])
    assert list(states(stranger)) == ["other"]


def test_only_an_address_that_nothing_else_needs_counts_as_stopped() -> None:
    n1, n2, n3 = settled_cluster(3)
    assert not n2.replica.peers.membership.is_stopped_address(n3.address)
    depart(n3, [n1, n2])
    depart(n1, [n2])
    assert n2.replica.peers.membership.is_stopped_address(n3.address)
    assert not n2.replica.peers.membership.is_stopped_address(n1.address), "it is a seed"
    successor = ManualReplica("n3", display_name="new", seeds=["n2"], start=30, wall_ms=n2.now.wall_ms)
    run([n2, successor], 3_000)
    assert not n2.replica.peers.membership.is_stopped_address(n3.address)


def test_a_node_still_reports_its_own_seed_although_that_only_looks_for_a_stopped_member() -> None:
    nodes, stranger = stranger_at_stopped_address()
    partner = ManualReplica("partner", seeds=["n3"], start=31, wall_ms=stranger.now.wall_ms)
    run([stranger, partner], 3_000)
    stranger.replica.handle_seeds([nodes[1].address], stranger.now)
    run([*nodes, stranger, partner], 20_000)
    assert stranger.replica.peers.cluster_check.is_merge_refused(stranger.now.monotonic_ms)
    assert "cluster-differs" in stranger.event_names()
