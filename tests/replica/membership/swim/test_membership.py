"""SWIM as a whole: joining, failure detection, restarts, and avoiding false positives."""

from dataclasses import replace
from itertools import pairwise

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.replica.membership.swim.membership import RECONNECT_FANOUT, STALL_MS
from kvgossip.wire import messages
from tests.replica.membership.swim.tables import (
    DOWN,
    LEFT,
    SUSPECT,
    SwimNode,
    claim,
    connected_nodes,
    deliver_all,
    member,
    record,
    run,
    update_message,
)

SEED_INTERVAL_MS = Tuning().seed_interval_ms
PROBE_MS = Tuning().probe_interval_ms


# -- joining -------------------------------------------------------------------------------------------------


def test_a_node_joins_by_syn_ack_and_ack2() -> None:
    new, seed = SwimNode(1, seeds=("n2:1",)), SwimNode(2)
    new.handle_timer(0)
    [(to, syn)] = new.sent()
    assert (to, type(syn)) == (seed.address, messages.MemberSyn)
    seed.receive(new, syn, 0)
    [(_, ack)] = seed.sent()
    assert isinstance(ack, messages.MemberAck)
    assert [item.member.replica for item in ack.records] == [2]
    assert ack.requested == (1,)
    new.receive(seed, ack, 0)
    [ack2] = [message for _, message in new.sent() if isinstance(message, messages.MemberAck2)]
    assert [item.member.replica for item in ack2.records] == [1]
    seed.receive(new, ack2, 0)
    assert new.changes() == [("joined", 2), ("alive", 2)]
    assert seed.changes() == [("joined", 1), ("alive", 1)]


def test_chain_of_seeds_is_enough_to_discover_all_members() -> None:
    """Each node is configured with only one other node."""
    nodes = [SwimNode(i, seeds=(f"n{i + 1}:1",)) for i in range(1, 6)]
    run(nodes, 0, 3_000)
    for node in nodes:
        assert node.live() | {node.replica} == {1, 2, 3, 4, 5}
    assert len({node.table.fingerprint for node in nodes}) == 1


def test_isolated_group_finds_seeds_that_start_much_later() -> None:
    """No node on the other side knows of the group."""
    late_ms = 90_000
    left = [SwimNode(1, seeds=("n1:1", "n3:1")), SwimNode(2, seeds=("n1:1", "n3:1"))]
    run(left, 0, late_ms)
    assert left[0].live() == {2}
    right = [SwimNode(3, now_ms=late_ms), SwimNode(4, seeds=("n3:1",), now_ms=late_ms)]
    run(left + right, late_ms, late_ms + 2 * SEED_INTERVAL_MS)
    for node in left + right:
        assert node.live() | {node.replica} == {1, 2, 3, 4}


def test_separate_groups_merge_whichever_started_first() -> None:
    left = [SwimNode(i, seeds=("n1:1",)) for i in (1, 2)]
    right = [SwimNode(i, seeds=("n3:1", "n1:1")) for i in (3, 4)]
    run(right, 0, 20_000)
    assert right[0].known_ids() == {4}
    for node in left:
        node.membership.handle_local_stall(20_000)
    run(left + right, 20_000, 20_000 + 2 * SEED_INTERVAL_MS)
    for node in left + right:
        assert len(node.live()) == 3


def test_seeds_are_retried_periodically_except_the_local_address() -> None:
    node = SwimNode(1, member(2), seeds=("seed:1", "n1:1"))
    contacted_ms = []
    for now_ms in range(0, 30_000, 100):
        node.membership.handle_peer_activity(ReplicaId(2), now_ms)
        node.handle_timer(now_ms)
        sent = [to for to, _ in node.sent()]
        contacted_ms += [now_ms for to in sent if to == "seed:1"]
        assert Address("n1:1") not in sent
    assert len(contacted_ms) >= 4
    assert max(b - a for a, b in pairwise(contacted_ms)) <= SEED_INTERVAL_MS + 2_000


def test_seeds_are_retried_on_time_however_many_members_are_down() -> None:
    node = SwimNode(1, member(2), *[member(i) for i in range(10, 90)], seeds=("seed:1",))
    for number in range(10, 90):
        node.table.declare(ReplicaId(number), DOWN)
    contacted = 0
    for now_ms in range(0, 30_000, 100):
        node.membership.handle_peer_activity(ReplicaId(2), now_ms)
        node.handle_timer(now_ms)
        contacted += [to for to, message in node.sent() if isinstance(message, messages.MemberSyn)].count(
            Address("seed:1")
        )
    assert contacted >= 4


