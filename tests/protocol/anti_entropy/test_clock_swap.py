"""A node clock is adopted only if the repair justifies it."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import ReplicaId
from kvgossip.protocol.anti_entropy.clock_swap import ClockSwap
from kvgossip.wire.messages import ClockShared
from tests.protocol.stores import ExchangePeer, exchange_once


@pytest.mark.parametrize("is_behind", [False, True])
def test_undelivered_push_prevents_adoption_only_on_a_node_that_is_behind(is_behind: bool) -> None:
    clock = NodeClock().with_dots([Dot(ReplicaId(2), 1)])
    swap = ClockSwap(NodeClock(), is_behind=is_behind)
    swap.record_undelivered_push()
    assert swap.part_to_adopt(ClockShared(1, 1, 1, encode_clock(clock), 0)) == (None if is_behind else clock)


@pytest.mark.parametrize("is_full", [False, True])
def test_responder_that_withholds_values_withholds_its_clock(
    monkeypatch: pytest.MonkeyPatch, is_full: bool
) -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    b.put_many(["k1", "k2"])
    monkeypatch.setattr(b.responder, "_has_full_disk", lambda initiator: is_full)
    exchange_once(a, b)
    assert len(a.rows()) == (1 if is_full else 2), "a full disk gets one value as a probe"
    assert a.clock.includes(b.clock) != is_full
