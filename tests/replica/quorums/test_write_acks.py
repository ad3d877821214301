"""Write acknowledgments: each member confirms a write only once it is on its own disk."""

from random import Random

import pytest

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.replica.gossip.ring import is_in_arc, ring_point
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.quorums.write_acks import PUSH_WAIT_MS, SPARE_COUNT, AckGoal, Quorum
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec, messages
from kvgossip.wire.messages import RumorPush
from tests.replica.manual_replica import ManualReplica, carries_data, is_a, is_gossip, kv, run
from tests.replica.quorums.requests import query_acks, report_of


def cluster(count: int) -> list[ManualReplica]:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(count)]
    run(nodes, 2_000)
    return nodes


@pytest.mark.slow
def test_query_waits_until_enough_members_have_the_write_on_disk() -> None:
    nodes = cluster(3)
    written = nodes[0].write(kv("a"), b"1")
    tickets = [
        query_acks(nodes[0], written.dot, goal)
        for goal in (AckGoal(2), AckGoal(Quorum.MAJORITY), AckGoal(Quorum.ALL))
    ]
    assert not nodes[0].results.keys() & set(tickets)
    run(nodes, 100)
    reports = [report_of(nodes[0], ticket) for ticket in tickets]
    assert [report.is_goal_reached for report in reports] == [True] * 3
    assert reports[2].count == 3
    assert [member.name for member in reports[0].members] == ["n0", "n1", "n2"]


def test_a_copy_that_takes_over_the_id_of_the_writer_is_no_second_member() -> None:
    writer, *_ = cluster(3)
    written, old_id = writer.write(kv("a"), b"1"), writer.replica.status().replica
    ticket = query_acks(writer, written.dot, AckGoal(Quorum.MAJORITY), wait_ms=3_000)
    copy = ManualReplica("copy", store=writer.store.copy(), seeds=["n0"], start=7)
    run([writer, copy], 3_100)
    assert copy.replica.status().replica == old_id != writer.replica.status().replica
    assert not report_of(writer, ticket).is_goal_reached


def test_a_member_that_has_received_a_write_and_not_stored_it_does_not_count() -> None:
    n1, other = nodes = cluster(2)
    written = n1.write(kv("a"), b"1")
    ticket = query_acks(n1, written.dot, AckGoal(2))
    for _ in range(10):
        n1.advance(1)
        n1.commit()
        sends, n1.sends = n1.sends, []
        for send in sends:
            other.receive_bytes(n1, send.data)
    assert other.commits, "the write is on its way to the disk"
    other.deliver_to(n1)
    assert ticket not in n1.results
    other.commit()
    other.deliver_to(n1)
    assert report_of(n1, ticket).count == 2
    assert len(nodes) == 2


def test_query_times_out_without_counting_a_partitioned_member() -> None:
    nodes = cluster(3)
    unreachable = nodes[2].address
    written = nodes[0].write(kv("a"), b"1")
    ticket = query_acks(nodes[0], written.dot, AckGoal(Quorum.ALL), wait_ms=700)

    def is_partitioned(send: Send) -> bool:
        return send.to == unreachable

    run(nodes, 699, drops=is_partitioned)
    assert ticket not in nodes[0].results
    run(nodes, 2, drops=is_partitioned)
    report = report_of(nodes[0], ticket)
    assert (report.is_goal_reached, report.count) == (False, 2)
    assert [member.has_write for member in report.members] == [True, True, None]


def test_query_without_a_goal_reports_members_that_are_missing_the_write() -> None:
    nodes = cluster(3)
    written = nodes[0].write(kv("a"), b"1")

    def is_rumor(send: Send) -> bool:
        return isinstance(codec.decode(send.data), messages.RumorPush)

    ticket = query_acks(nodes[1], written.dot)
    run(nodes, 5, drops=is_rumor)
    report = report_of(nodes[1], ticket)
    assert {member.name: member.has_write for member in report.members} == {
        "n0": True,
        "n1": False,
        "n2": False,
    }
    assert report.members[0].name == "n1", "the node that was asked comes first"


