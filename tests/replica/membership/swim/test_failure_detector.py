"""SWIM probes: ping, ping-req and nack, target selection, and the effect of local health."""

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberClaim, MemberState
from kvgossip.replica.membership.swim.failure_detector import NEWCOMER_GRACE_WINDOW_MS, NEWCOMER_PROBES
from kvgossip.replica.membership.swim.indirect_probe import LARGE_CLUSTER, RELAYED_MAX
from kvgossip.wire import messages
from tests.replica.membership.swim.tables import SUSPECT, SwimNode, claim, connected_nodes, member, run

TUNING = Tuning()
PROBE_MS = TUNING.probe_interval_ms
TIMEOUT_MS = TUNING.probe_timeout_ms


def of_type(node: SwimNode, kind: type) -> list[tuple[Address, messages.Message]]:
    return [(to, message) for to, message in node.sent() if isinstance(message, kind)]


def begin_probe(node: SwimNode) -> tuple[messages.Ping, int]:
    """Advance until a probe starts, and return its ping and its start time."""
    for now_ms in range(0, 3_000, 10):
        node.handle_timer(now_ms)
        for _, message in of_type(node, messages.Ping):
            assert isinstance(message, messages.Ping)
            return message, now_ms
    raise AssertionError("no probe")


def wait(node: SwimNode, from_ms: int, to_ms: int) -> None:
    """Advance to just before ``to_ms``, in steps small enough not to look like a stall."""
    for now_ms in (*range(from_ms, to_ms - 1, 100), to_ms - 1):
        node.handle_timer(now_ms)


# -- one probe -----------------------------------------------------------------------------------------------


def test_unanswered_probe_sends_ping_then_ping_req_then_suspects() -> None:
    node = connected_nodes(1, 2, 3, 4, 5)[0]
    ping, started_ms = begin_probe(node)
    node.handle_timer(started_ms + TIMEOUT_MS - 1)
    assert of_type(node, messages.PingReq) == []
    node.handle_timer(started_ms + TIMEOUT_MS)
    requests = of_type(node, messages.PingReq)
    assert {to for to, _ in requests} == {f"n{i}:1" for i in range(2, 6)} - {f"n{ping.target}:1"}
    assert {message for _, message in requests} == {messages.PingReq(ping.sequence, ping.target)}
    node.handle_timer(started_ms + PROBE_MS - 1)
    assert node.changes() == []
    node.handle_timer(started_ms + PROBE_MS)
    assert node.changes() == [("suspect", ping.target)]
    assert node.table.suspects[ping.target].accusers == {node.replica}


@pytest.mark.parametrize("proof", ["ack", "any frame", "ack of a helper"])
def test_any_frame_of_the_target_or_an_ack_of_a_helper_is_proof_of_life(proof: str) -> None:
    node = connected_nodes(1, 2, 3, 4, 5)[0]
    ping, started_ms = begin_probe(node)
    target = Address(f"n{ping.target}:1")
    node.handle_timer(started_ms + TIMEOUT_MS)
    match proof:
        case "ack":
            node.membership.receive(target, messages.Ack(ping.sequence, 0, 0), started_ms + 900)
        case "any frame":
            node.membership.handle_peer_activity(ping.target, started_ms + 900)
        case _:
            helper = next(f"n{i}:1" for i in range(2, 6) if i != ping.target)
            node.membership.receive(Address(helper), messages.Ack(ping.sequence, 0, 0), started_ms + 900)
    node.handle_timer(started_ms + PROBE_MS)
    assert node.changes() == []
    assert node.membership.failure_detector.failed_count == 0


def test_an_ack_of_another_sequence_proves_nothing() -> None:
    node = connected_nodes(1, 2, 3)[0]
    ping, started_ms = begin_probe(node)
    node.membership.receive(Address("n3:1"), messages.Ack(ping.sequence + 1, 0, 0), started_ms + 1)
    node.handle_timer(started_ms + TIMEOUT_MS)
    node.handle_timer(started_ms + PROBE_MS)
    assert node.changes() == [("suspect", ping.target)]


