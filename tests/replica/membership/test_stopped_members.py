"""A stopped member has left, but counts toward a quorum until it is forgotten, like one that crashed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.ids import Generation
from kvgossip.model.member import (
    EPHEMERAL_TAG,
    INCARNATION_MAX,
    STOP_INCARNATION_STEP,
    MemberClaim,
    MemberState,
)
from kvgossip.replica.membership.swim.membership import FORGET_AFTER_PROBES
from kvgossip.replica.quorums.write_acks import AckGoal
from tests.replica.manual_replica import ManualReplica, kv, run, states, table_of, with_tuning
from tests.replica.membership.clusters import copies, counted, depart, settled_cluster
from tests.replica.quorums.requests import ALL, MAJORITY, query_acks, report_of
from tests.suites import cases


def stopped(node: ManualReplica) -> list[str]:
    return [status.member.name for status in node.replica.members(node.now) if status.is_stopped]


@given(
    st.sampled_from([0, 1, STOP_INCARNATION_STEP - 1, STOP_INCARNATION_STEP, STOP_INCARNATION_STEP + 1]),
    st.sampled_from([MemberState.ALIVE, MemberState.LEFT]),
    st.booleans(),
)
def test_a_departure_is_marked_as_asked_and_never_outranked_by_the_claim_before_it(
    incarnation: int, state: MemberState, will_return: bool
) -> None:
    before = MemberClaim(Generation(1), incarnation, state)
    after = before.departed(will_return=will_return)
    assert (after.state, after.is_stopped, after.is_counted) == (MemberState.LEFT, will_return, will_return)
    assert after == before or after.outranks(before)
    assert not after.with_state(MemberState.FORGOTTEN).is_counted


def test_a_stop_at_the_highest_incarnation_is_still_a_valid_claim() -> None:
    MemberClaim(Generation(1), INCARNATION_MAX).departed(will_return=True).check()


@pytest.mark.parametrize("goal", [MAJORITY, ALL])
@pytest.mark.parametrize(("will_return", "expected"), [(True, (False, 1, 3)), (False, (True, 1, 1))])
def test_stopped_members_count_and_those_that_left_do_not(
    goal: AckGoal, will_return: bool, expected: tuple[bool, int, int]
) -> None:
    n1, n2, n3 = settled_cluster(3)
    depart(n3, [n1, n2], will_return=will_return)
    assert copies([n1, n2], MAJORITY)[0]
    depart(n2, [n1], will_return=will_return)
    assert states(n1) == {"n1": "alive", "n2": "left", "n3": "left"}
    assert not table_of(n1).expected_members()
    assert copies([n1], goal) == expected


def test_an_ephemeral_member_is_never_marked() -> None:
    n1, n2 = settled_cluster(2)
    n2.replica.set_tags((EPHEMERAL_TAG,), n2.now)
    depart(n2, [n1])
    assert (states(n1)["n2"], counted(n1)) == ("left", [])


def test_the_mark_reaches_members_that_were_down_or_are_new_and_survives_their_restart() -> None:
    n1, n2, n3 = settled_cluster(3)
    depart(n3, [n1])
    n2, n4 = n2.crash_and_restart(start=12), ManualReplica("n4", seeds=["n1"], start=4)
    run([n1, n2, n4], 3_000)
    for observer in (n1, n2, n4):
        assert stopped(observer) == stopped(observer.crash_and_restart(start=20)) == ["n3"]


def test_any_single_node_of_a_stopped_cluster_lacks_a_majority() -> None:
    nodes = settled_cluster(3)
    for index, node in enumerate(nodes):
        depart(node, nodes[index + 1 :])
    for node in nodes:
        alone = node.crash_and_restart(start=10)
        run([alone], 10_000)
        assert copies([alone], MAJORITY) == (False, 1, 3)


def test_the_mark_ends_with_each_return_and_gives_way_to_a_leave() -> None:
    n1, n2, n3 = settled_cluster(3)
    depart(n3, [n1, n2])
    for start, will_return in ((10, True), (11, False)):  # n2 misses all of this
        n3 = n3.crash_and_restart(start=start)
        run([n1, n3], 2_000)
        assert (states(n1)["n3"], stopped(n1)) == ("alive", [])
        depart(n3, [n1], will_return=will_return)
        assert stopped(n1) == ["n3"] * will_return
    n2 = n2.crash_and_restart(start=12)
    assert stopped(n2) == ["n3"]
    run([n1, n2], 3_000)
    assert (counted(n1), counted(n2), counted(n2.crash_and_restart(start=13))) == (["n2"], ["n1"], ["n1"])


def test_a_stopping_node_keeps_the_mark_when_it_refutes_a_claim() -> None:
    n1, n2 = settled_cluster(2)
    depart(n2, [n1])
    table = table_of(n2)
    table.handle_report_about_self(table.claim.with_state(MemberState.FORGOTTEN))
    assert (table.refuted_count, table.claim.is_stopped) == (1, True)


def test_a_waiting_write_succeeds_when_the_stopped_member_returns() -> None:
    n1, n2 = settled_cluster(2)
    depart(n2, [n1])
    ticket = query_acks(n1, n1.write(kv("k"), b"1").dot, ALL, wait_ms=10_000)
    run([n1, n2.crash_and_restart(start=10)], 3_000)
    assert report_of(n1, ticket).is_goal_reached


def test_a_zone_goal_is_not_met_by_a_stopped_member() -> None:
    n1, n2 = ManualReplica("n1", zone="a"), ManualReplica("n2", seeds=["n1"], zone="b", start=2)
    run([n1, n2], 3_000)
    depart(n2, [n1])
    assert copies([n1], AckGoal(1, "b")) == (False, 1, 2)
    assert copies([n1], AckGoal(1, "a")) == (True, 1, 2)


@pytest.mark.parametrize(
    ("goal", "expected"),
    [(ALL, ["n2"]), (AckGoal(2), ["n2"]), (AckGoal(1), []), (AckGoal(3), []), (AckGoal(1, "b"), [])],
)
def test_a_report_names_only_members_whose_copies_would_have_helped(
    goal: AckGoal, expected: list[str]
) -> None:
    n1, n2 = settled_cluster(2)
    depart(n2, [n1])
    ticket = query_acks(n1, n1.write(kv("k"), b"1").dot, goal, wait_ms=200)
    run([n1], 201)
    assert [member.name for member in report_of(n1, ticket).missing] == expected


def test_a_forgotten_member_no_longer_counts() -> None:
    n1, n2 = settled_cluster(2)
    depart(n2, [n1])
    assert n1.replica.forget(n2.replica.status().replica, n1.now)
    assert copies([n1], ALL) == (True, 1, 1)


@pytest.mark.parametrize(("stopped_count", "expected"), [(1, ["n2"]), (2, ["n2", "n3"])])
def test_only_a_majority_forgets_stopped_members_automatically(
    stopped_count: int, expected: list[str]
) -> None:
    nodes = settled_cluster(3, with_tuning(forget_after_ms=10_000))
    for _ in range(stopped_count):
        depart(nodes.pop(), nodes)
    run(nodes, 12_000)
    assert counted(nodes[0]) == expected


@pytest.mark.slow
@pytest.mark.parametrize("host", ["n3", "other"])
@pytest.mark.parametrize("is_crash", [False, True])
def test_a_member_replaced_by_a_new_disk_counts_until_it_is_forgotten(host: str, is_crash: bool) -> None:
    n1, n2, n3 = settled_cluster(3)
    if not is_crash:
        depart(n3, [n1, n2])
    nodes = [n1, n2, ManualReplica(host, display_name="n3", seeds=["n1"], start=10)]
    run(nodes, 10_000)
    assert counted(n1) == ["n2", "n3", "n3"]
    run(nodes, FORGET_AFTER_PROBES * with_tuning().probe_interval_ms + 5_000)
    assert counted(n1) == ["n2", "n3"]


FORGET_MS = FORGET_AFTER_PROBES * with_tuning().probe_interval_ms + 20_000


@cases("is_crash", [False, True], quick=1)
def test_the_evidence_for_a_replacement_survives_restarts(is_crash: bool) -> None:
    n1, n2 = settled_cluster(2)
    if not is_crash:
        depart(n2, [n1])
    run([n1], 10)
    nodes = [n1, ManualReplica("other", display_name="n2", seeds=["n1"], start=10)]
    for start in (20, 30):
        run(nodes, 1_000)
        nodes = [node.crash_and_restart(start=start + index) for index, node in enumerate(nodes)]
    assert counted(nodes[0]) == ["n2", "n2"]
    run(nodes, FORGET_MS)
    assert [counted(node) for node in nodes] == [["n2"], ["n1"]]
    assert nodes[0].store.get_meta("successors") is None


@pytest.mark.slow
@pytest.mark.parametrize("is_witnessed", [False, True])
def test_a_member_that_ran_beside_another_of_its_name_is_not_replaced(is_witnessed: bool) -> None:
    n1, n2 = settled_cluster(2)
    other = ManualReplica("other", display_name="n2", seeds=["n1"], start=10)
    run([n1], 10)
    run([n1, other], 1_000)
    witnesses = [n1, other] if is_witnessed else [other]
    if not is_witnessed:
        n2 = n2.crash_and_restart(start=11)
        n2.replica.handle_seeds([other.address], n2.now)
    run([n2, *witnesses], 5_000)
    depart(n2, witnesses)
    n1 = n1.crash_and_restart(start=20)
    run([n1, other], FORGET_MS)
    assert counted(n1) == ["n2", "n2"]


def test_members_that_are_alive_only_on_disk_make_no_majority() -> None:
    n1, n2, _ = settled_cluster(3)
    n1 = n1.crash_and_restart(start=10)
    assert not n1.replica.peers.membership.table.has_live_majority
    run([n1, n2], 2_000)
    assert n1.replica.peers.membership.table.has_live_majority