def test_isolated_node_contacts_a_few_members_and_seeds_per_round() -> None:
    node = SwimNode(1, *[member(i) for i in range(2, 30)], seeds=("seed:1",))
    node.handle_timer(0)
    contacted = [to for to, message in node.sent() if isinstance(message, messages.MemberSyn)]
    assert len(contacted) == RECONNECT_FANOUT


# -- liveness


def test_a_member_known_from_the_disk_is_not_live_before_it_is_heard() -> None:
    node = SwimNode(1, member(2))
    assert node.live() == set()
    node.membership.handle_peer_activity(ReplicaId(2), 0)
    assert node.changes() == [("alive", 2)]
    assert node.membership.live_addresses() == ["n2:1"]


def test_a_member_that_falls_silent_is_suspected_then_down_and_alive_again_when_it_returns() -> None:
    node1, node2, node3 = nodes = connected_nodes(1, 2, 3)
    run(nodes, 0, 10_000)
    assert node1.changes() == node2.changes() == []
    run([node1, node2], 10_000, 25_000)
    assert node1.state_of(3) is DOWN
    assert [kind for kind, number in node1.changes() if number == 3] == ["suspect", "down"]
    node3.membership.handle_local_stall(15_000)
    run(nodes, 25_000, 28_000)
    for node in nodes:
        assert len(node.live()) == 2
    assert node3.table.claim.incarnation == 1
    assert ("down", 1) not in node3.changes()


def test_a_member_that_only_one_node_cannot_hear_stays_alive() -> None:
    """Nodes 1 and 3 are partitioned from each other, but both reach node 2."""
    nodes = connected_nodes(1, 2, 3)
    run(nodes, 0, 60_000, drops=lambda a, b: {a.replica, b.replica} == {1, 3})
    for node in nodes:
        assert len(node.live()) == 2
        assert not [kind for kind, _ in node.changes() if kind in ("down", "suspect")]


@pytest.mark.slow
def test_half_of_the_cluster_is_alive_a_few_messages_after_the_heal() -> None:
    nodes = connected_nodes(*range(1, 9))
    halves = {node.replica: node.replica <= 4 for node in nodes}
    run(nodes, 0, 60_000, drops=lambda a, b: halves[a.replica] != halves[b.replica])
    assert nodes[0].live() == {2, 3, 4}
    run(nodes, 60_000, 63_000)
    for node in nodes:
        assert len(node.live()) == 7
    assert len({node.table.fingerprint for node in nodes}) == 1


def test_leaving_member_is_reported_as_left_and_is_alive_after_a_restart() -> None:
    node1, node2, node3 = nodes = connected_nodes(1, 2, 3)
    node3.membership.leave()
    deliver_all(nodes, 0)
    assert node1.state_of(3) is node2.state_of(3) is LEFT
    run([node1, node2], 50, 20_000)
    assert [change for change in node1.changes() if change[1] == 3] == [("left", 3)]
    restarted = member(3, generation=2)
    node1.receive(node2, update_message(record(restarted)), 20_000)
    assert node1.changes() == [("restarted", 3), ("alive", 3)]


# -- restarts and addresses ----------------------------------------------------------------------------------


@pytest.mark.parametrize("address", ["n2:1", "elsewhere:1"])
def test_a_restart_works_at_once_at_the_same_or_another_address(address: str) -> None:
    node, _ = connected_nodes(1, 2)
    restarted = SwimNode(member(2, generation=2, at=address))
    node.receive(restarted, update_message(record(restarted.table.local_member)), 100)
    assert node.changes() == [("restarted", 2), ("alive", 2)]
    assert node.membership.live_addresses() == [address]


def test_a_restart_is_alive_although_it_was_down_with_a_high_incarnation() -> None:
    node, _ = connected_nodes(1, 2)
    node.table.merge_claim(claim(2, DOWN, incarnation=900), 0)
    node.table.declare(ReplicaId(2), DOWN)
    restarted = SwimNode(member(2, generation=2))
    node.receive(restarted, update_message(record(restarted.table.local_member)), 100)
    assert node.live() == {2}
    assert node.table.peers[ReplicaId(2)].claim.incarnation == 0