def test_lost_connection_starts_the_indirect_probe_immediately() -> None:
    node = connected_nodes(1, 2, 3)[0]
    ping, started_ms = begin_probe(node)
    node.membership.handle_send_failed(Address(f"n{ping.target}:1"), started_ms + 10)
    node.handle_timer(started_ms + 10)
    assert len(of_type(node, messages.PingReq)) == 1


def test_low_phi_overrides_a_failed_probe() -> None:
    node, _ = connected_nodes(1, 2)
    for now_ms in range(0, 60_000, PROBE_MS):
        node.membership.handle_peer_activity(ReplicaId(2), now_ms)
    node.membership.failure_detector._next_probe_ms = 59_000
    node.membership._next_reconnect_ms = 59_000
    node.handle_timer(59_010)
    node.handle_timer(59_010 + TIMEOUT_MS)
    node.handle_timer(59_010 + PROBE_MS)
    assert node.membership.failure_detector.failed_count == 1
    assert node.changes() == []


def test_a_round_trip_is_measured_by_the_targets_own_ack_only() -> None:
    node = connected_nodes(1, 2, 3)[0]
    ping, started_ms = begin_probe(node)
    helper = Address("n2:1" if ping.target == 3 else "n3:1")
    node.membership.receive(helper, messages.Ack(ping.sequence, 0, 0), started_ms + 30)
    assert [peer.round_trip_ms for peer in node.table.peers.values()] == [None, None]
    next_ping, later_ms = ping, started_ms
    for now_ms in range(started_ms + 30, 3_000, 10):
        node.handle_timer(now_ms)
        for _, message in of_type(node, messages.Ping):
            assert isinstance(message, messages.Ping)
            next_ping, later_ms = message, now_ms
        if next_ping is not ping:
            break
    node.membership.receive(
        Address(f"n{next_ping.target}:1"), messages.Ack(next_ping.sequence, 0, 0), later_ms + 7
    )
    assert node.table.peers[next_ping.target].round_trip_ms == 7


# -- target selection


@pytest.mark.slow
def test_each_member_is_probed_within_two_passes_and_none_more_than_its_share() -> None:
    nodes = connected_nodes(*range(1, 21))
    node = nodes[0]
    probed: list[int] = []
    for now_ms in range(0, 76 * PROBE_MS, 10):
        node.handle_timer(now_ms)
        for to, message in of_type(node, messages.Ping):
            assert isinstance(message, messages.Ping)
            probed.append(message.target)
            node.membership.receive(to, messages.Ack(message.sequence, node.table.fingerprint, 0), now_ms)
    round_robin = probed[1::2]  # the other half is the successor's, node 2
    assert sorted(round_robin[:19]) == list(range(2, 21)), "the first pass: everybody once"
    assert max(map(round_robin.count, range(2, 21))) <= 2


def test_overdue_member_is_probed_first() -> None:
    node = connected_nodes(*range(1, 31))[0]
    for now_ms in range(0, 20_000, PROBE_MS):
        for number in range(2, 31):
            if number != 17 or now_ms < 10_000:
                node.membership.handle_peer_activity(ReplicaId(number), now_ms)
    node.membership.failure_detector._next_probe_ms = node.membership._next_reconnect_ms = 19_500
    node.handle_timer(19_500)
    assert [
        message.target for _, message in of_type(node, messages.Ping) if isinstance(message, messages.Ping)
    ] == [17]


@pytest.mark.slow
def test_only_a_few_nodes_prioritize_a_suspect() -> None:
    """On average 8 of 100 nodes do, so that the suspect is not flooded with pings."""
    prioritized_count = 0
    for seed in range(300):
        node = SwimNode(1, *[member(i) for i in range(2, 101)], rng_seed=seed)
        node.table.merge_claim(claim(50, SUSPECT, by=2), 0)
        prioritized_count += ReplicaId(50) in node.membership.failure_detector.order._urgent
    assert 10 <= prioritized_count <= 45, prioritized_count


def test_ping_to_a_suspect_is_preceded_by_the_suspicion() -> None:
    """The suspect must learn of the suspicion in order to refute it."""
    node = connected_nodes(1, 2)[0]
    node.table.suspect(ReplicaId(2), 0)
    node.sent()
    node.membership.failure_detector.ping_now(node.table.peers[ReplicaId(2)])
    notice, ping = [message for _, message in node.sent()]
    assert notice == messages.MemberNews((), (claim(2, SUSPECT, by=1),))
    assert isinstance(ping, messages.Ping)


