"""After a failed commit, no peer gets an acknowledgment for its entries (found by seed 174)."""

from kvgossip.errors import CommitRefusedError
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.wire import messages
from tests.replica.manual_replica import ManualReplica, kv, with_tuning


def test_message_is_not_acknowledged_if_its_inline_entries_were_discarded_during_a_fetch() -> None:
    small_inline = with_tuning(inline_bytes_max=100)
    node, peer = ManualReplica("n1", tuning=small_inline), ManualReplica("n2", tuning=small_inline)
    peer.write(kv("small"), b"1")
    peer.write(kv("large"), b"2" * 200)
    node.meet(peer)
    carried, offer = (
        peer.replica._components.chunk_server.load(kv(name), 100) for name in ("small", "large")
    )
    assert isinstance(carried, messages.InlineEntry)
    assert isinstance(offer, messages.Offer)
    node.receive(
        peer, messages.ExchangeOpen(7, 1, 1, row_count=2, clock_hash=1, gc_horizon_id=INITIAL_HORIZON.id)
    )
    node.receive(peer, messages.Give(7, 1, (carried,), (offer,)))
    requests = [message for message in node.take_messages() if isinstance(message, messages.ChunkAsk)]
    assert len(requests) == 1
    batch = node.commits.pop()
    node.replica.handle_commit_failed(batch, CommitRefusedError("simulated"), node.now)
    node.perform_effects()

    peer.meet(node)
    peer.receive(node, requests[0])
    for chunk in peer.take_messages():
        node.receive(peer, chunk)
    node.commit()
    assert node.bodies(kv("small")) == []
    assert not [message for message in node.take_messages() if isinstance(message, messages.Given)]

    # The peer's session was ended, so it opens another one.
    node.receive(
        peer, messages.ExchangeOpen(8, 1, 1, row_count=2, clock_hash=1, gc_horizon_id=INITIAL_HORIZON.id)
    )
    node.receive(peer, messages.Give(8, 1, (carried,), ()))
    node.commit()
    assert node.bodies(kv("small")) == [b"1"]
    assert [message for message in node.take_messages() if isinstance(message, messages.Given)]
