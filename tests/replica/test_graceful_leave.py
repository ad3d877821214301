"""A leaving node hands over its writes, notifies its peers, and is alive again as soon as it returns."""

import pytest

from kvgossip.replica.graceful_leave import GRACE_MS, LEAVE_TIMEOUT_MS, SILENT_PEER_MS
from kvgossip.replica.interface.results import LeaveResult
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import ManualReplica, kv, run, start_cluster, states


def pair() -> tuple[ManualReplica, ManualReplica]:
    n1, n2 = start_cluster(2, start=1)
    assert states(n1)["n2"] == states(n2)["n1"] == "alive"
    return n1, n2


def leave(node: ManualReplica, others: list[ManualReplica], *, within_ms: int) -> LeaveResult:
    ticket = node.leave()
    for _ in range(within_ms):
        if ticket in node.results:
            break
        run([node, *others], 1)
    result = node.results[ticket]
    assert isinstance(result, LeaveResult)
    return result


def test_leaving_node_hands_over_its_writes_before_announcing() -> None:
    n1, n2 = pair()
    for number in range(50):
        n2.put(kv(f"k{number}"), b"v")
    n2.commit()
    result = leave(n2, [n1], within_ms=100)
    assert result == LeaveResult(notified_count=1, unreplicated_count=0)
    run([n1, n2], 2)
    assert n1.bodies(kv("k49")) == [b"v"]
    assert states(n1)["n2"] == "left"


def test_single_node_leaves_immediately() -> None:
    node = ManualReplica("n1")
    node.write(kv("a"), b"1")
    assert leave(node, [], within_ms=1) == LeaveResult(notified_count=0, unreplicated_count=0)


def test_node_with_silent_peers_leaves_after_the_timeout() -> None:
    _, n2 = pair()
    n2.write(kv("a"), b"1")
    ticket = n2.replica.leave(n2.now)
    n2.advance(LEAVE_TIMEOUT_MS - 10)
    assert ticket not in n2.results
    n2.advance(20)
    assert n2.results[ticket] == LeaveResult(notified_count=1, unreplicated_count=1)


def write_orders(node: ManualReplica) -> None:
    for number in range(20):
        node.write(kv(f"order/{number}"), b"v")


def start_leaving(*nodes: ManualReplica) -> None:
    for node in nodes:
        node.leave()


def unreplicated_count(node: ManualReplica) -> int | None:
    """Return the count from the leave result, or None if ``node`` has not left yet."""
    return next((r.unreplicated_count for r in node.results.values() if isinstance(r, LeaveResult)), None)


def test_leaving_node_waits_until_every_live_peer_has_its_writes() -> None:
    n1, n2, n3 = start_cluster(3)
    write_orders(n1)
    n1.leave()
    run([n1, n2, n3], 300, drops=lambda send: send.to == n3.address)
    assert n2.store.tree.root.row_count == 20
    assert unreplicated_count(n1) is None
    run([n1, n2, n3], 1_000)
    assert unreplicated_count(n1) == 0
    assert n3.store.tree.root.row_count == 20


def test_silent_third_node_does_not_use_up_the_timeout() -> None:
    n1, n2, _ = start_cluster(3)
    write_orders(n1)
    assert leave(n1, [n2], within_ms=SILENT_PEER_MS + 300).unreplicated_count == 0


def test_two_leaving_nodes_wait_for_a_paused_remaining_node() -> None:
    n1, n2, n3 = start_cluster(3)
    write_orders(n2)
    run([n2, n3], 100)
    start_leaving(n2, n3)
    run([n2, n3], 3_000)
    assert unreplicated_count(n2) is unreplicated_count(n3) is None
    run([n1, n2, n3], 1_500)
    assert unreplicated_count(n2) == unreplicated_count(n3) == 0
    assert n1.store.tree.root.row_count == 20


@pytest.mark.slow
def test_writes_inherited_from_a_departed_node_are_handed_over_or_counted() -> None:
    n1, n2, n3 = start_cluster(3)
    n1.write(kv("old"), b"v")
    run([n1, n2, n3], 60_000)
    write_orders(n2)
    assert leave(n2, [n3], within_ms=SILENT_PEER_MS + 300).unreplicated_count == 0
    run([n3], 20_000)
    assert leave(n3, [], within_ms=LEAVE_TIMEOUT_MS).unreplicated_count == 20


def test_writes_no_longer_gossiped_are_handed_over_by_anti_entropy() -> None:
    n1, n2 = pair()
    write_orders(n2)
    restarted = n2.crash_and_restart(start=2)
    assert leave(restarted, [n1], within_ms=LEAVE_TIMEOUT_MS).unreplicated_count == 0
    assert n1.store.tree.root.row_count == 20


def test_a_whole_cluster_stops_at_once_and_reports_nothing() -> None:
    nodes = start_cluster(3)
    write_orders(nodes[1])
    start_leaving(*nodes)
    run([*nodes], 20)
    assert [unreplicated_count(node) for node in nodes] == [0, 0, 0]
    assert [node.store.tree.root.row_count for node in nodes] == [20, 20, 20]