def test_a_ping_for_another_replica_at_this_address_is_not_answered() -> None:
    node = SwimNode(1)
    node.membership.receive(Address("n2:1"), messages.Ping(5, ReplicaId(9), 0), 0)
    assert node.sent() == []
    node.membership.receive(Address("n2:1"), messages.Ping(5, ReplicaId(1), 0), 0)
    assert node.sent() == [(Address("n2:1"), messages.Ack(5, node.table.fingerprint, 0))]


# -- acting as a helper


def test_helper_forwards_the_ack_with_the_requesters_sequence_number() -> None:
    helper, requester, target = connected_nodes(1, 2, 3)
    helper.membership.receive(requester.address, messages.PingReq(77, target.replica), 0)
    [(to, ping)] = of_type(helper, messages.Ping)
    assert isinstance(ping, messages.Ping)
    assert to == target.address
    helper.membership.receive(target.address, messages.Ack(ping.sequence, helper.table.fingerprint, 0), 5)
    assert of_type(helper, messages.Ack) == [
        (requester.address, messages.Ack(77, helper.table.fingerprint, 0))
    ]
    helper.handle_timer(TIMEOUT_MS)
    assert of_type(helper, messages.Nack) == []


def test_helper_sends_a_nack_on_timeout() -> None:
    helper, requester, target = connected_nodes(1, 2, 3)
    helper.membership.receive(requester.address, messages.PingReq(77, target.replica), 0)
    helper.sent()
    helper.handle_timer(TIMEOUT_MS - 1)
    assert of_type(helper, messages.Nack) == []
    assert helper.membership.next_deadline_ms() <= TIMEOUT_MS
    helper.handle_timer(TIMEOUT_MS)
    assert of_type(helper, messages.Nack) == [(requester.address, messages.Nack(77))]


def test_helper_limits_its_pings_and_ignores_unknown_targets() -> None:
    helper, requester, target = connected_nodes(1, 2, 3)
    helper.membership.receive(requester.address, messages.PingReq(1, ReplicaId(99)), 0)
    assert helper.sent() == []
    for sequence in range(RELAYED_MAX + 20):
        helper.membership.receive(requester.address, messages.PingReq(sequence, target.replica), 0)
    assert len(of_type(helper, messages.Ping)) == RELAYED_MAX


# -- local health


def test_failed_probe_degrades_local_health_only_without_a_nack() -> None:
    """A node that is slow itself then takes longer to suspect others."""
    for nacks, multiplier in ((0, 2), (1, 1)):
        node = connected_nodes(1, 2, 3, 4, 5)[0]
        ping, started_ms = begin_probe(node)
        node.handle_timer(started_ms + TIMEOUT_MS)
        for _ in range(nacks):
            node.membership.receive(Address("n2:1"), messages.Nack(ping.sequence), started_ms + 800)
        node.handle_timer(started_ms + PROBE_MS)
        assert node.membership.health.multiplier == multiplier


def test_a_node_in_bad_health_probes_less_often_and_waits_longer() -> None:
    node = connected_nodes(1, 2, 3)[0]
    node.membership.health.record_failure(3)
    assert node.membership.health.multiplier == 4
    _, started_ms = begin_probe(node)
    wait(node, started_ms, started_ms + 4 * TIMEOUT_MS)
    assert of_type(node, messages.PingReq) == []
    node.handle_timer(started_ms + 4 * TIMEOUT_MS)
    assert len(of_type(node, messages.PingReq)) == 1
    wait(node, started_ms + 4 * TIMEOUT_MS, started_ms + 4 * PROBE_MS)
    assert node.changes() == []
    node.handle_timer(started_ms + 4 * PROBE_MS)
    assert [kind for kind, _ in node.changes()] == ["suspect"]


def test_health_is_bounded_and_comes_back_with_answered_probes() -> None:
    nodes = connected_nodes(1, 2, 3)
    health = nodes[0].membership.health
    health.record_failure(1_000)
    assert health.multiplier == TUNING.health_multiplier_max
    run(nodes, 0, 60_000)
    assert health.multiplier == 1


