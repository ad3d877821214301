"""A node clock is adopted only if the repair justifies it."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.repair import clock_swap
from kvgossip.replica.repair.clock_swap import (
    CLOCK_PART_REPLICAS,
    ClockSwap,
    PeerClocks,
    ReceivedClock,
)
from kvgossip.wire.messages import ClockShare, ClockShared
from tests.replica.stores import ExchangePeer, exchange_once, synced_pair


@pytest.mark.parametrize("is_behind", [False, True])
def test_undelivered_push_prevents_adoption_only_on_a_node_that_is_behind(is_behind: bool) -> None:
    clock = NodeClock().with_dots([Dot(ReplicaId(2), 1)])
    swap = ClockSwap(NodeClock(), is_behind=is_behind)
    swap.record_undelivered_push()
    swap.handle_response(ClockShared(1, 1, 1, encode_clock(clock), 0))
    assert swap.clock_to_adopt == (None if is_behind else clock)


class AdoptingPeer(ExchangePeer):
    """Records the number of writers in its node clock after each message."""

    def __init__(self, replica: int) -> None:
        super().__init__(replica)
        self.writer_counts = set()

    def receive(self, sender: Address, frame: bytes, now_ms: int) -> None:
        super().receive(sender, frame, now_ms)
        self.writer_counts.add(len(self.clock.ranges))


@pytest.mark.parametrize("writer_count", [CLOCK_PART_REPLICAS + 1, 2 * CLOCK_PART_REPLICAS])
@pytest.mark.parametrize("adopter_initiates", [False, True])
def test_a_clock_in_several_parts_is_adopted_only_as_a_whole(
    writer_count: int, adopter_initiates: bool
) -> None:
    source, adopter = ExchangePeer(1), AdoptingPeer(2)
    source.clock = NodeClock().with_dots([Dot(ReplicaId(10 + i), 1) for i in range(writer_count)])
    exchange_once(*((adopter, source) if adopter_initiates else (source, adopter)))
    assert adopter.writer_counts == {0, writer_count}


def test_a_responder_ignores_repeated_and_surplus_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    def receive_all(*indexes: int) -> NodeClock | None:
        received, parts = ReceivedClock(0), clock.split(CLOCK_PART_REPLICAS)
        return [received.add_part(ClockShare(1, 1, i, encode_clock(parts[i]), 0), 0) for i in indexes][-1]

    clock = NodeClock().with_dots([Dot(ReplicaId(10 + i), 1) for i in range(CLOCK_PART_REPLICAS + 1)])
    assert receive_all(0, 0, 1) == clock
    assert receive_all(1) is None
    monkeypatch.setattr(clock_swap, "CLOCK_PARTS_MAX", 1)
    assert receive_all(0, 1) is None


@pytest.mark.parametrize("is_full", [False, True])
def test_responder_that_withholds_values_withholds_its_clock(is_full: bool) -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    b.put_many(["k1", "k2"])
    b.full_disks = {a.address} if is_full else set()
    exchange_once(a, b)
    assert len(a.rows()) == (1 if is_full else 2), "a full disk gets one value as a probe"
    assert a.clock.includes(b.clock) != is_full


def test_initiator_whose_push_is_rejected_still_adopts_the_clock_of_the_peer() -> None:
    a, b = synced_pair(3)
    rejected = a.put("rejected")
    b.put("x", b"1")
    overwritten = b.put("x", b"2")
    b.put("x", b"3")
    b.rejects = lambda key: True
    exchange_once(a, b)
    assert a.clock.covers(overwritten)
    assert not b.clock.covers(rejected)


def test_clock_swap_is_no_proof_that_the_peer_has_a_write() -> None:
    """A leaving node relies on the common clock, and stops once a peer has all its writes."""
    a, b = synced_pair(3)
    dot = a.put("x")
    b.rejects = lambda key: True
    exchange_once(a, b)
    assert a.exchange is not None
    assert a.exchange.common_clock is None
    b.rejects = lambda key: False
    for session in (2, 3):
        exchange_once(a, b, session=session)
    common_clock = a.exchange.common_clock
    assert common_clock is not None
    assert common_clock.covers(dot)


def test_only_a_recent_exchange_tells_the_current_clock_of_a_peer() -> None:
    clocks, peer, clock = PeerClocks(), Address("peer:1"), NodeClock().with_dots([Dot(ReplicaId(2), 1)])
    assert clocks.get_if_updated_since(peer, 0) is None
    clocks.record(peer, clock, 100)
    assert clocks.get_if_updated_since(peer, 100) == clock
    assert clocks.get_if_updated_since(peer, 101) is None
