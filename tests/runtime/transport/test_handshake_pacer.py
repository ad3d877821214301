"""Handshakes with far peers take turns, more of them on a wide link than on a narrow one."""

import asyncio
import gc
import warnings
from contextlib import AsyncExitStack

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import handshake_pacer, link_opener, peer_state, transport
from kvgossip.runtime.transport.handshake_pacer import HandshakePacer
from kvgossip.runtime.transport.wan.tuning import LinkPolicy
from kvgossip.wire.handling import Lane
from tests.runtime.peers import NEVER_S, LoopbackPeer, wait_ticks
from tests.waiting import until_async

RTT_S = 0.08
PEERS = [Address(f"far{number}:1") for number in range(8)]


def healed(round_trip_s=RTT_S, writes=(), lower=()):
    """Return a pacer that has lost all peers and just reached the last one, and the list of its dials."""
    dialed = []
    pacer = HandshakePacer(
        lambda address: dialed.append(address) or True, find_lost=lambda: PEERS, find_lower=lambda: lower
    )
    for address in PEERS:
        pacer.record_round_trip(address, round_trip_s)
    for address, at_s, size in writes:
        pacer.record_frame(address, at_s, write_bytes=size)
    pacer.admit(PEERS[-1], 0.0, connect_s=round_trip_s)
    return pacer, dialed


def shake_hands(pacer, address, delay_s, is_complete=True):
    """Run a handshake that was dialed at time 0, and return when it ends."""
    assert pacer.admit(address, RTT_S, connect_s=RTT_S)
    pacer.finish(address, 4 * RTT_S + delay_s, is_complete=is_complete)
    return 4 * RTT_S + delay_s


def test_near_peers_never_wait():
    pacer, dialed = healed(round_trip_s=0.001)
    assert all(pacer.admit(address, 0.0, connect_s=0.001) for address in PEERS)
    assert (dialed, pacer.is_active) == ([], False)


def test_a_heal_begins_with_one_handshake_with_the_lowest_address():
    pacer, dialed = healed()
    assert dialed == PEERS[:1]
    assert [pacer.admit(address, RTT_S, connect_s=RTT_S) for address in PEERS] == [True] + [False] * 7
    assert not pacer.admit(PEERS[0], RTT_S, connect_s=RTT_S), "an overlapping dial"
    assert all(map(pacer.is_pending, PEERS))
    assert not any(map(pacer.may_dial, PEERS))


def test_the_receiver_of_recent_writes_goes_beside_the_gateway():
    _, dialed = healed(writes=[(PEERS[2], -60.0, 9_000), (PEERS[5], -2.0, 300), (PEERS[1], -1.0, 10)])
    assert dialed == [PEERS[0], PEERS[5]]


def test_only_the_first_node_of_a_site_begins_at_once_unless_another_has_writes():
    neighbors = [Address("a:1"), Address("b:1")]
    assert healed(lower=neighbors, writes=[(PEERS[3], -1.0, 300)])[1] == [PEERS[3]]
    pacer, dialed = healed(lower=neighbors, writes=[(PEERS[3], -1.0, 14)])
    pacer.poll(1.05)
    assert dialed == []
    assert all(map(pacer.is_pending, PEERS))
    pacer.poll(1.07)
    assert dialed == PEERS[:1]


@pytest.mark.parametrize(("neighbor_count", "expected"), [(7, [PEERS[3]]), (8, [])])
def test_only_the_first_eight_nodes_of_a_site_begin_at_once_for_their_writes(neighbor_count, expected):
    neighbors = [Address(f"a{number}:1") for number in range(neighbor_count)]
    pacer, dialed = healed(lower=neighbors, writes=[(PEERS[3], -1.0, 300)])
    assert dialed == expected
    pacer.poll(1.4)
    assert dialed[0] == PEERS[3]


