"""A write reaches every node once, in groups and across zones, and rumors repair what that misses."""

from collections import Counter
from dataclasses import replace

import pytest

from kvgossip.config import AUTOMATIC_FANOUT, BATCHES_SINCE, FEATURES, GROUPS_SINCE, Mechanism
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address
from kvgossip.node.interface.results import LeaveResult
from kvgossip.node.replication.write_acks import AckGoal, Quorum
from kvgossip.node.write_path.operations import Write
from kvgossip.wire import codec, messages
from tests.node.manual_replica import ManualReplica, kv, roots, run, with_tuning


def cluster(zones: str, own_fanout: int, **changes: object) -> list[ManualReplica]:
    """Return one converged node for each letter of ``zones``, without periodic anti-entropy."""
    tuning = with_tuning(exchange_interval_ms=600_000, own_fanout=own_fanout, **changes)
    nodes = [
        ManualReplica(f"n{n}", seeds=("n1",) * (n > 1), tuning=tuning, start=n)
        for n in range(1, len(zones) + 1)
    ]
    for node, zone in zip(nodes, zones, strict=True):
        announce(node, zone=zone)
    run(nodes, 3_000)
    return nodes


def announce(node: ManualReplica, **changes: object) -> None:
    table = node.replica._peers.membership.table
    table.set_local_member(replace(table.local_member, **changes))


def total(nodes: list[ManualReplica], counter: str) -> int:
    for node in nodes:
        node.replica.check_invariants()
    return sum(node.replica.status().counters.get(counter, 0) for node in nodes)


def duplicate_count(nodes: list[ManualReplica]) -> int:
    return sum(received.duplicates for node in nodes for received in node.replica.status().received.values())


def pushes_of(node: ManualReplica) -> dict[Address, messages.RumorPush]:
    """Return the pushes with entries that the node is about to send, by their target."""
    sent = [(send.to, codec.decode(send.data)) for send in node.sends]
    return {to: push for to, push in sent if isinstance(push, messages.RumorPush) and push.entries}


def relays_of(writer: ManualReplica, nodes: list[ManualReplica]) -> list[ManualReplica]:
    pushes = pushes_of(writer)
    return [node for node in nodes if node.address in pushes and pushes[node.address].is_for_relay]


def have(nodes: list[ManualReplica], name: str) -> list[bool]:
    return [bool(node.bodies(kv(name))) for node in nodes]


# -- without faults


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("zones", "own_fanout"), [("aaaa", 2), ("aabb", 32), ("a" * 9, 4), ("aaaaaabbbbbbc", 3)]
)
@pytest.mark.parametrize("body_bytes", [1, 20_000])
def test_every_node_receives_each_write_once(zones: str, own_fanout: int, body_bytes: int) -> None:
    nodes = cluster(zones, own_fanout, mechanism=Mechanism.LOG)
    for writer in nodes:
        before = [total([node], "log_entries_sent") for node in nodes]
        writer.write(kv(writer.address), bytes(body_bytes))
        run(nodes, 10)
        assert all(have(nodes, writer.address))
        sent = [total([node], "log_entries_sent") - count for node, count in zip(nodes, before, strict=True)]
        assert max(sent) <= own_fanout
    run(nodes, 1_500)
    assert duplicate_count(nodes) == total(nodes, "entries_by_exchange") == 0
    assert total(nodes, "rumors_sent") == len(nodes) * (len(set(zones)) - 1)


@pytest.mark.parametrize("body_bytes", [1, 20_000])
def test_gossip_delivers_each_write_once_across_zones(body_bytes: int) -> None:
    nodes = cluster("aabbb", AUTOMATIC_FANOUT)
    for writer in nodes:
        writer.write(kv(writer.address), bytes(body_bytes))
        run(nodes, 10)
        assert all(have(nodes, writer.address))
    run(nodes, 1_500)
    assert duplicate_count(nodes) == total(nodes, "entries_by_exchange") == 0
    assert total(nodes, "log_entries_sent") == 0


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("zones", "own_fanout"), [("aaaa", 2), ("aabb", 32), ("a" * 9, 4)])
@pytest.mark.parametrize("mechanism", ["gossip", "log"])
def test_write_that_loses_to_a_concurrent_one_still_reaches_every_node_clock(
    mechanism: str, zones: str, own_fanout: int
) -> None:
    nodes = cluster(zones, own_fanout, mechanism=Mechanism(mechanism))
    dots = [node.write(kv("a"), node.address.encode()).dot for node in nodes]
    run(nodes, 50)
    assert all(node.replica.clock.covers(dot) for node in nodes for dot in dots)
    assert len(roots(nodes)) == 1


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("zones", "own_fanout"), [("aa", 32), ("aaaa", 2), ("aabb", 32)])
def test_hot_key_returns_to_the_log_after_a_large_version(zones: str, own_fanout: int) -> None:
    nodes = cluster(zones, own_fanout, mechanism=Mechanism.LOG)
    dots = [nodes[0].write(kv("a"), bytes(300_000)).dot]
    for _ in range(10):
        run(nodes, 1)
        dots.append(nodes[0].write(kv("a"), b"1").dot)
    run(nodes, 500)
    assert total(nodes[:1], "log_entries_sent") >= 10
    assert all(node.replica.clock.covers(dot) for node in nodes for dot in dots)


