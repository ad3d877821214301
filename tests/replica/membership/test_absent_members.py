"""A restart changes no decision about a member, and only a running majority forgets one by timer."""

from itertools import pairwise

import pytest

from kvgossip.model.member import EPHEMERAL_TAG, MemberState
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.membership.swim.member_rows import NO_REPLICA
from kvgossip.wire.messages import Claim, MemberNews
from tests.replica.manual_replica import WALL_MS, ManualReplica, run, states, table_of, with_tuning
from tests.replica.membership.clusters import counted, depart, settled_cluster

FORGET_MS = 60_000
TUNING = with_tuning(forget_after_ms=FORGET_MS)


def claims(node: ManualReplica) -> dict[str, tuple[int, MemberState]]:
    return {p.member.name: (p.claim.incarnation, p.claim.state) for p in table_of(node).peers.values()}


def absent_ms(node: ManualReplica, member: ManualReplica) -> int:
    return node.replica.absent_ms(table_of(member).local_member.replica, node.now)


def tell(node: ManualReplica, sender: ManualReplica, about: ManualReplica, step: int, state: MemberState):
    """Deliver a claim that is ``step`` incarnations ahead of the one that ``node`` has."""
    replica = table_of(about).local_member.replica
    claim = table_of(node).peers[replica].claim
    claim = type(claim)(claim.generation, claim.incarnation + step, state)
    node.receive(sender, MemberNews(records=(), claims=(Claim(replica, claim, NO_REPLICA),)))
    node.commit()


def pair_after_outage() -> tuple[ManualReplica, ManualReplica]:
    n1, n2 = settled_cluster(2)
    run([n1, n2], 30_000, partitioned=[n1, n2])
    assert states(n1)["n2"] == "down"
    return n1, n2


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_member_that_has_returned_is_stored_as_alive(is_forgotten: bool) -> None:
    n1, n2 = pair_after_outage()
    if is_forgotten:
        assert n1.replica.forget(n2.replica.status().replica, n1.now)
    run([n1, n2], 5_000)
    assert claims(n1)["n2"][1] is MemberState.ALIVE
    assert claims(n1.crash_and_restart(start=9)) == claims(n1)


@pytest.mark.parametrize("state", [MemberState.ALIVE, MemberState.SUSPECT])
def test_a_refutation_is_stored_even_if_the_member_never_seemed_absent(state: MemberState) -> None:
    n1, n2, n3 = settled_cluster(3)
    tell(n1, n2, n3, 1, state)
    assert claims(n1.crash_and_restart(start=9))["n3"] == (1, MemberState.ALIVE)


def test_a_suspicion_costs_no_commit() -> None:
    n1, n2 = settled_cluster(2)
    table_of(n1).suspect(n2.replica.status().replica, n1.ms)
    n1.replica.flush(n1.now)
    n1.perform_effects()
    assert (states(n1)["n2"], n1.commits) == ("suspect", [])


def test_restarts_do_not_postpone_forgetting() -> None:
    """The retired node's last record has a health problem, which is not stored, so peers send it again."""
    *nodes, retired = settled_cluster(4, TUNING)
    retired.replica.handle_vitals(Vitals(10, 1 << 20, 1 << 34, ("stopping",)), retired.now)
    depart(retired, nodes)
    run(nodes, 15_000)
    for i in range(3):
        nodes[i] = nodes[i].crash_and_restart(start=10 + i)
        run(nodes, 3_000)
    assert all(absent_ms(node, retired) > 24_000 for node in nodes)
    run(nodes, FORGET_MS - 22_000)
    assert counted(nodes[0]) == ["n2", "n3"]


def test_the_timer_restarts_if_the_member_has_been_back_meanwhile() -> None:
    n1, n2, n3 = settled_cluster(3, TUNING)
    run([n1, n2], 40_000)
    assert absent_ms(n1, n3) > 10_000
    tell(n1, n2, n3, 1, MemberState.DOWN)
    assert absent_ms(n1, n3) == 0


@pytest.mark.parametrize(("size", "returning"), [(3, 1), pytest.param(24, 2, marks=pytest.mark.slow)])
def test_a_minority_that_restarts_after_the_forget_time_forgets_nobody(size: int, returning: int) -> None:
    """The others are present on disk, and in a large cluster it takes long to declare them all down."""
    *nodes, retired = settled_cluster(size, TUNING)
    depart(retired, nodes)
    later_ms = nodes[0].now.wall_ms + 2 * FORGET_MS
    nodes = [node.crash_and_restart(start=50, wall_ms=later_ms) for node in nodes[:returning]]
    run(nodes, 2 * FORGET_MS)
    assert [len(counted(node)) for node in nodes] == [size - 1] * returning