def test_a_wide_link_gets_more_turns_and_wanted_peers_get_them_first():
    pacer, dialed = healed()
    pacer.record_frame(PEERS[6], 0.0, write_bytes=0)
    shake_hands(pacer, PEERS[0], delay_s=0.005)
    assert dialed == [PEERS[0], PEERS[6], *PEERS[1:4]]


def test_a_handshake_that_failed_early_gains_no_turns():
    pacer, dialed = healed()
    shake_hands(pacer, PEERS[0], delay_s=-RTT_S, is_complete=False)
    assert dialed == PEERS[:2]


@pytest.mark.parametrize(("delay_s", "pause_s"), [(0.03, 0.6), (0.9, 0.8)], ids=["", "the longest"])
def test_a_delayed_handshake_is_followed_by_a_pause_and_a_single_turn(delay_s, pause_s):
    pacer, dialed = healed()
    ended_s = shake_hands(pacer, PEERS[0], delay_s)
    pacer.poll(ended_s + pause_s - 0.01)
    assert dialed == PEERS[:1]
    pacer.poll(ended_s + pause_s + 0.01)
    assert dialed == PEERS[:2]


@pytest.mark.parametrize("is_frozen", [False, True], ids=["dead", "frozen"])
def test_a_silent_peer_loses_its_turn_and_is_no_longer_excused(is_frozen):
    pacer, dialed = healed()
    if is_frozen:
        assert pacer.admit(PEERS[0], RTT_S, connect_s=RTT_S)
    for tick in range(50):
        pacer.poll(tick / 10)
    assert (dialed, pacer.is_active) == (PEERS, False)
    assert all(map(pacer.may_dial, PEERS))


def test_a_frozen_peer_that_is_redialed_starves_no_other():
    pacer, dialed = healed(writes=[(PEERS[0], -1.0, 300)])
    for tick in range(50):
        pacer.record_frame(PEERS[0], tick / 10, write_bytes=300)
        pacer.admit(PEERS[0], tick / 10, connect_s=RTT_S)
        pacer.poll(tick / 10)
    assert dialed[: len(PEERS)] == PEERS


def test_a_failed_handshake_ends_the_excuse_until_a_heal():
    pacer, _ = healed()
    assert pacer.admit(PEERS[0], RTT_S, connect_s=RTT_S)
    pacer.finish(PEERS[0], 0.2, is_complete=False, has_failed=True)
    assert not pacer.admit(PEERS[0], 0.3, connect_s=RTT_S)
    assert [*filter(pacer.is_excused, PEERS)] == PEERS[1:]
    pacer.handle_linked(PEERS[2], 0.4, was_lost=True)
    assert pacer.is_excused(PEERS[0])


def test_a_peer_that_fails_each_handshake_does_not_make_the_dead_ones_wait_again():
    pacer, _ = healed()
    assert pacer.admit(PEERS[0], RTT_S, connect_s=RTT_S)
    for tick in range(50):
        pacer.poll(tick / 10)
    assert pacer.admit(PEERS[0], 5.0, connect_s=RTT_S)
    assert not any(map(pacer.is_excused, PEERS))