def test_relay_passes_on_a_write_that_it_already_had() -> None:
    nodes = cluster("aaaa", 2, mechanism=Mechanism.LOG)
    nodes[0].write(kv("a"), b"1")
    [relay] = relays_of(nodes[0], nodes)
    push = pushes_of(nodes[0])[relay.address]
    relay.receive(nodes[0], messages.RumorPush(1, push.entries, (), (), messages.REPLAY_MARKER))
    relay.commit()
    run(nodes, 10)
    assert all(have(nodes, "a"))


@pytest.mark.long
def test_burst_of_medium_values_waits_at_the_relays_instead_of_becoming_rumors() -> None:
    nodes = cluster("a" * 9, 4, mechanism=Mechanism.LOG)
    for node in nodes:
        node.replica.write(
            [Write(kv(f"{node.address} {n}"), Value(bytes(10_000))) for n in range(20)], node.now
        )
        node.pump()
    run(nodes, 1_500)
    assert len(roots(nodes)) == 1
    assert total(nodes, "rumors_sent") == duplicate_count(nodes) == 0


@pytest.mark.long
def test_writers_spread_their_pushes_over_the_members_of_a_large_zone() -> None:
    nodes = cluster("a" * 8 + "b" * 8, 32)
    receivers: Counter[Address] = Counter()
    for writer in nodes[:8]:
        writer.write(kv(writer.address), b"1")
        receivers.update(pushes_of(writer).keys() & {node.address for node in nodes[8:]})
    assert receivers.total() == 8
    assert max(receivers.values()) <= 4


@pytest.mark.parametrize("mechanism", ["gossip", "log"])
def test_all_copies_are_reported_in_a_zone_with_groups(mechanism: str) -> None:
    nodes = cluster("aaaa", 2, mechanism=Mechanism(mechanism))
    dot = nodes[0].write(kv("a"), b"1").dot
    ticket = nodes[0].replica.find_copies(dot, nodes[0].now, goal=AckGoal(Quorum.ALL), wait_ms=1_000)
    nodes[0].pump()
    run(nodes, 10)
    assert nodes[0].results[ticket].count == 4


@pytest.mark.parametrize("mechanism", ["gossip", "log"])
def test_leaving_node_hands_its_writes_over_to_every_group(mechanism: str) -> None:
    leaving, *others = nodes = cluster("aaaa", 2, mechanism=Mechanism(mechanism))
    leaving.write(kv("a"), b"1")
    ticket = leaving.replica.leave(leaving.now)
    leaving.pump()
    run(nodes, 50)
    assert leaving.results[ticket] == LeaveResult(notified_count=3, unreplicated_count=0)
    assert all(have(others, "a"))


# -- an idle link sends at once


@pytest.mark.sampled(3)
@pytest.mark.parametrize("rumor_coalesce_ms", [0, 2])
@pytest.mark.parametrize(
    ("zones", "own_fanout"), [("aa", 32), ("aa", 0), ("ab", 32)], ids=["log", "rumor", "zone"]
)
@pytest.mark.parametrize("mechanism", ["gossip", "log"])
def test_commit_sends_the_write_unless_a_delay_is_set(
    mechanism: str, zones: str, own_fanout: int, rumor_coalesce_ms: int
) -> None:
    writer, peer = cluster(
        zones, own_fanout, rumor_coalesce_ms=rumor_coalesce_ms, mechanism=Mechanism(mechanism)
    )
    writer.put(kv("a"), b"1")
    assert not pushes_of(writer), "it is not durable yet"
    writer.commit()
    assert bool(pushes_of(writer)) == (rumor_coalesce_ms == 0)
    writer.advance(2)
    assert list(pushes_of(writer)) == [peer.address]


@pytest.mark.parametrize(
    ("zones", "own_fanout"), [("aa", 32), ("aa", 0), ("ab", 32)], ids=["log", "rumor", "zone"]
)
@pytest.mark.parametrize("mechanism", ["gossip", "log"])
def test_busy_node_sends_several_writes_in_one_push(mechanism: str, zones: str, own_fanout: int) -> None:
    writer, peer = nodes = cluster(zones, own_fanout, mechanism=Mechanism(mechanism))
    writer.write(kv("a"), b"1")
    run(nodes, 2)
    for name in "bc":
        writer.write(kv(name), b"1")
        assert not pushes_of(writer)
        writer.advance(1)
    assert [entry.key for entry in pushes_of(writer)[peer.address].entries] == [kv("b"), kv("c")]


