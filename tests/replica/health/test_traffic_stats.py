"""Every received entry is new, superseded or a duplicate, and counts for the mechanism that delivered it."""

from kvgossip.config import Mechanism, Tuning
from kvgossip.replica.interface.status import Received
from kvgossip.wire import codec
from tests.replica.manual_replica import ManualReplica, kv, mv, roots, run, start_cluster


def pair(mechanism: Mechanism = Mechanism.RUMORS) -> list[ManualReplica]:
    return start_cluster(2, tuning=Tuning(mechanism=mechanism), announces_arrivals=True)


def take_pushes(node: ManualReplica) -> list[bytes]:
    """Return the frames that carry the node's latest writes."""
    for _ in range(100):
        node.advance(1)
        frames = [send.data for send in node.sends if getattr(codec.decode(send.data), "entries", ())]
        node.sends = []
        if frames:
            return frames
    raise AssertionError("nothing was pushed")


def deliver(frames: list[bytes], sender: ManualReplica, receiver: ManualReplica) -> None:
    for frame in frames:
        receiver.receive_bytes(sender, frame)
    receiver.commit()


def entry_counts(received: Received) -> tuple[int, int, int]:
    return received.entries, received.superseded, received.duplicates


def test_a_write_that_lost_is_superseded_once_and_then_a_duplicate() -> None:
    n1, n2 = pair()
    n1.write(kv("a"), b"loser")
    frames = take_pushes(n1)
    n2.advance(200)
    n2.write(kv("a"), b"winner")
    deliver(frames, n1, n2)
    assert entry_counts(n2.replica.status().received["rumors"]) == (0, 1, 0)
    deliver(frames, n1, n2)
    assert entry_counts(n2.replica.status().received["rumors"]) == (0, 1, 1)
    assert n2.bodies(kv("a")) == [b"winner"]


def test_a_concurrent_sibling_is_new() -> None:
    n1, n2 = pair()
    n1.write(mv("a"), b"one")
    frames = take_pushes(n1)
    n2.write(mv("a"), b"other")
    deliver(frames, n1, n2)
    assert entry_counts(n2.replica.status().received["rumors"]) == (1, 0, 0)


def test_anti_entropy_counts_a_loser_that_it_had_to_fetch_as_superseded() -> None:
    n1, n2 = nodes = pair(Mechanism.ANTI_ENTROPY)
    # The listings cannot order writes of the same millisecond, so the initiator fetches the other version.
    for index in range(2):
        first, second = (n1, n2) if index else (n2, n1)
        first.write(kv(f"k{index}"), b"first")
        second.write(kv(f"k{index}"), b"second")
    n1.write(kv("z"), b"only here")
    run(nodes, 20_000)
    assert len(roots(nodes)) == 1
    counts = [entry_counts(node.replica.status().received["anti-entropy"]) for node in nodes]
    new_count, superseded_count, duplicate_count = map(sum, zip(*counts, strict=True))
    assert (new_count, duplicate_count) == (3, 0)
    assert superseded_count > 0
