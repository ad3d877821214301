"""With the mechanism ``rumors``, a ring takes every write and every dot to every node."""

from dataclasses import replace

import pytest

from kvgossip.config import CLOCK_RANGES_MAX, Mechanism, RumorDirection, RumorTargets, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.gossip.batch_peers import REDRAW_MS
from kvgossip.replica.gossip.ring import in_ring_order
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import ExchangeMessage, InlineEntry, RumorPush
from tests.replica.manual_replica import is_a, kv, run, start_cluster
from tests.simulation.experiments.harness import Harness
from tests.suites import cases

RING = Tuning(mechanism=Mechanism.RUMORS, fanout=2, own_fanout=2)


def without_anti_entropy(node_count: int, tuning: Tuning = RING) -> Harness:
    harness = Harness(node_count, 1, tuning)
    harness.network.intercept = lambda _, __, data: (
        None if isinstance(decode(data), ExchangeMessage) else data
    )
    return harness


def first_targets(harness: Harness, name: str) -> list[int]:
    """Write at the first node, and return how far along the ring its first round goes."""
    writer, targets = harness.nodes[0], []
    ring = in_ring_order([node.address for node in harness.nodes])

    def record(source, target, data, _arrival_us) -> None:
        if source == writer.address and isinstance(decode(data), RumorPush):
            targets.append((ring.index(target) - ring.index(source)) % len(ring))

    harness.network.on_frame = record
    harness.write(writer, name)
    harness.run(50)
    harness.network.on_frame = None
    harness.run(REDRAW_MS)
    return sorted(targets)


def test_first_round_goes_to_the_successor_and_to_random_peers() -> None:
    harness = without_anti_entropy(5)
    rounds = [first_targets(harness, f"k{number}") for number in range(12)]
    assert {tuple(targets) for targets in rounds} == {(1, 2), (1, 3), (1, 4)}


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"fanout": 1, "own_fanout": 1},
        {"rumor_targets": RumorTargets.UNIFORM},
        {"rumor_direction": RumorDirection.PUSH_PULL},
        {"rumor_feedback": False},
        {"rumor_coin": True},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_other_variants_stay_purely_random(changes: dict) -> None:
    harness = without_anti_entropy(6, replace(RING, **changes))
    assert any(1 not in first_targets(harness, f"k{number}") for number in range(12))


@pytest.mark.slow
@cases(("node_count", "fanout"), [(5, 2), (12, 2), (12, 3), (20, 4)], ci=2)
def test_writes_reach_all_nodes_quickly_with_few_duplicates(node_count: int, fanout: int) -> None:
    harness = without_anti_entropy(node_count, replace(RING, fanout=fanout, own_fanout=fanout))
    write_count = 40
    for number in range(write_count):
        key = harness.write(harness.nodes[number % node_count], f"k{number}")
        harness.run(50)
        assert all(harness.has_key(node, key) for node in harness.nodes)
    harness.run(1_000)
    assert harness.count("rumors_sent") / write_count / (node_count - 1) - 1 <= fanout + 0.7


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [10, 5_000], ids=["inline", "offered"])
def test_dots_of_losing_writes_reach_every_node_clock(value_bytes: int) -> None:
    harness = without_anti_entropy(5)
    for number in range(10):
        for node in harness.nodes[number % 3 :: 2]:
            value = Value(b"%d %s" % (number, node.name.encode()) + bytes(value_bytes))
            harness.cluster.requests.write(node, kv("k"), value, None, lambda _: None)
        harness.run(3)
    harness.run(300)
    assert not any(
        harness.cluster.oracle.missing(node.running.group_commit.committed_clock) for node in harness.nodes
    )


@pytest.mark.parametrize(("counter", "is_forwarded"), [(2, True), (900, False)], ids=["recorded", "dropped"])
def test_losing_write_is_forwarded_only_if_the_node_clock_has_room_for_it(
    counter: int, is_forwarded: bool
) -> None:
    """A dropped dot would be news at every delivery, and its rumor would never end."""
    nodes = start_cluster(3, seeds=["n1"], tuning=RING)
    node, sender, _ = nodes

    def push(counters) -> None:
        entries = [LwwRegister(Dot(ReplicaId(7), each), 1, Value(b"old")) for each in counters]
        node.receive(
            sender, RumorPush(1, tuple(InlineEntry(kv("k"), encode_entry(each)) for each in entries), ())
        )
        node.commit()

    node.write(kv("k"), b"the winner")
    push([*range(1, 2 * CLOCK_RANGES_MAX, 2), 1_001])
    run(nodes, 1_000, drops=is_a(ExchangeMessage))
    push([counter])
    node.advance(300)
    assert any(isinstance(message, RumorPush) for message in node.take_messages()) == is_forwarded
