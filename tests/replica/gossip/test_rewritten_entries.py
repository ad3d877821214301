"""A large entry that is rewritten before a peer has fetched it."""

import pytest

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.replica.chunks.server import IDLE_MS
from kvgossip.replica.interface.effects import Now
from kvgossip.wire import messages
from tests.replica.manual_replica import ManualReplica, kv, with_tuning

KEY = kv("hot")


class Pair:
    """``node`` is offered entries by hand, and fetches them from ``peer``."""

    def __init__(self):
        self.node, self.peer = (
            ManualReplica("n1", tuning=with_tuning(chunks_in_flight_max=1)),
            ManualReplica("n2"),
        )
        self.node.meet(self.peer)
        self.peer.meet(self.node)
        self.server = self.peer.replica._components.chunk_server
        self.requested = []

    def write(self, version):
        self.peer.write(KEY, value(version))
        return self.server.load(KEY, 0)

    def forget_offers(self):
        for sweep in 1, 2:
            self.server.handle_timer(
                Now(monotonic_ms=self.peer.now.monotonic_ms + sweep * IDLE_MS, wall_ms=0)
            )

    def fetch(self):
        """Serve all chunk requests, and return the acknowledgments that ``node`` sends."""
        acks = []
        self.node.commit()
        while sent := self.node.take_messages():
            acks += [
                message for message in sent if isinstance(message, messages.RumorAnswer | messages.Given)
            ]
            for request in [message for message in sent if isinstance(message, messages.ChunkAsk)]:
                self.requested.append(request.digest)
                self.peer.receive(self.node, request)
            for chunk in [
                message for message in self.peer.take_messages() if isinstance(message, messages.Chunk)
            ]:
                self.node.receive(self.peer, chunk)
            self.node.commit()
        return acks


def value(version):
    return bytes([version]) * 2 * CHUNK_BYTES


@pytest.mark.parametrize("has_reconnected", [False, True])
def test_anti_entropy_takes_the_successor_once_unless_the_peer_may_have_restarted(has_reconnected):
    pair = Pair()
    node, peer, offer = pair.node, pair.peer, pair.write(1)
    node.receive(peer, messages.ExchangeOpen(7, 1, 1, 1, clock_hash=1, gc_horizon_id=INITIAL_HORIZON.id))
    for _ in range(2):  # the second is a retransmission
        node.receive(peer, messages.Give(7, 1, (), (offer,)))
    pair.write(2)
    pair.forget_offers()
    if has_reconnected:
        node.replica.handle_connected(peer.address, node.now)
    [given] = pair.fetch()
    assert (given.rejected_count, node.bodies(KEY)) == ((1, []) if has_reconnected else (0, [value(2)]))


def test_versions_that_gossip_offers_during_a_transfer_do_not_pile_up():
    pair = Pair()
    offers = [pair.write(version) for version in range(1, 7)]
    for sequence, offer in enumerate(offers, start=1):
        pair.node.receive(pair.peer, messages.RumorPush(sequence, (), (offer,)))
    assert sorted(ack.sequence for ack in pair.fetch()) == [1, 2, 3, 4, 5, 6]
    assert set(pair.requested) == {offers[0].digest, offers[-1].digest}
    assert pair.node.bodies(KEY) == [value(6)]
