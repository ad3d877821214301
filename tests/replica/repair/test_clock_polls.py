"""Which responses count toward a poll, and when a quorum read asks and syncs."""

import pytest
from msgspec import structs

from kvgossip.errors import EncodingError
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.wire.messages import HandoverAsk, HandoverTold
from tests.replica.manual_replica import ManualReplica
from tests.replica.repair.exchanges import two_nodes


def begin_read(node: ManualReplica, wait_ms: int = 100) -> int:
    ticket = node.replica.catch_up_with(AckGoal(Quorum.ALL), node.now, wait_ms=wait_ms)
    node.perform_effects()
    return ticket


def take_response(reader: ManualReplica, peer: ManualReplica) -> HandoverTold:
    """Deliver the reader's request, and return the peer's response. Other messages are lost."""
    [request] = [message for message in reader.take_messages() if isinstance(message, HandoverAsk)]
    peer.receive(reader, request)
    [response] = [message for message in peer.take_messages() if isinstance(message, HandoverTold)]
    return response


def test_response_to_a_closed_poll_is_not_decoded() -> None:
    n1, n2 = two_nodes()
    polls = n1.replica._components.clock_polls
    begin_read(n1)
    malformed = structs.replace(take_response(n1, n2), clock=b"\xff")
    with pytest.raises(EncodingError):
        polls.handle_response(n2.address, malformed, n1.ms)
    n1.advance(100)
    polls.handle_response(n2.address, malformed, n1.ms)


@pytest.mark.parametrize(
    ("stays", "is_synced", "silent"), [(True, False, ()), (False, True, ()), (False, False, ("n2",))]
)
def test_peer_that_sends_no_clock_has_responded_if_it_stays_or_has_synced(
    stays: bool, is_synced: bool, silent: tuple[str, ...]
) -> None:
    n1, n2 = two_nodes()
    ticket = begin_read(n1)
    n1.receive(n2, structs.replace(take_response(n1, n2), stays=stays, clock=b""))
    if is_synced:
        n1.replica._components.clock_polls.handle_received_all(n2.address, n1.ms + 1)
    n1.advance(100)
    assert (n1.results[ticket].is_goal_reached, n1.results[ticket].silent) == (is_synced, silent)


def test_read_with_a_long_wait_does_not_delay_the_round_of_an_earlier_read() -> None:
    n1, _ = two_nodes()
    begin_read(n1, wait_ms=60_000)
    n1.advance(2_000)
    begin_read(n1, wait_ms=60_000)  # the gap before the next round is now 250 ms
    ticket = begin_read(n1, wait_ms=100)
    begin_read(n1, wait_ms=60_000)
    n1.advance(100)
    assert ticket in n1.results
