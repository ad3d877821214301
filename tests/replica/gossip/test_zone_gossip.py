"""A write reaches every node once, within and across zones, and later rounds repair what that misses."""

from collections import Counter

import pytest

from kvgossip.config import AUTOMATIC_FANOUT, Mechanism
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.ring import peers_after
from kvgossip.replica.interface.results import LeaveResult
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec, messages
from kvgossip.wire.push_kinds import PushKind, push_kind
from tests.replica.manual_replica import (
    ManualReplica,
    counter_values,
    is_exchange_open,
    kv,
    new_nodes,
    roots,
    run,
    with_tuning,
)
from tests.suites import cases, slow


def cluster(zones: str, fanout: int = 4, **changes: object) -> list[ManualReplica]:
    """Return one converged node for each letter of ``zones``, without periodic anti-entropy."""
    tuning = with_tuning(exchange_interval_ms=600_000, fanout=fanout, **changes)
    nodes = new_nodes(len(zones), tuning=tuning)
    for node, zone in zip(nodes, zones, strict=True):
        node.announce(zone=zone)
    run(nodes, 3_000)
    return nodes


def duplicate_count(nodes: list[ManualReplica]) -> int:
    return sum(received.duplicates for node in nodes for received in node.replica.status().received.values())


def pushes_of(node: ManualReplica) -> dict[Address, messages.RumorPush]:
    """Return the pushes with entries that the node is about to send, by their target."""
    sent = [(send.to, codec.decode(send.data)) for send in node.sends]
    return {to: push for to, push in sent if isinstance(push, messages.RumorPush) and push.entries}


def forwarder_of(writer: ManualReplica, nodes: list[ManualReplica]) -> ManualReplica:
    """Return the target of the writer's pending batch that must pass it on to the only remaining node."""
    by_address = {node.address: node for node in nodes}
    ring = peers_after(writer.address, by_address.keys() - {writer.address})
    [remaining] = set(ring) - pushes_of(writer).keys()
    return by_address[ring[ring.index(remaining) - 1]]


def have(nodes: list[ManualReplica], name: str) -> list[bool]:
    return [bool(node.bodies(kv(name))) for node in nodes]


# -- without faults


@cases(("zones", "fanout"), [("aaaa", 2), ("aabbb", 4), ("a" * 9, 4), ("aaaaaabbbbbbc", 3)], quick=2)
@cases("body_bytes", [1, 20_000], ci=1)
def test_every_node_receives_each_write_once(zones: str, fanout: int, body_bytes: int) -> None:
    nodes = cluster(zones, fanout)
    for writer in nodes:
        before = [sum(counter_values([node], "rumors_sent")) for node in nodes]
        writer.write(kv(writer.address), bytes(body_bytes))
        run(nodes, 10)
        assert all(have(nodes, writer.address))
        sent = [
            sum(counter_values([node], "rumors_sent")) - count
            for node, count in zip(nodes, before, strict=True)
        ]
        assert max(sent) <= fanout + len(set(zones)) - 1
    run(nodes, 1_500)
    inner_count = sum(node.replica.members(node.now)[0].member.is_inner for node in nodes)
    assert duplicate_count(nodes) == inner_count, "an inner node also hands its write to a border node"
    assert sum(counter_values(nodes, "entries_by_exchange")) == 0
    assert sum(counter_values(nodes, "rumors_sent")) == len(nodes) * (len(nodes) - 1) + inner_count


@cases(("zones", "fanout"), [("aaaa", 2), ("aabb", 4), ("a" * 9, 4)], quick=1)
def test_write_that_loses_to_a_concurrent_one_still_reaches_every_node_clock(zones: str, fanout: int) -> None:
    nodes = cluster(zones, fanout)
    dots = [node.write(kv("a"), node.address.encode()).dot for node in nodes]
    run(nodes, 50)
    assert all(node.replica.group_commit.committed_clock.covers(dot) for node in nodes for dot in dots)
    assert len(roots(nodes)) == 1


@cases(("zones", "fanout"), [("aa", 4), ("aaaa", 2), ("aabb", 4)], quick=1)
def test_hot_key_returns_to_batches_after_a_large_version(zones: str, fanout: int) -> None:
    nodes = cluster(zones, fanout)
    dots = [nodes[0].write(kv("a"), bytes(300_000)).dot]
    for _ in range(10):
        run(nodes, 1)
        dots.append(nodes[0].write(kv("a"), b"1").dot)
    run(nodes, 500)
    assert nodes[0].replica.disseminator._batches.peers.sent_count >= 10
    assert all(node.replica.group_commit.committed_clock.covers(dot) for node in nodes for dot in dots)


def test_forwarder_passes_on_a_write_that_it_already_had() -> None:
    nodes = cluster("aaaa", 2)
    nodes[0].write(kv("a"), b"1")
    forwarder = forwarder_of(nodes[0], nodes)
    push = pushes_of(nodes[0])[forwarder.address]
    forwarder.receive(nodes[0], messages.RumorPush(1, push.entries, ()))
    forwarder.commit()
    forwarder.sends = []  # its single-key rumor is lost
    run(nodes, 10)
    assert all(have(nodes, "a"))