def test_node_waits_only_briefly_for_a_silent_peer_that_is_in_sync() -> None:
    n1, n2 = pair()
    write_orders(n2)
    run([n1, n2], 30_000)
    assert leave(n2, [], within_ms=GRACE_MS + 300).unreplicated_count == 0


@pytest.mark.parametrize("is_committed", [False, True], ids=["the peer crashes", "the peer commits it"])
def test_clock_sent_to_a_peer_counts_only_after_the_peer_commits_it(is_committed: bool) -> None:
    """Overwritten writes are in no row, so only the clock hands them over."""
    n1, n2 = pair()
    for number in range(4):
        n1.write(kv("a"), b"%d" % number)
    n1 = n1.crash_and_restart(start=2)
    for _ in range(3_000):
        run([n1, n2], 1)
        if any(isinstance(codec.decode(send.data), messages.ClockShared) for send in n2.sends):
            break
    for send in n2.sends:
        n1.receive_bytes(n2, send.data)
    assert n2.bodies(kv("a")) == [b"3"]
    assert n2.commits, "the peer has answered before the clock is on its disk"
    if is_committed:
        run([n1, n2], 30_000)
    assert leave(n1, [], within_ms=LEAVE_TIMEOUT_MS).unreplicated_count == (0 if is_committed else 4)


@pytest.mark.parametrize("is_rejected", [True, False], ids=["nothing listens", "it is silent"])
def test_a_node_that_has_never_reached_its_seed_counts_its_writes(is_rejected: bool) -> None:
    n2 = ManualReplica("n2", seeds=["n1"])
    run([n2], 2_000)
    write_orders(n2)
    n2.leave()
    if is_rejected:
        n2.replica.handle_send_failed(ManualReplica("n1").address, n2.now)
        n2.perform_effects()
    assert (unreplicated_count(n2) is not None) is is_rejected
    run([n2], LEAVE_TIMEOUT_MS)
    assert unreplicated_count(n2) == 20


def test_knowing_only_departed_members_does_not_imply_a_cluster_shutdown() -> None:
    """The record of its seed is in a later part of a long member table."""
    n1, gone = pair()
    leave(gone, [n1], within_ms=100)
    run([n1, gone], 2)
    record = n1.replica.peers.membership.table.record_of(gone.replica.status().replica)
    assert record is not None
    new = ManualReplica("n3", seeds=["n1"], start=3)
    run([new], 2_000)
    write_orders(new)
    new.replica.peers.membership.table.merge_record(record, new.ms)
    assert leave(new, [], within_ms=LEAVE_TIMEOUT_MS).unreplicated_count == 20


def test_exchange_of_a_departed_node_does_not_block_the_next_handover() -> None:
    n1, n2, n3 = start_cluster(3)
    n1.write(kv("old"), b"v")
    run([n1, n2, n3], 1_000)
    n1.receive(n2, messages.ExchangeOpen(7, 7, 1, 5, 1, n1.replica.horizon_state.effective.id))
    assert n1.replica.exchanges._responder.sessions.is_receiving(n1.ms)
    leave(n2, [n1], within_ms=100)
    run([n1, n2], 2)
    write_orders(n3)
    n3 = n3.crash_and_restart(start=4)
    assert leave(n3, [n1], within_ms=1_500).unreplicated_count == 0


def test_a_crash_is_not_a_leave() -> None:
    n1, _ = pair()
    run([n1], 10_000)
    assert states(n1)["n2"] == "down"


def test_a_node_that_comes_back_after_a_leave_is_alive_at_once() -> None:
    n1, n2 = pair()
    leave(n2, [n1], within_ms=100)
    run([n1, n2], 2)
    assert states(n1)["n2"] == "left"
    restarted = n2.crash_and_restart(start=2)
    run([n1, restarted], 100)
    assert states(n1)["n2"] == "alive"
    assert states(restarted)["n1"] == "alive"


def test_the_backlog_lasts_until_an_exchange_shows_that_a_peer_holds_the_writes() -> None:
    n1, n2 = pair()
    write_orders(n2)
    to_hand_over = n2.replica.status().clock
    assert n2.replica.graceful_leave.estimate.count_optimistically(to_hand_over) == 20
    for _ in range(2):
        n2.replica.request_anti_entropy(n2.now)
        run([n1, n2], 1_000)
    assert n2.replica.graceful_leave.estimate.count_optimistically(to_hand_over) == 0


@pytest.mark.parametrize(("seeds", "backlog"), [([], 0), (["n1"], 20)])
def test_a_node_without_members_has_a_backlog_only_if_it_has_seeds(seeds: list[str], backlog: int) -> None:
    n2 = ManualReplica("n2", seeds=seeds)
    run([n2], 2_000)
    write_orders(n2)
    assert n2.replica.graceful_leave.estimate.count_optimistically(n2.replica.status().clock) == backlog
