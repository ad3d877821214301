"""Writes that were overwritten before they had spread: rumors make them known all the same."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import ReplicaId
from kvgossip.node.interface.effects import Send
from kvgossip.node.interface.results import Outcomes
from kvgossip.node.write_path.operations import Write
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv, mv, run
from tests.node.replication.test_merger import carried


def is_exchange(send: Send) -> bool:
    return isinstance(codec.decode(send.data), m.ExchangeOpen)


def met() -> list[Hand]:
    hands = [Hand("n1"), Hand("n2", seeds=("n1",), start=2), Hand("n3", seeds=("n1",), start=3)]
    run(hands, 3_000)
    return hands


@pytest.mark.sampled(3)
@pytest.mark.parametrize("key", [kv("a"), mv("a")], ids=["kv", "mv"])
@pytest.mark.parametrize("pause_ms", [0, 1, 3, 50])
def test_all_nodes_know_of_every_write_without_an_exchange(key: bytes, pause_ms: int) -> None:
    one, *others = hands = met()
    written, context = [], None
    for number in range(10):
        result = one.write(key, b"%d" % number, context=context)  # type: ignore[arg-type]
        written.append(result.dot)
        context = result.context
        run(hands, pause_ms, drops=is_exchange)
    run(hands, 50, drops=is_exchange)
    assert [hand.replica.clock.covers_all(written) for hand in others] == [True, True]


def test_writes_that_replace_each_other_before_they_are_durable_are_known_too() -> None:
    one, two, three = hands = met()
    ticket = one.replica.write([Write(kv("a"), Value(b"%d" % number)) for number in range(5)], one.now)
    one.pump()
    one.commit()
    outcomes = one.results[ticket]
    assert isinstance(outcomes, Outcomes)
    run(hands, 50, drops=is_exchange)
    dots = [outcome.dot for outcome in outcomes.of_each]  # type: ignore[union-attr]
    assert two.replica.clock.covers_all(dots)
    assert three.replica.clock.covers_all(dots)


def test_a_refused_entry_makes_no_writes_known() -> None:
    hand, peer = Hand(), Hand("n2")
    hand.meet(peer)
    peer.write(kv("good"), b"1")
    claims = [encode_clock(NodeClock().with_dots([Dot(ReplicaId(7), counter)])) for counter in (1, 2)]
    overtaken = tuple(m.Overtaken(place, clock) for place, clock in enumerate(claims))
    push = m.RumorPush(1, (m.Carried(kv("bad"), b"\xff"), carried(peer, kv("good"))), (), overtaken)
    hand.receive(peer, push)
    hand.commit()
    clock = hand.replica.clock
    assert [clock.covers(Dot(ReplicaId(7), counter)) for counter in (1, 2)] == [False, True]


def test_a_garbled_claim_spoils_its_frame() -> None:
    hand, peer = Hand(), Hand("n2")
    hand.meet(peer)
    peer.write(kv("good"), b"1")
    hand.receive(peer, m.RumorPush(1, (carried(peer, kv("good")),), (), (m.Overtaken(0, b"?"),)))
    hand.commit()
    assert hand.bodies(kv("good")) == []
    assert hand.replica.status().counters["frames_refused"] == 1