def test_unreachable_goal_fails_immediately() -> None:
    nodes = cluster(2)
    written = nodes[0].write(kv("a"), b"1")
    for goal in (AckGoal(3), AckGoal(1, "nowhere")):
        assert not report_of(nodes[0], query_acks(nodes[0], written.dot, goal)).is_goal_reached


@pytest.mark.slow
def test_large_cluster_queries_a_subset_that_is_large_enough_for_the_goal() -> None:
    nodes = cluster(SPARE_COUNT + 8)
    n1 = nodes[0]
    requests: list[Send] = []

    def record(send: Send) -> bool:
        if isinstance(codec.decode(send.data), messages.WriteAsk):
            requests.append(send)
        return False

    written = n1.write(kv("a"), b"1")
    run(nodes, 50)
    query_acks(n1, written.dot, AckGoal(2))
    run(nodes, 50, drops=record)
    assert len(requests) == 1 + SPARE_COUNT
    written = n1.write(kv("a"), b"2")
    ticket = query_acks(n1, written.dot, AckGoal(Quorum.ALL), wait_ms=5_000)
    run(nodes, 50, drops=record)
    assert report_of(n1, ticket).count == len(nodes)
    asked = len(requests)
    ticket = query_acks(n1, written.dot, AckGoal(2), wait_ms=5_000)
    run(nodes, 50, drops=lambda send: record(send) or isinstance(codec.decode(send.data), messages.WriteAsk))
    assert len(requests) - asked == 1 + SPARE_COUNT
    run(nodes, 500, drops=record)
    assert len(requests) - asked == 1 + SPARE_COUNT + len(nodes) - 1, "the retry goes to all"
    assert report_of(n1, ticket).is_goal_reached


is_request = is_a(messages.WriteAsk)


def test_acknowledgments_of_a_batch_count_as_copies_without_a_request() -> None:
    nodes = cluster(3)
    ticket = query_acks(nodes[0], nodes[0].write(kv("a"), b"1").dot, AckGoal(Quorum.ALL))
    assert not any(map(is_request, nodes[0].sends))
    run(nodes, 5, drops=is_request)
    assert report_of(nodes[0], ticket).count == 3


def test_peer_to_which_a_logged_write_was_not_new_is_asked() -> None:
    n1, n2 = nodes = cluster(2)
    ticket = query_acks(n1, n1.write(kv("a"), b"1").dot, AckGoal(2))
    [push] = [message for message in n1.take_messages() if isinstance(message, RumorPush)]
    n1.receive(n2, messages.RumorAnswer(push.sequence, b"\0"))  # as if it had rejected the entry
    assert any(map(is_request, n1.sends))
    run(nodes, 20)
    assert ticket not in n1.results


def test_members_are_asked_if_a_batch_stays_unacknowledged() -> None:
    n1, _, _ = nodes = cluster(3)
    ticket = query_acks(n1, n1.write(kv("a"), b"1").dot, AckGoal(2))
    run(nodes, PUSH_WAIT_MS + 5, drops=is_a(messages.RumorAnswer))
    assert report_of(n1, ticket).is_goal_reached


def test_write_on_a_single_node_has_one_copy() -> None:
    node = ManualReplica()
    written = node.write(kv("a"), b"1")
    assert report_of(node, query_acks(node, written.dot, AckGoal(Quorum.ALL))).count == 1
    assert not report_of(node, query_acks(node, written.dot, AckGoal(2))).is_goal_reached


def test_member_that_recovers_during_the_wait_is_queried() -> None:
    nodes = cluster(2)
    late = ManualReplica("n2", seeds=["n0"])
    late.ms = nodes[0].ms
    run([*nodes, late], 2_000)
    run(nodes, 20_000, drops=lambda send: send.to == late.address)
    written = nodes[0].write(kv("a"), b"1")
    ticket = query_acks(nodes[0], written.dot, AckGoal(Quorum.ALL), wait_ms=20_000)
    run(nodes, 1_000, drops=lambda send: send.to == late.address)
    assert ticket not in nodes[0].results
    late.ms = nodes[0].ms
    run([*nodes, late], 15_000)
    assert report_of(nodes[0], ticket).count == 3