@pytest.mark.slow
def test_burst_of_medium_values_waits_for_room_instead_of_spreading_by_key() -> None:
    nodes = cluster("a" * 9, 4)
    for node in nodes:
        node.submit([Write(kv(f"{node.address} {n}"), Value(bytes(10_000))) for n in range(20)])
    run(nodes, 1_500)
    assert len(roots(nodes)) == 1
    assert sum(counter_values(nodes, "transfer_messages_sent")) == duplicate_count(nodes) == 0


@pytest.mark.slow
def test_inner_writers_spread_their_writes_over_their_border() -> None:
    nodes = cluster("a" * 12 + "b", 4)
    inner = [node for node in nodes if node.replica.members(node.now)[0].member.is_inner]
    receivers: Counter[Address] = Counter()
    for writer in inner:
        writer.write(kv(writer.address), b"1")
        receivers.update(send.to for send in writer.sends if getattr(codec.decode(send.data), "relay_to", ()))
    assert receivers.keys() == {node.address for node in nodes[:12] if node not in inner}
    assert receivers.total() == len(inner) == 9


def test_all_copies_are_reported_in_a_zone_with_two_hops() -> None:
    nodes = cluster("aaaa", 2)
    dot = nodes[0].write(kv("a"), b"1").dot
    ticket = nodes[0].replica.find_copies(dot, nodes[0].now, goal=AckGoal(Quorum.ALL), wait_ms=1_000)
    nodes[0].perform_effects()
    run(nodes, 10)
    assert nodes[0].results[ticket].count == 4


def test_leaving_node_hands_its_writes_over_to_every_node() -> None:
    leaving, *others = nodes = cluster("aaaa", 2)
    leaving.write(kv("a"), b"1")
    ticket = leaving.leave()
    run(nodes, 50)
    assert leaving.results[ticket] == LeaveResult(notified_count=3, unreplicated_count=0)
    assert all(have(others, "a"))


# -- an idle link sends at once


@cases("rumor_coalesce_ms", [0, 2], ci=1)
@pytest.mark.parametrize(
    ("zones", "fanout"), [("aa", 4), ("aa", 1), ("ab", 4)], ids=["batch", "single key", "zone"]
)
def test_commit_sends_the_write_unless_a_delay_is_set(
    zones: str, fanout: int, rumor_coalesce_ms: int
) -> None:
    writer, peer = cluster(zones, fanout, rumor_coalesce_ms=rumor_coalesce_ms)
    writer.put(kv("a"), b"1")
    assert not pushes_of(writer), "it is not durable yet"
    writer.commit()
    assert bool(pushes_of(writer)) == (rumor_coalesce_ms == 0)
    writer.advance(2)
    assert list(pushes_of(writer)) == [peer.address]


@pytest.mark.parametrize(
    ("zones", "fanout"), [("aa", 4), ("aa", 1), ("ab", 4)], ids=["batch", "single key", "zone"]
)
def test_busy_node_sends_several_writes_in_one_push(zones: str, fanout: int) -> None:
    writer, peer = nodes = cluster(zones, fanout)
    writer.write(kv("a"), b"1")
    run(nodes, 2)
    for name in "bc":
        writer.write(kv(name), b"1")
        assert not pushes_of(writer)
        writer.advance(1)
    assert [entry.key for entry in pushes_of(writer)[peer.address].entries] == [kv("b"), kv("c")]


# -- faults


def test_write_reaches_the_node_behind_a_forwarder_that_dies_after_its_acknowledgment() -> None:
    nodes = cluster("aaaa", 2)
    nodes[0].write(kv("a"), b"1")
    forwarder = forwarder_of(nodes[0], nodes)
    forwarder.receive(nodes[0], pushes_of(nodes[0])[forwarder.address])
    forwarder.commit()
    [ack] = [message for message in forwarder.take_messages() if isinstance(message, messages.RumorAnswer)]
    nodes[0].receive(forwarder, ack)
    nodes.remove(forwarder)
    run(nodes, 250)
    assert all(have(nodes, "a"))


@pytest.mark.slow
@pytest.mark.parametrize(("zones", "fanout"), [("a" * 6, 3), ("aaaabbbb", 4)])
def test_lost_writes_reach_every_node_clock_past_a_frozen_node(zones: str, fanout: int) -> None:
    nodes = cluster(zones, fanout)
    for frozen in nodes:
        others = [node for node in nodes if node is not frozen]
        dots = [node.write(kv(frozen.address), node.address.encode()).dot for node in others]
        run(others, 3_000, drops=is_exchange_open)
        assert all(
            node.replica.group_commit.committed_clock.covers(dot) for node in others for dot in dots
        ), frozen.address
        frozen.advance(3_000)
        run(nodes, 5_000)


# -- the writer's fan-out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mechanism", "own_fanout", "count", "target_count"),
    [
        ("gossip", AUTOMATIC_FANOUT, 7, 4),
        ("gossip", 32, 7, 6),
        ("gossip", 5, 7, 5),
        slow("gossip", 32, 33, 32),
    ],
)
def test_own_fanout_widens_the_first_round(
    mechanism: str, own_fanout: int, count: int, target_count: int
) -> None:
    nodes = cluster("a" * count, mechanism=Mechanism(mechanism), own_fanout=own_fanout)
    nodes[0].write(kv("a"), b"1")
    assert [push_kind(push.sequence) for push in pushes_of(nodes[0]).values()] == [
        PushKind.BATCH
    ] * target_count
    run(nodes, 10)
    assert all(have(nodes, "a"))
    assert duplicate_count(nodes) == 0