def test_a_replica_that_was_replaced_at_its_address_is_down() -> None:
    """A wiped directory is a new replica at the old address."""
    node = SwimNode(1, member(2), member(3, at="n2:1"))
    node.membership.handle_peer_activity(ReplicaId(2), 0)
    node.changes()
    node.membership.handle_handshake(Address("n2:1"), ReplicaId(3))
    node.membership.handle_peer_activity(ReplicaId(3), 1)
    assert node.changes() == [("down", 2), ("alive", 3)]


def test_replicas_that_have_exchanged_their_addresses_are_alive_there() -> None:
    """This happens when containers start in a different order. Each Hello arrives before its record."""
    node = SwimNode(1, member(2, at="a:1"), member(3, at="b:1"))
    moved = SwimNode(member(2, generation=2, at="b:1")), SwimNode(member(3, generation=2, at="a:1"))
    for other in moved:
        node.membership.handle_handshake(other.address, other.replica)
        node.membership.handle_peer_activity(other.replica, 4)
    for other in moved:
        node.receive(other, update_message(record(other.table.local_member)), 5)
    assert node.membership.live_addresses() == ["a:1", "b:1"]
    assert node.live() == {2, 3}


# -- false positives


def test_stalled_node_suspects_no_peers() -> None:
    nodes = connected_nodes(*range(1, 6))
    run(nodes, 0, 20_000)
    stalled = nodes[0]
    for node in nodes[1:]:
        node.membership.handle_local_stall(60_000)  # for this test, time has stood still for them
    deliver_all(nodes, 20_000)
    stalled.changes()
    stalled.handle_timer(80_000)
    run(nodes, 80_000, 90_000)
    assert stalled.membership.health.multiplier > 1 or stalled.live() == {2, 3, 4, 5}
    assert not [kind for kind, _ in stalled.changes() if kind in ("suspect", "down")]
    assert stalled.live() == {2, 3, 4, 5}


def test_local_stall_extends_the_suspicion_timeout() -> None:
    node = connected_nodes(1, 2, 3)[0]
    node.handle_timer(0)
    node.table.merge_claim(claim(2, SUSPECT, by=3), 0)
    ends_ms = node.table.suspects[ReplicaId(2)].deadline_ms
    stalled_ms = node.membership._next_reconnect_ms + 60_000
    node.handle_timer(stalled_ms)
    assert node.state_of(2) is SUSPECT
    assert node.table.suspects[ReplicaId(2)].deadline_ms == ends_ms + 60_000
    assert STALL_MS < 60_000


def test_stall_detected_before_the_queued_frames_stays_out_of_the_phi_history() -> None:
    """Otherwise phi would attribute the local stall to the peer, and tolerate similar pauses."""

    def phi_after(*, detects_stall: bool) -> float:
        nodes = connected_nodes(1, 2)
        run(nodes, 0, 20_000)
        node, phi = nodes[0], nodes[0].table.peers[ReplicaId(2)].phi
        stalled_ms = node.membership._next_reconnect_ms + 4_000
        if detects_stall:
            node.membership.detect_local_stall(stalled_ms)
        node.membership.handle_peer_activity(ReplicaId(2), stalled_ms)
        node.handle_timer(stalled_ms)
        return phi.phi(stalled_ms + 3_000, Tuning())

    assert phi_after(detects_stall=True) > 20
    assert phi_after(detects_stall=False) < 1, "the trap"


def test_down_claim_from_a_peer_only_raises_a_suspicion() -> None:
    """The suspect is then pinged directly, and refutes the claim."""
    nodes = connected_nodes(1, 2, 3)
    node1, node2, node3 = nodes
    node1.receive(node3, update_message(claim(2, DOWN)), 0)
    assert node1.state_of(2) is SUSPECT
    run(nodes, 0, 10_000)
    assert ("down", 2) not in node1.changes()
    assert node1.live() == {2, 3}
    assert node2.table.refuted_count == 1


def test_frame_from_a_suspect_restarts_its_timeout() -> None:
    """It may not have heard that it is suspected."""
    node = connected_nodes(1, 2, 3)[0]
    node.table.suspect(ReplicaId(2), 0)
    for now_ms in range(0, 60_000, 50):
        if now_ms % 4_000 == 0:
            node.membership.handle_peer_activity(ReplicaId(2), now_ms)
        node.membership.handle_peer_activity(ReplicaId(3), now_ms)
        node.handle_timer(now_ms)
    assert node.state_of(2) is SUSPECT