def test_query_ids_are_not_reused_after_a_restart() -> None:
    n1, other = nodes = cluster(2)
    first = query_acks(n1, Dot(n1.replica.group_commit.writer.id, 1 << 60), AckGoal(2), wait_ms=60_000)
    [number] = n1.replica.write_acks._queries
    run(nodes, 10)
    restarted = n1.crash_and_restart(start=2)
    run([restarted, other], 2_000)
    query_acks(restarted, Dot(restarted.replica.group_commit.writer.id, 1 << 60), AckGoal(2), wait_ms=60_000)
    assert number not in restarted.replica.write_acks._queries
    assert first not in n1.results


def test_relative_goals_fail_before_the_node_has_found_its_cluster() -> None:
    node = ManualReplica(seeds=["n9"])
    written = node.write(kv("a"), b"1")
    assert not report_of(node, query_acks(node, written.dot, AckGoal(Quorum.ALL))).is_goal_reached
    assert not report_of(node, query_acks(node, written.dot, AckGoal(Quorum.MAJORITY))).is_goal_reached
    assert report_of(node, query_acks(node, written.dot, AckGoal(1))).is_goal_reached


@pytest.mark.parametrize("goal", [AckGoal(Quorum.ALL), None])
def test_only_a_query_with_a_goal_skips_the_batching_delay(goal: AckGoal | None) -> None:
    writer = cluster(3)[0]
    pace = writer.replica.disseminator._origin._pacer
    pace.pause_ends_ms = writer.now.monotonic_ms + 80
    query_acks(writer, writer.write(kv("a"), b"1").dot, goal)
    writer.advance(10)
    is_pushed = any(isinstance(message, RumorPush) for message in writer.take_messages())
    assert is_pushed == (goal is not None)


def test_a_member_that_lacks_an_earlier_write_of_a_range_does_not_count() -> None:
    n1, other = nodes = cluster(2)
    first, last = n1.write(kv("a"), b"1").dot, n1.write(kv("b"), b"2").dot
    run(nodes, 100)
    intervals = other.replica.group_commit.committed_clock.ranges
    all_intervals, intervals[last.writer] = intervals[last.writer], ((last.counter, last.counter),)
    tickets = [
        query_acks(n1, last, goal, wait_ms=20)
        for goal in (AckGoal(2), AckGoal(2, first_counter=first.counter))
    ]
    run(nodes, 50)
    assert [report_of(n1, ticket).count for ticket in tickets] == [2, 1]
    intervals[last.writer] = all_intervals
    ticket = query_acks(n1, last, AckGoal(2, first_counter=first.counter))
    run(nodes, 50)
    assert report_of(n1, ticket).count == 2


# -- the writes of one commit share a query

MAJORITY = AckGoal(Quorum.MAJORITY)


def write_together(node: ManualReplica, *bodies: bytes | None) -> list[Dot]:
    writes = [Write(kv(f"k{n}"), None if body is None else Value(body)) for n, body in enumerate(bodies)]
    return [outcome.dot for outcome in node.apply_all(writes)]


def requests_in(sends: list[Send]) -> list[messages.Message]:
    decoded = [codec.decode(send.data) for send in sends]
    return [message for message in decoded if isinstance(message, messages.WriteAsk | messages.RangeAsk)]


def test_late_acknowledgments_cost_one_request_per_peer_and_commit() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(3)]
    run(nodes, 2_000)
    dots, sent = write_together(nodes[0], *[b"1"] * 20), []
    tickets = [query_acks(nodes[0], dot, MAJORITY, wait_ms=10_000) for dot in dots]
    run(nodes, 300, drops=lambda send: sent.append(send) or is_gossip(send))
    assert (len(requests_in(sent)), nodes[0].results.keys() & set(tickets)) == (2, set())
    run(nodes, 3_000)
    reports = [report_of(nodes[0], ticket) for ticket in tickets]
    assert [(report.dot, report.is_goal_reached) for report in reports] == [(dot, True) for dot in dots]


