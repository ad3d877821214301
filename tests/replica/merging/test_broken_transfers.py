"""After a failed chunked transfer, no node clock covers an unmerged write (found by seed 77)."""

from kvgossip.replica.interface.effects import Send
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import ManualReplica, mv, run, with_tuning


def test_clocks_are_not_exchanged_after_a_failed_fetch() -> None:
    tuning = with_tuning(inline_bytes_max=100, exchange_interval_ms=1_000)
    node, peer = ManualReplica("n1", tuning=tuning), ManualReplica("n2", seeds=["n1"], tuning=tuning)
    small = node.write(mv("a"), b"1")
    large = peer.write(mv("a"), b"2" * 200)

    def is_dropped(send: Send) -> bool:
        """Let only ``node`` initiate exchanges, and drop all chunks and rumors."""
        message = codec.decode(send.data)
        is_peer_initiating = isinstance(message, messages.ExchangeOpen) and send.to == node.address
        return is_peer_initiating or isinstance(message, messages.Chunk | messages.RumorPush)

    run([node, peer], 20_000, drops=is_dropped)
    assert node.replica.status().counters["exchanges_broken"] > 0
    assert node.bodies(mv("a")) == [b"1"]
    assert peer.bodies(mv("a")) == [b"2" * 200]
    assert not peer.replica.status().clock.covers(small.dot)
    assert not node.replica.status().clock.covers(large.dot)

    run([node, peer], 20_000)
    assert sorted(node.bodies(mv("a"))) == sorted(peer.bodies(mv("a"))) == [b"1", b"2" * 200]