def test_down_member_that_sends_a_frame_is_notified_and_refutes() -> None:
    node1, node2 = connected_nodes(1, 2)
    node1.table.declare(ReplicaId(2), DOWN)
    node1.receive(node2, messages.Nack(0), 0)
    notices = [message for _, message in node1.sent() if isinstance(message, messages.MemberNews)]
    assert [c.claim.state for c in notices[0].claims] == [DOWN]
    node2.receive(node1, notices[0], 0)
    run([node1, node2], 0, 1_000)
    assert node1.live() == {2}
    assert node2.table.claim.incarnation == 1


def test_only_absent_members_can_be_forgotten() -> None:
    node = connected_nodes(1, 2, 3)[0]
    assert not node.membership.forget(ReplicaId(2))
    assert not node.membership.forget(ReplicaId(99))
    node.table.declare(ReplicaId(2), DOWN)
    assert node.membership.forget(ReplicaId(2))
    assert node.known_ids() == {3}


def test_a_timer_called_early_late_or_twice_is_harmless() -> None:
    nodes = connected_nodes(1, 2, 3)
    for now_ms in range(0, 5_000, 50):
        for node in nodes:
            for call_ms in (now_ms, now_ms, max(now_ms - 20, 0)):
                node.handle_timer(call_ms)
        deliver_all(nodes, now_ms)
    assert all(len(node.live()) == 2 and node.changes() == [] for node in nodes)


def test_an_idle_cluster_sends_probes_and_nothing_else() -> None:
    nodes = connected_nodes(*range(1, 6))
    run(nodes, 0, 10_000)
    sent: list[messages.Message] = []
    for now_ms in range(10_000, 20_000, 50):
        for node in nodes:
            node.handle_timer(now_ms)
        for _ in range(3):
            for sender in nodes:
                for to, message in sender.sent():
                    sent.append(message)
                    next(h for h in nodes if h.address == to).receive(sender, message, now_ms)
    assert {type(message) for message in sent} == {messages.Ping, messages.Ack}
    assert len(sent) <= 2 * 5 * 10_000 // PROBE_MS + 10


def test_stale_record_is_ignored() -> None:
    node, sender = SwimNode(1, member(2, generation=3, version=5), member(3)), SwimNode(3)
    stale = (record(member(2, generation=2, version=9)), record(member(2, generation=3, version=4)))
    node.receive(sender, update_message(*stale), 0)
    assert ("restarted", 2) not in node.changes()
    found = node.table.find(ReplicaId(2))
    assert found == replace(member(2), generation=Generation(3), version=5)


def contacts_with(node: SwimNode, number: int, duration_ms: int) -> int:
    """Count the messages to a member, while member 2 stays live."""
    count = 0
    for now_ms in range(0, duration_ms, 100):
        node.membership.handle_peer_activity(ReplicaId(2), now_ms)
        node.handle_timer(now_ms)
        count += [to for to, _ in node.sent()].count(member(number).peer)
    return count


def test_a_member_that_is_down_is_tried_more_often_than_the_seeds_so_that_a_heal_is_noticed_soon() -> None:
    node = SwimNode(1, member(2), member(3))
    node.table.declare(ReplicaId(3), DOWN)
    assert contacts_with(node, 3, SEED_INTERVAL_MS) > SEED_INTERVAL_MS / PROBE_MS / 2


def test_a_restarted_node_does_not_contact_a_member_that_has_left() -> None:
    node = SwimNode(1, member(2), member(3))
    node.table.declare(ReplicaId(3), LEFT)
    node.membership.take_piggyback(10_000)
    assert contacts_with(node, 3, SEED_INTERVAL_MS) == 0


def test_an_isolated_node_tries_its_seeds_every_second() -> None:
    assert contacts_with(SwimNode(1, seeds=("n3:1",)), 3, SEED_INTERVAL_MS) > SEED_INTERVAL_MS / PROBE_MS / 2


def test_a_node_that_has_heard_from_every_member_does_not_scan_them_for_missing_ones(monkeypatch) -> None:
    """A scan in every second would take quadratic time across the cluster."""
    node, scans = SwimNode(1, member(2)), []
    contacts_with(node, 2, 100)
    monkeypatch.setattr(
        node.membership, "_sample_others", lambda candidates, count: scans.append(count) or []
    )
    contacts_with(node, 2, SEED_INTERVAL_MS)
    assert len(scans) <= 1, "only the seeds are due"