def test_each_push_of_a_commit_confirms_only_its_own_writes() -> None:
    n1, n2 = cluster(2)
    tickets = [query_acks(n1, dot, MAJORITY) for dot in write_together(n1, b"1", b"2", b"3")]
    [push] = [message for message in n1.take_messages() if isinstance(message, RumorPush)]
    for end, was_new, finished in (
        (push.sequence, b"\1", [False, False, True]),
        (push.sequence - 1, b"\0\1", [False, True, True]),
    ):
        n1.receive(n2, messages.RumorAnswer(end, was_new))
        assert [ticket in n1.results for ticket in tickets] == finished
    n2.receive(n1, push)
    run([n1, n2], 50)
    assert [report_of(n1, ticket).count for ticket in tickets] == [2, 2, 2]


def test_parts_of_different_peers_add_up_for_each_write() -> None:
    n1, n2, n3 = nodes = cluster(3)
    tickets = [query_acks(n1, dot, AckGoal(Quorum.ALL)) for dot in write_together(n1, b"1", b"2", b"3")]
    push = next(message for message in n1.take_messages() if isinstance(message, RumorPush))
    n2.receive(n1, RumorPush(1, push.entries[:2], ()))
    n3.receive(n1, RumorPush(1, push.entries[1:], ()))
    run(nodes, 300, drops=carries_data)
    assert [ticket in n1.results for ticket in tickets] == [False, True, False]
    n2.receive(n1, RumorPush(2, push.entries[2:], ()))
    for _ in range(10):
        run(nodes, 1, drops=carries_data)
    assert [ticket in n1.results for ticket in tickets] == [False, True, True]
    run(nodes, 1_000, drops=carries_data)
    assert [report_of(n1, ticket).count for ticket in tickets] == [2, 3, 3]


def test_write_is_confirmed_in_time_although_a_peer_lacks_another_of_its_commit() -> None:
    n1, n2 = nodes = cluster(2)
    tickets = [query_acks(n1, dot, MAJORITY) for dot in write_together(n1, b"1", b"2")]
    [push] = [message for message in n1.take_messages() if isinstance(message, RumorPush)]
    n2.receive(n1, RumorPush(1, push.entries[:1], ()))
    run(nodes, 1_001, drops=carries_data)
    assert [report_of(n1, ticket).is_goal_reached for ticket in tickets] == [True, False]


def test_writes_that_share_a_query_keep_their_own_goals_and_time_limits() -> None:
    n1, _, cut_off = nodes = cluster(3)
    dots = write_together(n1, b"1", b"2", b"3")
    terms = ((AckGoal(Quorum.ALL), 2_000), (AckGoal(Quorum.ALL), 200), (MAJORITY, 200))
    tickets = [query_acks(n1, dot, *each) for dot, each in zip(dots, terms, strict=True)]
    for duration_ms, finished in ((199, [False, False, True]), (2, [False, True, True]), (1_800, [True] * 3)):
        run(nodes, duration_ms, drops=lambda send: send.to == cut_off.address)
        assert [ticket in n1.results for ticket in tickets] == finished
    reports = [report_of(n1, ticket) for ticket in tickets]
    assert [(report.is_goal_reached, report.count) for report in reports] == [
        (False, 2),
        (False, 2),
        (True, 2),
    ]


def test_small_write_does_not_wait_for_a_large_one_of_its_commit() -> None:
    n1, _ = nodes = cluster(2)
    small, _ = write_together(n1, b"1", bytes(500_000))
    ticket = query_acks(n1, small, MAJORITY)
    run(nodes, 20, drops=is_a(messages.Chunk))
    assert report_of(n1, ticket).is_goal_reached


