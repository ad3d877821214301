"""Tests that simultaneous connects result in exactly one link, even if a dial hangs."""

import asyncio
from random import Random

import pytest

from kvgossip.runtime.transport import dial_scheduler, link_opener, peer_state, websocket
from kvgossip.runtime.transport.websocket import AcceptedSocket, DialedSocket
from tests.runtime.peers import NEVER_S, LoopbackPeer, hang_dials, wait_ticks
from tests.suites import cases
from tests.waiting import until_async


@cases("seed", range(3), quick=1, ci=2)
async def test_simultaneous_connects_keep_one_link_and_lose_no_frames(seed: int) -> None:
    rng = Random(seed)
    for _ in range(15):
        async with LoopbackPeer() as first, LoopbackPeer() as second:
            delay_s = rng.choice([0, 0, rng.uniform(0, 0.004)])
            first.send(second, b"a")
            if delay_s:
                await asyncio.sleep(delay_s)
            second.send(first, b"b")
            await until_async(lambda: first.frames == [b"b"] and second.frames == [b"a"])
            for index in range(20):
                first.send(second, b"%d" % index)
                second.send(first, b"%d" % index)
            await until_async(lambda: len(first.frames) == len(second.frames) == 21)
            assert first.connected == {second.address: 1}
            assert second.connected == {first.address: 1}
            assert not first.failed
            assert not second.failed
            # Each side has exactly one link.
            assert first.transport.connected_peers() == [second.address]
            assert second.transport.connected_peers() == [first.address]


async def test_dialing_two_names_of_one_peer_opens_one_link() -> None:
    async with LoopbackPeer() as first, LoopbackPeer(name="localhost") as second:
        first.send(second.address, b"a")
        first.send(second.bound_address, b"b")
        await until_async(lambda: sorted(second.frames) == [b"a", b"b"])
        await until_async(lambda: set(first.connected) == {second.address, second.bound_address})
        assert second.connected == {first.address: 1}


@pytest.mark.parametrize("is_intercepted", [False, True])
async def test_a_link_needs_the_same_certificate_on_both_sides(
    monkeypatch: pytest.MonkeyPatch, is_intercepted: bool
) -> None:
    """A decrypting relay presents its own certificate to the dialer."""
    presented, seen = b"1" * 32, (b"2" if is_intercepted else b"1") * 32
    monkeypatch.setattr(AcceptedSocket, "certificate_hash", property(lambda sock: presented))
    monkeypatch.setattr(DialedSocket, "certificate_hash", property(lambda sock: seen))
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second, b"there")
        await until_async(lambda: bool(second.frames or first.failed))
        assert bool(first.failed) == is_intercepted
        if is_intercepted:
            assert "decrypts" in first.transport.last_dial_result(second.address).reason


async def test_link_from_a_restarted_peer_replaces_the_old_one() -> None:
    async with LoopbackPeer() as first:
        second = LoopbackPeer()
        async with second:
            first.send(second)
            await until_async(lambda: len(second.frames) == 1)
        async with LoopbackPeer(port=second.port) as restarted:
            restarted.send(first, b"new start")
            await until_async(lambda: first.frames == [b"new start"])
            first.send(restarted, b"seen")
            await until_async(lambda: restarted.frames == [b"seen"])


async def test_inbound_link_does_not_wait_for_a_hung_outbound_dial(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The lower address waits only for a dial that has sent its proof, and cancels any other."""
    assert link_opener.OUTBOUND_WAIT_S < peer_state.QUEUE_TIMEOUT_S
    monkeypatch.setattr(link_opener, "OUTBOUND_WAIT_S", NEVER_S)
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", NEVER_S)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        lower, higher = sorted((first, second), key=lambda peer: peer.address)
        hang_dials(lower)
        lower.send(higher, b"down")
        assert lower.transport.counters()["dials"] == 1
        higher.send(lower, b"up")
        await until_async(lambda: lower.frames == [b"up"] and higher.frames == [b"down"])
        await until_async(lambda: not lower.transport._peers[higher.address].is_dialing)
        assert not lower.failed
        assert not higher.failed


@pytest.mark.slow
async def test_handshake_hangs_during_a_partition_and_then_completes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The dial outlives the frames that wait for it, and no second dial joins it."""
    assert peer_state.QUEUE_TIMEOUT_S < link_opener.OPENING_TIMEOUT_S
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(websocket, "OPENING_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(dial_scheduler, "OVERLAP_INTERVAL_S", 0.0)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        second.faults.replace(to=[first.address], from_=[first.address])
        first.send(second)
        state = first.transport._peers[second.address]
        await until_async(lambda: second.transport._listener._pending, "the connection")
        await until_async(lambda: first.transport._connector.is_in_handshake(state))
        monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.0)
        await until_async(lambda: bool(first.failed))
        assert first.event_names() == ["peer-unreachable"]
        assert not second.connected
        first.send(second, b"lost")
        await until_async(lambda: first.failed[second.address] == 2)
        await wait_ticks(first, 3)
        second.faults.replace(to=[], from_=[])
        await until_async(lambda: first.connected[second.address] == 1)
        assert first.transport.counters()["dials"] == 1
        first.send(second, b"there")
        await until_async(lambda: second.frames == [b"there"])
        assert first.event_names() == ["peer-unreachable", "peer-reached"]
