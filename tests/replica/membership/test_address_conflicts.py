"""A running process that is refused for its address is reported, and is not forgotten by timer."""

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.membership.swim.address_conflicts import EXPIRY_MS, OVERLAP_MS_MAX
from kvgossip.replica.membership.swim.membership import FORGET_AFTER_PROBES
from tests.replica.manual_replica import ManualReplica, run, table_of
from tests.replica.membership.clusters import settled_cluster

TUNING = Tuning(forget_after_ms=20_000)
FORGET_MS = FORGET_AFTER_PROBES * TUNING.probe_interval_ms
SOURCE_IP = "192.0.2.7"


def displace(name: str = "n3", tuning: Tuning | None = None) -> tuple[list[ManualReplica], ManualReplica]:
    """Return n1, n2 and a new node called ``name`` at the address of n3, and the displaced n3."""
    n1, n2, owner = settled_cluster(3, tuning)
    newcomer = ManualReplica("n3", display_name=name, seeds=("n1",), start=9, tuning=tuning, ms=n1.ms)
    nodes = [n1, n2, newcomer]
    run(nodes, 1_000)
    return nodes, owner


def redial(nodes: list[ManualReplica], ms: int) -> list[bool]:
    """Have the first node refuse n3 once a second. Return whether it reported a conflict after each."""
    reports = []
    for _ in range(ms // 1_000):
        nodes[0].replica.handle_address_refused(nodes[2].address, SOURCE_IP, nodes[0].now)
        nodes[0].perform_effects()
        run(nodes, 1_000)
        reports.append(bool(nodes[0].replica.peers.membership.conflicts.lasting(nodes[0].now.monotonic_ms)))
    return reports


def replica_of(node: ManualReplica) -> ReplicaId:
    return table_of(node).local_member.replica


def is_listed(owner: ManualReplica, nodes: list[ManualReplica]) -> list[bool]:
    return [any(each.member.replica == replica_of(owner) for each in table_of(n).known()) for n in nodes]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "tuning"), [("n3", None), ("other", TUNING)], ids=["replaced", "aged-out"])
def test_no_node_forgets_a_refused_member_until_it_stops(name: str, tuning: Tuning | None) -> None:
    nodes, owner = displace(name, tuning)
    reports = redial(nodes, FORGET_MS + 10_000)
    assert is_listed(owner, nodes) == [True] * 3
    assert all(reports[OVERLAP_MS_MAX // 1_000 :])
    [conflict] = nodes[0].replica.peers.membership.conflicts.lasting(nodes[0].now.monotonic_ms)
    assert conflict.holder is not None
    assert conflict.refused is not None
    assert (conflict.holder.replica, conflict.refused.replica) == (replica_of(nodes[2]), replica_of(owner))
    assert (conflict.address, conflict.refused_ip) == (owner.address, SOURCE_IP)
    run(nodes, EXPIRY_MS + 2_000)
    assert not nodes[0].replica.peers.membership.conflicts.lasting(nodes[0].now.monotonic_ms)
    assert is_listed(owner, nodes) == [False] * 3


def test_a_replacement_with_a_brief_overlap_raises_nothing_and_is_forgotten_on_time() -> None:
    nodes, owner = displace()
    assert not any(redial(nodes, OVERLAP_MS_MAX))
    for _ in range((FORGET_MS - OVERLAP_MS_MAX) // 1_000 + 2):
        run(nodes, 1_000)
        assert not nodes[0].replica.peers.membership.conflicts.lasting(nodes[0].now.monotonic_ms)
    assert is_listed(owner, nodes) == [False] * 3


def test_an_operator_can_forget_a_refused_member() -> None:
    nodes, owner = displace()
    redial(nodes, OVERLAP_MS_MAX + 1_000)
    assert nodes[1].replica.forget(replica_of(owner), nodes[1].now)
    assert all(redial(nodes, 3_000))
    assert is_listed(owner, nodes) == [False] * 3


def test_the_conflict_ends_when_the_refused_process_gets_the_address_back() -> None:
    nodes, owner = displace()
    assert redial(nodes, OVERLAP_MS_MAX + 1_000)[-1]
    owner.replica.handle_connected(nodes[0].address, owner.now)
    owner.perform_effects()
    run([*nodes[:2], owner], 1_000)
    assert not nodes[0].replica.peers.membership.conflicts.lasting(nodes[0].now.monotonic_ms)