def test_write_does_not_wait_for_a_frozen_target_if_other_members_can_confirm_it() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"], tuning=Tuning(fanout=2)) for i in range(4)]
    run(nodes, 2_000)
    writer = nodes[0]
    written = writer.write(kv("a"), b"1")
    pushes = {send.to: codec.decode(send.data) for send in writer.sends}
    [last] = [node.address for node in nodes[1:] if node.address not in pushes]
    [leaf] = [
        to
        for to, push in pushes.items()
        if not is_in_arc(ring_point(last), start=ring_point(to), end=push.arc_end)
    ]
    ticket = query_acks(writer, written.dot, AckGoal(Quorum.MAJORITY))
    run([node for node in nodes if node.address != leaf], PUSH_WAIT_MS // 2)
    assert report_of(writer, ticket).is_goal_reached


@pytest.mark.parametrize("waiting_max", [0, 10])
def test_peer_reports_its_part_even_without_room_and_soon_forgets_the_request(monkeypatch, waiting_max):
    monkeypatch.setattr("kvgossip.replica.quorums.ack_responder.WAITING_MAX", waiting_max)
    n1, n2 = nodes = cluster(2)
    ticket = query_acks(n1, write_together(n1, b"1", b"2")[0], MAJORITY, wait_ms=60_000)
    [push] = [message for message in n1.take_messages() if isinstance(message, RumorPush)]
    n2.receive(n1, RumorPush(1, push.entries[:1], ()))
    run(nodes, 2_000, drops=carries_data)
    assert report_of(n1, ticket).is_goal_reached
    assert not n2.replica.write_acks.responder.waiting


@pytest.mark.parametrize("seed", range(12))
def test_each_write_finishes_exactly_when_enough_peers_have_confirmed_it(seed: int) -> None:
    """Acknowledgments of pushes and reported parts come in any order, and may confirm nothing."""
    rng = Random(seed)
    n1, *peers = cluster(3)
    dots = write_together(n1, *[b"v"] * 6)
    goal = rng.choice((MAJORITY, AckGoal(Quorum.ALL)))
    tickets = [query_acks(n1, dot, goal) for dot in dots]
    push = next(message for message in n1.take_messages() if isinstance(message, RumorPush))
    confirmed = {dot: set() for dot in dots}
    query_id = None
    for step in range(12):
        peer, first = rng.choice(peers), rng.randrange(len(dots))
        was_new = bytes(step > 0 and rng.random() < 0.7 for _ in range(rng.randint(1, len(dots) - first)))
        part = [dot for dot, is_new in zip(dots[first:], was_new, strict=False) if is_new]
        if step == 0 and seed % 2:  # the query keeps relying on the pushes until a write is not new
            was_new, part = b"\1", [dots[first]]
        if query_id is None:
            n1.receive(peer, messages.RumorAnswer(push.sequence - len(dots) + first + len(was_new), was_new))
            asks = [message for message in n1.take_messages() if isinstance(message, messages.RangeAsk)]
            query_id = asks[0].number if asks else None
        else:
            n1.receive(peer, messages.WriteTold(query_id, False, encode_clock(NodeClock().with_dots(part))))
        for dot in part:
            confirmed[dot].add(peer.address)
        required = goal.required_count(3) - 1
        assert [ticket in n1.results for ticket in tickets] == [len(confirmed[d]) >= required for d in dots]
        n1.replica.check_invariants()


@pytest.mark.parametrize("change", ["join", "leave"])
def test_a_confirmed_majority_is_reported_among_the_members_at_the_start(change: str) -> None:
    writer, early, late, _, _ = cluster(5)
    ticket = query_acks(writer, writer.write(kv("a"), b"1").dot, AckGoal(Quorum.MAJORITY), 5_000)
    run([writer, early], 600)
    if change == "join":
        newcomer = ManualReplica("n5", seeds=["n0"], ms=writer.ms)
        run([writer, newcomer], 50)
        assert len(writer.replica.members(writer.now)) == 6
    else:
        early.leave()
        run([writer, early], 500)
        assert "left" in [status.state for status in writer.replica.members(writer.now)]
    assert ticket not in writer.results
    run([writer, late], 3_000)
    report = report_of(writer, ticket)
    assert (report.is_goal_reached, report.count, len(report.members)) == (True, 3, 5)
