"""The route of a write between replicas: a batch, a single-key rumor, or anti-entropy."""

from collections.abc import Callable

import pytest
from msgspec import structs

from kvgossip.model.crdt.value import Value
from kvgossip.replica.gossip.pushes import BURST_MS_MAX
from kvgossip.replica.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.interface.results import LeaveResult
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec, messages
from kvgossip.wire.push_kinds import PushKind, push_kind
from tests.replica.gossip.clusters import idle_cluster
from tests.replica.manual_replica import ManualReplica, counter_values, kv, mv, roots, run
from tests.suites import cases

Drops = Callable[[Send], bool]


def is_push_to(node: ManualReplica) -> Drops:
    def drops(send: Send) -> bool:
        push = codec.decode(send.data)
        return send.to == node.address and isinstance(push, messages.RumorPush)

    return drops


def write_many(node: ManualReplica, count: int) -> None:
    node.apply_all([Write(kv(f"{node.address} {n}"), Value(b"1")) for n in range(count)])


def take_down(nodes: list[ManualReplica]) -> None:
    """Partition the last node until the others declare it down."""
    *others, isolated = nodes
    for _ in range(60):
        run(others, 1_000)
        run([isolated], 1_000)
        if all(len(node.replica.peers.membership.live_addresses()) < len(others) for node in others):
            return
    raise AssertionError("it is still live")


# -- delivery confirmations


@cases("count", [2, 3, 5], quick=1, ci=2)
def test_write_that_all_nodes_have_is_not_forwarded(count: int) -> None:
    nodes = idle_cluster(count)
    nodes[0].write(kv("a"), b"1")
    run(nodes, 1_500)
    assert [node.bodies(kv("a")) for node in nodes] == [[b"1"]] * count
    assert counter_values(nodes, "rumors_sent") == [count - 1] + [0] * (count - 1)


def test_receiver_forwards_a_write_one_round_after_its_writer_crashes() -> None:
    n1, n2, n3 = nodes = idle_cluster()
    n1.write(kv("a"), b"1")
    run(nodes, 5, drops=is_push_to(n3))
    run([n2, n3], 90)
    assert (n2.bodies(kv("a")), n3.bodies(kv("a"))) == ([b"1"], [])
    run([n2, n3], 20)
    assert n3.bodies(kv("a")) == [b"1"]


def test_receiver_forwards_the_writes_of_a_busy_writer_that_cannot_reach_one_peer() -> None:
    n1, n2, n3 = nodes = idle_cluster()
    for number in range(25):
        n1.write(kv(f"k{number}"), b"1")
        run(nodes, 50, partitioned=(n1, n3))
    assert n3.bodies(kv("k0")) == [b"1"], "further pushes do not hold it back for ever"
    run(nodes, 110, partitioned=(n1, n3))
    assert n3.replica.status().entry_count == 25
    assert n2.replica.disseminator.suppressed_count == 0


@pytest.mark.parametrize("is_same_list", [True, False])
def test_confirmation_counts_only_for_the_same_member_list(is_same_list: bool) -> None:
    n1, n2, _ = nodes = idle_cluster()
    held: list[messages.RumorConfirmation] = []

    def holds_confirmation(send: Send) -> bool:
        if isinstance(message := codec.decode(send.data), messages.RumorConfirmation):
            held.append(message)
        return message in held

    n1.write(kv("a"), b"1")
    run(nodes, 90, drops=holds_confirmation)
    n2.receive(n1, held[0] if is_same_list else structs.replace(held[0], members=held[0].members ^ 1))
    assert n2.replica.disseminator.suppressed_count == is_same_list


def test_receiver_forwards_a_write_to_a_member_unknown_to_its_writer() -> None:
    n1, n2 = idle_cluster(2)
    n3 = ManualReplica("n3", seeds=("n2",), tuning=n1.tuning, start=3)
    run([n2, n3], 400)
    n1.write(kv("a"), b"1")
    n1.advance(2)
    for send in n1.sends:
        n2.receive_bytes(n1, send.data)
    run([n2, n3], 110)
    assert (n3.bodies(kv("a")), counter_values([n3], "entries_by_rumor")) == ([b"1"], [1])


