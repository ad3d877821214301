"""Two nodes that call themselves the same, and why a peer was not reached."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport.peer_state import REASON_HELD_TRIES
from kvgossip.runtime.transport.peer_state import Peer as Remembered
from kvgossip.runtime.transport.rejection_messages import leads_here
from kvgossip.runtime.transport.send_queue import ByteBudget, SendQueue
from tests.runtime.peers import Peer, run_with_two, until


@pytest.mark.parametrize(
    ("address", "remedy"),
    [("web:7701", "a unique --advertise-peer"), ("127.0.0.1:7701", "start them with --seeds")],
)
def test_of_two_nodes_with_one_address_one_stays_and_the_other_is_told(address: str, remedy: str) -> None:
    """They would else end each other's links for ever, and take turns in being down."""

    async def main() -> None:
        async with Peer() as hub, Peer() as one, Peer() as two:
            for node in (one, two):
                node.transport.move(Address(address))
            one.send(hub)
            await until(lambda: one.connected[hub.address] == 1)
            two.send(hub)
            await until(lambda: two.connected[hub.address] == 1)
            await until(lambda: not one.transport.linked())
            one.send(hub)
            await until(lambda: "peer-refused" in one.event_names() and "peer-refused" in hub.event_names())
            reason = one.transport.links()[hub.address].trouble
            assert f"two nodes advertise {address}" in reason
            assert remedy in reason
            assert two.transport.linked() == [hub.address]
            assert hub.connected[Address(address)] == 2

    run(main())


def test_an_address_that_a_node_has_given_up_may_be_another_ones() -> None:
    async def main(one: Peer, two: Peer) -> None:
        name = Address("debian:7701")
        one.transport.move(name)
        one.transport.move(one.dialled)
        two.transport.move(name)
        two.send(one, b"mine now")
        await until(lambda: one.received == [(name, b"mine now")])
        assert not two.failed

    run_with_two(main)


def test_the_log_is_corrected_when_a_peer_fails_for_another_reason_for_long() -> None:
    peer = Remembered(Address("n2:7701"), SendQueue(ByteBudget()), next_try_s=0)

    def lines(*reasons: str, is_certain: bool = False) -> list[str]:
        return [reason for reason in reasons if peer.note_failed(reason, is_certain=is_certain)]

    assert lines("no answer", "no way", "no answer", "no way") == ["no answer"]
    assert lines(*["bad certificate"] * (2 * REASON_HELD_TRIES)) == ["bad certificate"]
    assert lines("no answer") == []
    assert lines("refused", "refused", is_certain=True) == ["refused"]


def test_an_old_member_whose_address_this_node_has_taken_can_be_forgotten() -> None:
    """As after a move of the cluster to other machines. One on loopback lives, and must not be forgotten."""
    assert "`kvgossip forget` it if this node has replaced it" in leads_here("n2:7701")
    assert "forget" not in leads_here("127.0.0.1:7701")


def test_who_was_replaced_at_an_address_is_found_where_it_was_dialled() -> None:
    """As behind address translation, where machines have equal addresses until each is told its own."""

    async def main() -> None:
        async with Peer() as hub, Peer() as one, Peer() as two:
            shared = Address("192.0.2.10:7701")
            for node in (one, two):
                node.transport.move(shared)
            hub.send(one)
            await until(lambda: hub.transport.linked() == [shared] and bool(one.received))
            two.send(hub)
            await until(lambda: hub.connected[shared] == 2)
            one.transport.move(one.dialled)
            one.send(hub)
            await until(lambda: hub.transport.linked() == [shared, one.dialled])
            two.send(hub, b"still there")
            await until(lambda: (shared, b"still there") in hub.received)
            assert "peer-refused" not in hub.event_names()

    run(main())
