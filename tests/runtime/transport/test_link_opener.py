"""Two nodes that open links to each other at once end with exactly one, and wait for no try that hangs."""

import asyncio
import time
from random import Random

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import link_opener as openings_module
from kvgossip.runtime.transport import peer_state as peer_module
from kvgossip.runtime.transport.link_opener import Openings
from kvgossip.runtime.transport.websocket import AcceptedSocket, DialledSocket
from tests.runtime.peers import Peer, hang_dials, run_with_two, until


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(3))
def test_of_many_simultaneous_opens_exactly_one_link_is_kept_and_no_frame_is_lost(seed: int) -> None:
    async def main() -> None:
        rng = Random(seed)
        for _ in range(15):
            async with Peer() as one, Peer() as two:
                later_s = rng.choice([0, 0, rng.uniform(0, 0.004)])
                one.send(two, b"a")
                if later_s:
                    await asyncio.sleep(later_s)
                two.send(one, b"b")
                await until(lambda: one.frames == [b"b"] and two.frames == [b"a"])
                for number in range(20):
                    one.send(two, b"%d" % number)
                    two.send(one, b"%d" % number)
                await until(lambda: len(one.frames) == len(two.frames) == 21)
                assert one.connected == {two.address: 1}
                assert two.connected == {one.address: 1}
                assert not one.failed
                assert not two.failed
                # Open connections as the listeners see them: one of the two carries the link.
                assert one.transport.linked() == [two.address]
                assert two.transport.linked() == [one.address]

    run(main())


def test_two_names_dialled_at_once_end_in_one_link() -> None:
    async def main() -> None:
        async with Peer() as one, Peer(name="localhost") as two:
            one.send(two.address, b"a")
            one.send(two.dialled, b"b")
            await until(lambda: sorted(two.frames) == [b"a", b"b"])
            await until(lambda: set(one.connected) == {two.address, two.dialled})
            assert two.connected == {one.address: 1}

    run(main())


@pytest.mark.parametrize("is_tapped", [False, True])
def test_a_link_needs_the_same_certificate_on_both_sides(
    monkeypatch: pytest.MonkeyPatch, is_tapped: bool
) -> None:
    """Whoever decrypts between two nodes shows the dialler a certificate of its own."""
    shown, seen = b"1" * 32, (b"2" if is_tapped else b"1") * 32
    monkeypatch.setattr(AcceptedSocket, "certificate_hash", property(lambda sock: shown))
    monkeypatch.setattr(DialledSocket, "certificate_hash", property(lambda sock: seen))
    make_hello = Openings._make_hello
    monkeypatch.setattr(Openings, "_make_hello", lambda openings, is_encrypted: make_hello(openings, True))

    async def main(one: Peer, two: Peer) -> None:
        one.send(two, b"there")
        await until(lambda: bool(two.frames or one.failed))
        assert bool(one.failed) == is_tapped
        if is_tapped:
            assert "something between them decrypts" in one.transport.last_answer(two.address).reason

    run_with_two(main)


def test_a_restarted_peer_takes_the_place_of_its_old_link() -> None:
    async def main() -> None:
        async with Peer() as one:
            two = Peer()
            async with two:
                one.send(two)
                await until(lambda: len(two.frames) == 1)
            async with Peer(port=two.port) as again:
                again.send(one, b"new start")
                await until(lambda: one.frames == [b"new start"])
                one.send(again, b"seen")
                await until(lambda: again.frames == [b"seen"])

    run(main())


def test_who_reaches_us_while_our_own_try_hangs_does_not_wait_for_its_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The lesser address waits only for a try that has sent its proof. The other one is ended."""
    assert openings_module.OWN_TRY_WAIT_S < peer_module.FRAMES_WAIT_S
    monkeypatch.setattr(openings_module, "OWN_TRY_WAIT_S", 60.0)
    monkeypatch.setattr(openings_module, "OPENING_TIMEOUT_S", 60.0)

    async def main(one: Peer, two: Peer) -> None:
        lesser, greater = sorted((one, two), key=lambda peer: peer.address)
        hang_dials(lesser)
        lesser.send(greater, b"down")
        assert lesser.transport.counters()["dials"] == 1
        greater.send(lesser, b"up")
        await until(lambda: lesser.frames == [b"up"] and greater.frames == [b"down"])
        await until(lambda: not lesser.transport._peers[greater.address].is_dialling)
        assert not lesser.failed
        assert not greater.failed

    run_with_two(main)


@pytest.mark.long
def test_a_handshake_with_a_cut_peer_hangs_and_goes_on_after_the_heal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.3)

    async def main(one: Peer, two: Peer) -> None:
        began_s = time.monotonic()
        two.faults.replace(to=[one.address], from_=[one.address])
        one.send(two)
        await until(lambda: bool(one.failed), timeout_s=4)
        assert one.event_names() == ["peer-unreachable"]
        assert not two.connected
        one.send(two, b"lost")
        await until(lambda: one.failed[two.address] == 2)
        await until(lambda: time.monotonic() > began_s + 3)
        two.faults.replace(to=[], from_=[])
        await until(lambda: one.connected[two.address] == 1, timeout_s=4)
        assert one.transport.counters()["dials"] == 1, "a frame waits for two seconds, the handshake for ten"
        one.send(two, b"there")
        await until(lambda: two.frames == [b"there"])
        assert one.event_names() == ["peer-unreachable", "peer-reached"]

    run_with_two(main)