def test_a_member_of_another_zone_is_given_more_time() -> None:
    node = SwimNode(member(1, zone="a"), member(2, zone="b"), member(3, zone="b"))
    for number in (2, 3):
        node.membership.handle_peer_activity(ReplicaId(number), 0)
    _, started_ms = begin_probe(node)
    wait(node, started_ms, started_ms + TUNING.probe_timeout_far_ms)
    assert of_type(node, messages.PingReq) == []
    node.handle_timer(started_ms + TUNING.probe_timeout_far_ms)
    assert len(of_type(node, messages.PingReq)) == 1


def test_probe_during_a_local_stall_raises_no_suspicion() -> None:
    """The missing response proves nothing, and pending nacks are canceled too."""
    node = connected_nodes(1, 2, 3)[0]
    _, started_ms = begin_probe(node)
    node.membership.receive(Address("n3:1"), messages.PingReq(7, ReplicaId(2)), started_ms)
    node.handle_timer(started_ms + 60_000)
    assert node.changes() == []
    assert node.membership.failure_detector.failed_count == 0
    assert of_type(node, messages.Nack) == []
    assert node.membership.health.multiplier == 3


@pytest.mark.parametrize(
    ("count", "was_heard", "probe_count"),
    [(LARGE_CLUSTER + 1, False, NEWCOMER_PROBES), (LARGE_CLUSTER + 1, True, 1), (LARGE_CLUSTER, False, 1)],
    ids=["never heard", "heard", "small cluster"],
)
def test_in_a_large_cluster_a_member_that_was_never_heard_is_probed_several_times(
    count: int, was_heard: bool, probe_count: int
) -> None:
    node = SwimNode(1)
    for number in range(2, count + 1):
        node.table.merge_record(
            messages.MemberRecord(member(number), MemberClaim(member(number).generation)), 0
        )
        if was_heard:
            node.membership.handle_peer_activity(ReplicaId(number), 0)
    probed = []
    for now_ms in range(0, 60_000, 50):
        node.handle_timer(now_ms)
        if node.table.suspects:
            break
        probed += [ping.target for _, ping in node.sent() if isinstance(ping, messages.Ping)]
    assert probed == [*node.table.suspects] * probe_count


@pytest.mark.slow
def test_newcomer_grace_is_granted_once_per_minute() -> None:
    node = SwimNode(1)
    for number in range(2, 200):
        node.table.merge_record(
            messages.MemberRecord(member(number), MemberClaim(member(number).generation)), 0
        )
    first_ms: dict[ReplicaId, int] = {}
    repeated_ms = []
    for now_ms in range(0, 2 * NEWCOMER_GRACE_WINDOW_MS, 50):
        node.handle_timer(now_ms)
        for _, ping in node.sent():
            if (
                not isinstance(ping, messages.Ping)
                or node.table.peers[ping.target].claim.state > MemberState.ALIVE
            ):
                continue
            if first_ms.setdefault(ping.target, now_ms) != now_ms:
                repeated_ms.append(now_ms)
    assert len(first_ms) > 2
    assert sum(at_ms < NEWCOMER_GRACE_WINDOW_MS for at_ms in repeated_ms) == NEWCOMER_PROBES - 1
    assert max(repeated_ms) > NEWCOMER_GRACE_WINDOW_MS


@pytest.mark.parametrize("is_suspected", [False, True], ids=["alive", "suspected in the partition"])
def test_a_member_is_judged_only_once_it_no_longer_awaits_a_link(is_suspected: bool) -> None:
    node = connected_nodes(1, 2)[0]
    if is_suspected:
        node.table.suspect(ReplicaId(2), 0)
        node.changes()
    node.membership.failure_detector.is_awaiting_link = lambda address: address == "n2:1"
    wait(node, 0, 60_000)
    assert node.changes() == []
    assert of_type(node, messages.Ping), "the pings bring its turn forward"
    node.membership.failure_detector.is_awaiting_link = lambda address: False
    wait(node, 60_000, 70_000)
    assert node.changes()[-1] == ("down", 2)