# -- faults


def test_write_reaches_the_group_of_a_relay_that_dies_after_its_acknowledgment() -> None:
    nodes = cluster("aaaa", 2, mechanism=Mechanism.LOG)
    nodes[0].write(kv("a"), b"1")
    [relay] = relays_of(nodes[0], nodes)
    relay.receive(nodes[0], pushes_of(nodes[0])[relay.address])
    relay.commit()
    [ack] = [message for message in relay.take_messages() if isinstance(message, messages.RumorAnswer)]
    nodes[0].receive(relay, ack)
    nodes.remove(relay)
    run(nodes, 250)
    assert all(have(nodes, "a"))


@pytest.mark.long
@pytest.mark.parametrize(("zones", "own_fanout"), [("a" * 6, 3), ("aaaabbbb", 32)])
@pytest.mark.parametrize("mechanism", ["gossip", "log"])
def test_lost_writes_reach_every_node_clock_past_a_frozen_node(
    mechanism: str, zones: str, own_fanout: int
) -> None:
    nodes = cluster(zones, own_fanout, mechanism=Mechanism(mechanism))
    for frozen in nodes:
        others = [node for node in nodes if node is not frozen]
        dots = [node.write(kv(frozen.address), node.address.encode()).dot for node in others]
        run(others, 3_000, drops=lambda send: isinstance(codec.decode(send.data), messages.ExchangeOpen))
        assert all(node.replica.clock.covers(dot) for node in others for dot in dots), frozen.address
        frozen.advance(3_000)
        run(nodes, 5_000)


def test_silent_relay_is_replaced_until_it_responds_again() -> None:
    writer = (nodes := cluster("aaaa", 2, mechanism=Mechanism.LOG))[0]
    writer.write(kv("a"), b"1")
    [relay] = relays_of(writer, nodes)
    others = [node for node in nodes if node is not relay]
    run(others, 1_100)
    writer.write(kv("b"), b"1")
    assert relays_of(writer, nodes) not in ([], [relay])
    run(others, 10)
    assert all(have(others, "b"))
    run(nodes, 3_000)
    writer.write(kv("c"), b"1")
    assert relays_of(writer, nodes) == [relay]
    assert all(have(nodes, "a") + have(nodes, "b"))


@pytest.mark.long
def test_a_member_that_is_down_changes_no_group() -> None:
    # Seven members form three groups, and six would form two.
    *others, _ = nodes = cluster("a" * 7, 4, mechanism=Mechanism.LOG)

    def relay_counts() -> list[int]:
        counts = []
        for node in others:
            node.write(kv("a"), b"1")
            counts.append(len(relays_of(node, nodes)))
            run(others, 20)
        return counts

    assert relay_counts() == [2] * 6
    run(others, 30_000)
    assert len(others[0].replica._peers.membership.live_addresses()) == 5
    before = duplicate_count(others)
    assert relay_counts() == [2] * 6
    run(others, 1_500)
    assert duplicate_count(others) == before


# -- where groups are not used


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("zones", "own_fanout", "changes"),
    [("aaaaa", 2, {}), ("aaaa", 1, {}), ("aaaa", 2, {"mechanism": Mechanism.RUMORS})],
    ids=["too large for two hops", "own_fanout 1", "rumors only"],
)
def test_writes_are_rumors(zones: str, own_fanout: int, changes: dict) -> None:
    nodes = cluster(zones, own_fanout, **{"mechanism": Mechanism.LOG, **changes})
    nodes[0].write(kv("a"), b"1")
    run(nodes, 500)
    assert all(have(nodes, "a"))
    assert total(nodes, "log_entries_sent") == 0


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("zones", "own_fanout"), [("aaaa", 2), ("aaab", 32)])
def test_zone_uses_rumors_until_its_last_member_is_upgraded(zones: str, own_fanout: int) -> None:
    nodes = cluster(zones, own_fanout, mechanism=Mechanism.LOG)
    for features, log_entry_count in ((GROUPS_SINCE - 1, 0), (FEATURES, zones.count("a") - 1)):
        announce(nodes[1], features=features)
        run(nodes, 2_000)
        nodes[0].write(kv(f"k{features}"), b"1")
        run(nodes, 500)
        assert all(have(nodes, f"k{features}"))
        assert total(nodes, "log_entries_sent") == log_entry_count


def test_gossiping_nodes_use_the_log_only_while_their_zone_has_an_older_member() -> None:
    nodes = cluster("aaa", AUTOMATIC_FANOUT)
    for features, counter in ((BATCHES_SINCE - 1, "log_entries_sent"), (FEATURES, "rumors_sent")):
        announce(nodes[1], features=features)
        run(nodes, 2_000)
        nodes[0].write(kv(counter), b"1")
        run(nodes, 10)
        assert all(have(nodes, counter))
        assert total(nodes[:1], counter) == 2