@pytest.mark.slow
@pytest.mark.parametrize("is_frozen", [True, False], ids=["frozen", "behind a proxy"])
async def test_a_far_peer_that_only_accepts_connections_can_be_suspected(monkeypatch, is_frozen):
    monkeypatch.setattr(handshake_pacer, "TURN_S", 0.1 if is_frozen else NEVER_S)
    monkeypatch.setattr(handshake_pacer, "CONNECT_S", NEVER_S)
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.0)
    monkeypatch.setattr("kvgossip.runtime.transport.dial_scheduler.STARVED_S", NEVER_S)
    accepted = []

    async def accept(reader, writer):
        accepted.append(writer)
        if len(accepted) == 1 and not is_frozen:
            writer.write(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

    async with LoopbackPeer() as near, await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        far, pacer = Address(f"127.0.0.1:{server.sockets[0].getsockname()[1]}"), near.transport._pacer
        pacer.record_round_trip(far, RTT_S)
        await until_async(lambda: near.send(far) or (len(accepted) > 1 and pacer.is_pending(far)))
        is_awaited = near.transport.is_awaiting_link(far)
        for writer in accepted:
            writer.close()
    assert not is_awaited


def test_a_peer_that_has_dialed_this_node_needs_no_turn():
    pacer, dialed = healed()
    pacer.handle_linked(PEERS[1], 0.1, was_lost=True)
    shake_hands(pacer, PEERS[0], delay_s=0.0)
    assert dialed == [PEERS[0], *PEERS[2:6]]


@pytest.mark.slow
@pytest.mark.filterwarnings("error::ResourceWarning", "error::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("is_lost", [False, True], ids=["stuck links", "lost links"])
def test_a_transport_reconnects_to_another_zone_in_turns(monkeypatch, is_lost):
    with warnings.catch_warnings(action="ignore"):
        gc.collect()  # what earlier tests have left
    monkeypatch.setattr(handshake_pacer, "TURN_S", NEVER_S)
    monkeypatch.setattr(handshake_pacer, "CONNECT_S", NEVER_S)
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.0)
    monkeypatch.setattr(transport, "TICK_S", 0.01)
    monkeypatch.setattr("kvgossip.runtime.transport.dial_scheduler.STARVED_S", NEVER_S)
    monkeypatch.setattr("kvgossip.runtime.transport.side_dials.SILENCE_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr("kvgossip.runtime.transport.link.SILENCE_TIMEOUT_S", 0.0 if is_lost else NEVER_S)
    accept, released, accepted = link_opener.LinkOpener.accept, asyncio.Event(), []

    async def accept_later(opener, sock):
        accepted.append(sock)
        await released.wait()
        return await accept(opener, sock)

    async def main():
        async with AsyncExitStack() as stack:
            near = await stack.enter_async_context(
                LoopbackPeer(policy=LinkPolicy(is_in_other_zone=lambda peer: True))
            )
            far = [await stack.enter_async_context(LoopbackPeer()) for _ in range(4)]
            for peer in far:
                await until_async(lambda peer=peer: near.send(peer) or near.transport.has_link(peer.address))
            await until_async(lambda: not near.transport._pacer.is_active)
            monkeypatch.setattr(
                near.transport._pacer, "_paused_until_s", 0.0
            )  # a busy host delays handshakes
            addresses, connected = [peer.address for peer in far], near.connected.copy()
            near.faults.replace(to=addresses, from_=addresses)
            for peer in far:
                near.send(peer)
            await until_async(lambda: not is_lost or not near.transport.connected_peers())
            monkeypatch.setattr(link_opener.LinkOpener, "accept", accept_later)
            near.faults.replace(to=(), from_=())
            await until_async(lambda: accepted)
            await wait_ticks(near, 20)
            assert len(accepted) == 1
            assert all(map(near.transport.is_awaiting_link, addresses))
            released.set()
            await until_async(lambda: len(near.connected - connected) == 4)
            assert len(accepted) == 4

    run(main())
    gc.collect()


@pytest.mark.parametrize("is_in_other_zone", [True, False])
def test_only_writes_for_another_zone_count_toward_an_early_turn(monkeypatch, is_in_other_zone):
    sizes = []
    monkeypatch.setattr(HandshakePacer, "record_frame", lambda *_, write_bytes: sizes.append(write_bytes))

    async def main():
        policy = LinkPolicy(is_in_other_zone=lambda peer: is_in_other_zone)
        async with LoopbackPeer(policy=policy) as near, LoopbackPeer() as far:
            near.transport.send(far.address, b"write", Lane.WRITES)
            near.transport.send(far.address, b"probe", Lane.CONTROL)

    run(main())
    assert sizes == [5 if is_in_other_zone else 0, 0]