@cases("pause_ms", [0, 2, 3, 30], quick=1, ci=2)
def test_siblings_of_several_writers_reach_all_without_an_exchange(pause_ms: int) -> None:
    nodes = idle_cluster()
    for node in nodes:
        node.write(mv("a"), node.address.encode())
        run(nodes, pause_ms)
    run(nodes, 300)
    assert [len(node.bodies(mv("a"))) for node in nodes] == [3] * 3
    assert len(roots(nodes)) == 1
    assert counter_values(nodes, "entries_by_exchange") == [0] * 3


@pytest.mark.parametrize("body_bytes", [1, 5_000], ids=["small", "large"])
@pytest.mark.parametrize("changes", [{}, {"fanout": 1}], ids=["batches", "single keys"])
def test_a_write_reaches_the_peer_whose_sibling_was_committed_with_it(changes: dict, body_bytes: int) -> None:
    n1, n2 = nodes = idle_cluster(2, **changes)
    n1.write(mv("a"), b"1")
    n1.advance(2)
    n2.put(kv("in flight"), b"1")
    n2.put(mv("a"), bytes(body_bytes))
    for send in n1.sends:
        n2.receive_bytes(n1, send.data)
    n1.sends = []
    run(nodes, 50)
    assert len(n1.bodies(mv("a"))) == 2


@pytest.mark.parametrize(("is_reachable", "unreplicated_count"), [(True, 0), (False, 1)])
def test_leaving_node_waits_for_its_peers_to_acknowledge_its_writes(
    is_reachable: bool, unreplicated_count: int
) -> None:
    n1, n2, n3 = idle_cluster()
    n1.write(kv("a"), b"1")
    ticket = n1.leave()
    assert ticket not in n1.results
    run([n1, n2, n3] if is_reachable else [n1], 20 if is_reachable else LEAVE_TIMEOUT_MS)
    assert n1.results[ticket] == LeaveResult(notified_count=2, unreplicated_count=unreplicated_count)
    assert n2.bodies(kv("a")) == [b"1"] * is_reachable


@pytest.mark.parametrize(
    ("body_bytes", "zone", "own_fanout"),
    [(300_000, "", 32), (1, "", 1), (1, "far", 1)],
    ids=["large entry", "no ring", "zones without a ring"],
)
def test_writes_unsuitable_for_a_batch_spread_by_key(body_bytes: int, zone: str, own_fanout: int) -> None:
    nodes = idle_cluster(last_zone=zone, own_fanout=own_fanout, rumor_ring=own_fanout > 1)
    sent: list[messages.Message] = []
    nodes[0].write(kv("a"), bytes(body_bytes))
    run(nodes, 500, drops=lambda send: bool(sent.append(codec.decode(send.data))))
    assert PushKind.BATCH not in {
        push_kind(push.sequence) for push in sent if isinstance(push, messages.RumorPush)
    }
    assert counter_values(nodes, "entries_by_rumor") == [0, 1, 1]


# -- missed writes


def test_a_member_that_was_down_gets_each_write_once() -> None:
    n1, n2, _ = nodes = idle_cluster()
    take_down(nodes)
    write_many(n1, 50)
    write_many(n2, 40)
    run([n1, n2], 200)
    run(nodes, 5_000)
    assert len(roots(nodes)) == 1
    assert counter_values(nodes, "entries_by_exchange") == [0, 0, 90]
    assert counter_values(nodes, "rumors_sent") == [50, 40, 0]
    assert not any(each.duplicates for each in nodes[2].replica.status().received.values())


def test_overflow_triggers_anti_entropy_with_a_live_peer() -> None:
    n1, n2 = nodes = idle_cluster(2, rumors_hot_max=10)
    write_many(n1, 11)
    run(nodes, 50)
    assert counter_values([n2], "entries_by_exchange") == [11]


def test_a_held_burst_postpones_anti_entropy_for_a_limited_time() -> None:
    n1, n2 = idle_cluster(2)
    is_delivering = n1.replica.disseminator.is_delivering
    n1.write(kv("a"), b"1")
    assert not is_delivering(n2.address, 1, n1.ms), "a single push is no burst"
    n1.apply_all([Write(kv(f"k{n}"), Value(bytes(2_000))) for n in range(200)])
    assert is_delivering(n2.address, 200, n1.ms)
    assert not is_delivering(n2.address, 1_000, n1.ms), "the peer lacks much more than the burst"
    assert is_delivering(n2.address, 200, n1.ms + BURST_MS_MAX - 1)
    assert not is_delivering(n2.address, 200, n1.ms + BURST_MS_MAX)
