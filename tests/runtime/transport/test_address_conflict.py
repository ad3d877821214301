"""Tests two nodes that advertise the same address, and the logging of dial errors."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.transport.peer_state import ERROR_REPEATS_TO_LOG, PeerState
from kvgossip.runtime.transport.rejection_messages import self_address_reason
from kvgossip.runtime.transport.send_queue import ByteBudget, SendQueue
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async


@pytest.mark.slow
@pytest.mark.parametrize(
    ("address", "remedy"),
    [("web:7701", "a unique --advertise-peer"), ("127.0.0.1:7701", "start them with --seeds")],
)
async def test_address_conflict_keeps_one_node_and_rejects_the_other(address: str, remedy: str) -> None:
    """Otherwise they would keep replacing each other's links, and alternately appear to be down."""
    async with LoopbackPeer() as hub, LoopbackPeer() as first, LoopbackPeer() as second:
        for node in (first, second):
            node.transport.change_address(Address(address))
        first.send(hub)
        await until_async(lambda: first.connected[hub.address] == 1)
        second.send(hub)
        await until_async(lambda: second.connected[hub.address] == 1)
        await until_async(lambda: not first.transport.connected_peers())
        first.send(hub)
        await until_async(
            lambda: "peer-refused" in first.event_names() and "peer-refused" in hub.event_names()
        )
        reason = first.transport.links()[hub.address].last_error
        assert f"two nodes advertise {address}" in reason
        assert remedy in reason
        assert second.transport.connected_peers() == [hub.address]
        assert hub.connected[Address(address)] == 2


async def test_released_address_can_be_used_by_another_node() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        name = Address("debian:7701")
        first.transport.change_address(name)
        first.transport.change_address(first.bound_address)
        second.transport.change_address(name)
        second.send(first, b"mine now")
        await until_async(lambda: first.received == [(name, b"mine now")])
        assert not second.failed


def test_changed_dial_error_is_logged_once_it_repeats() -> None:
    peer = PeerState(Address("n2:7701"), SendQueue(ByteBudget()), next_dial_s=0)

    def lines(*reasons: str, is_rejection: bool = False) -> list[str]:
        return [reason for reason in reasons if peer.record_failure(reason, is_rejection=is_rejection)]

    assert lines("no answer", "no way", "no answer", "no way") == ["no answer"]
    assert lines(*["bad certificate"] * (2 * ERROR_REPEATS_TO_LOG)) == ["bad certificate"]
    assert lines("no answer") == []
    assert lines("refused", "refused", is_rejection=True) == ["refused"]


def test_an_old_member_whose_address_this_node_has_taken_can_be_forgotten() -> None:
    """This happens after a migration. A member on loopback is still alive, and must not be forgotten."""
    assert "`kvgossip forget`" in self_address_reason("n2:7701")
    assert "forget" not in self_address_reason("127.0.0.1:7701")


@pytest.mark.slow
async def test_replaced_node_reconnects_under_its_dialed_address() -> None:
    """Hosts behind NAT may share an address until each learns its public one."""
    async with LoopbackPeer() as hub, LoopbackPeer() as first, LoopbackPeer() as second:
        shared = Address("192.0.2.10:7701")
        for node in (first, second):
            node.transport.change_address(shared)
        hub.send(first)
        await until_async(lambda: hub.transport.connected_peers() == [shared] and bool(first.received))
        second.send(hub)
        await until_async(lambda: hub.connected[shared] == 2)
        first.transport.change_address(first.bound_address)
        first.send(hub)
        await until_async(lambda: hub.transport.connected_peers() == [shared, first.bound_address])
        second.send(hub, b"still there")
        await until_async(lambda: (shared, b"still there") in hub.received)
        assert "peer-refused" not in hub.event_names()
