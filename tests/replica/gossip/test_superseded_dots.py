"""Gossip adds a write to all node clocks even if the write was overwritten before it spread."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.interface.results import WriteOutcomes
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import messages
from tests.replica.manual_replica import (
    ManualReplica,
    inline_entry,
    is_exchange_open,
    kv,
    mv,
    run,
    start_cluster,
)
from tests.suites import cases


@pytest.mark.parametrize("key", [kv("a"), mv("a")], ids=["kv", "mv"])
@cases("pause_ms", [0, 1, 3, 50], ci=1)
def test_gossip_alone_adds_superseded_dots_to_every_node_clock(key: bytes, pause_ms: int) -> None:
    writer, *peers = nodes = start_cluster(3)
    written, context = [], None
    for number in range(10):
        result = writer.write(key, b"%d" % number, context=context)  # type: ignore[arg-type]
        written.append(result.dot)
        context = result.context
        run(nodes, pause_ms, drops=is_exchange_open)
    run(nodes, 50, drops=is_exchange_open)
    assert [node.replica.group_commit.committed_clock.covers_all(written) for node in peers] == [True, True]


def test_writes_superseded_within_one_batch_reach_every_node_clock() -> None:
    n1, n2, n3 = nodes = start_cluster(3)
    ticket = n1.submit([Write(kv("a"), Value(b"%d" % number)) for number in range(5)])
    n1.commit()
    outcomes = n1.results[ticket]
    assert isinstance(outcomes, WriteOutcomes)
    run(nodes, 50, drops=is_exchange_open)
    dots = [outcome.dot for outcome in outcomes.per_change]  # type: ignore[union-attr]
    assert n2.replica.group_commit.committed_clock.covers_all(dots)
    assert n3.replica.group_commit.committed_clock.covers_all(dots)


def test_superseded_dots_of_a_rejected_entry_are_ignored() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    node.meet(peer)
    peer.write(kv("good"), b"1")
    claims = [encode_clock(NodeClock().with_dots([Dot(ReplicaId(7), counter)])) for counter in (1, 2)]
    superseded = tuple(messages.SupersededWrites(index, clock) for index, clock in enumerate(claims))
    push = messages.RumorPush(
        1, (messages.InlineEntry(kv("bad"), b"\xff"), inline_entry(peer, kv("good"))), (), superseded
    )
    node.receive(peer, push)
    node.commit()
    clock = node.replica.group_commit.committed_clock
    assert [clock.covers(Dot(ReplicaId(7), counter)) for counter in (1, 2)] == [False, True]


def test_corrupt_superseded_dots_reject_the_frame() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    node.meet(peer)
    peer.write(kv("good"), b"1")
    node.receive(
        peer,
        messages.RumorPush(1, (inline_entry(peer, kv("good")),), (), (messages.SupersededWrites(0, b"?"),)),
    )
    node.commit()
    assert node.bodies(kv("good")) == []
    assert node.replica.status().counters["frames_refused"] == 1