def test_a_majority_that_restarts_after_the_forget_time_forgets_the_overdue_member() -> None:
    n1, n2, n3 = settled_cluster(3, TUNING)
    depart(n3, [n1, n2])
    nodes = [n.crash_and_restart(start=50, wall_ms=n.now.wall_ms + 2 * FORGET_MS) for n in (n1, n2)]
    run(nodes, 25_000)
    assert counted(nodes[0]) == ["n2", "n3"], "it may be about to start too"
    run(nodes, 10_000)
    assert counted(nodes[0]) == ["n2"]


def test_a_node_that_regains_a_majority_does_not_forget_a_member_that_it_has_yet_to_reach() -> None:
    n1, n2, n3 = nodes = settled_cluster(3)
    n3.replica.set_tags((EPHEMERAL_TAG,), n3.now)
    run(nodes, 2_000)
    for node in nodes:
        run([node], 90_000)
    run([n1, n2], 5_000)
    run([n3], 5_000)
    assert states(n1) == {"n1": "alive", "n2": "alive", "n3": "down"}
    run(nodes, 40_000)
    assert "member-forgotten" not in [event.name for node in nodes for event in node.events]


@pytest.mark.slow
def test_ephemeral_nodes_that_each_run_for_less_than_the_wait_still_forget_their_predecessors() -> None:
    nodes: list[ManualReplica] = []
    for number in range(1, 13):
        seeds = [node.address.split(":")[0] for node in nodes]
        wall_ms = nodes[0].now.wall_ms if nodes else WALL_MS
        nodes.append(
            ManualReplica(f"w{number}", seeds=seeds, start=number, tags=(EPHEMERAL_TAG,), wall_ms=wall_ms)
        )
        run(nodes, 7_000)
        if number == 3:
            del nodes[0]  # it is killed
        elif number > 3:
            depart(nodes.pop(0), nodes, will_return=False)
    assert counted(nodes[0]) == ["w12"]
    assert not {"w1", "w2", "w3"} & set(states(nodes[0]))


@pytest.mark.slow
def test_a_node_that_is_cut_off_forgets_nobody_while_it_still_lists_a_majority() -> None:
    *nodes, retired = settled_cluster(7, TUNING)
    depart(retired, nodes)
    run(nodes, FORGET_MS - 8_000)
    run(nodes[:1], 10_000)
    assert table_of(nodes[0]).has_live_majority
    assert len(counted(nodes[0])) == 6


def forgotten(nodes: list[ManualReplica]) -> list[str]:
    return [peer.member.name for node in nodes for peer in table_of(node).peers.values() if peer.is_forgotten]


@pytest.mark.slow
def test_a_pair_that_is_cut_off_forgets_none_of_the_running_ephemeral_members() -> None:
    nodes = settled_cluster(12)
    for node in nodes:
        node.replica.set_tags((EPHEMERAL_TAG,), node.now)
    run(nodes, 25_000)
    run(nodes[:2], 90_000)
    assert forgotten(nodes[:2]) == []


@pytest.mark.slow
def test_a_pair_that_is_cut_off_just_before_a_member_is_due_does_not_forget_it() -> None:
    *nodes, retired = settled_cluster(7, TUNING)
    depart(retired, nodes)
    run(nodes, FORGET_MS - 4_000)
    run(nodes[:2], 30_000)
    assert forgotten(nodes[:2]) == []


@pytest.mark.slow
@pytest.mark.parametrize("length", [5, 11])
def test_a_chain_of_nodes_forgets_a_crashed_member_and_no_other(length: int) -> None:
    """Each node reaches only its neighbors. In the longer chain, not even helpers reach a majority."""
    *nodes, crashed = settled_cluster(length + 1)
    crashed.replica.set_tags((EPHEMERAL_TAG,), crashed.now)
    run([*nodes, crashed], 3_000)
    nodes = [node.crash_and_restart(start=50, wall_ms=node.now.wall_ms) for node in nodes]
    run(nodes, 120_000, links=list(pairwise(nodes)))
    assert set(forgotten(nodes)) == {table_of(crashed).local_member.name}


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_the_time_for_which_a_node_was_cut_off_does_not_count_against_a_member(restarts: bool) -> None:
    """The member crashes just before the node returns, and so never refutes that it is down."""
    returning, witness, crashed = settled_cluster(3, TUNING)
    run([returning], 2 * FORGET_MS)
    run([witness, crashed], 10_000)
    if restarts:
        returning = returning.crash_and_restart(start=9, wall_ms=returning.now.wall_ms)
    run([returning, witness], FORGET_MS - 10_000)
    assert forgotten([returning, witness]) == []
    run([returning, witness], 20_000)
    assert forgotten([returning, witness]) == ["n3", "n3"]
