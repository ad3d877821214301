"""An open link: a silent peer is given up in time, a slow one is not, and no frame holds up the others."""

import asyncio
import signal
import sys
import time
from itertools import pairwise
from pathlib import Path

import pytest

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Lane
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import frame_scheduler as long_frames
from kvgossip.runtime.transport import link as link_module
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport import transport as transport_module
from kvgossip.runtime.transport.websocket import DialledSocket
from tests.runtime.peers import Peer, run_with_two, until
from tests.suites import long

ROOT = Path(__file__).parents[3]


@pytest.fixture
def quick_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    """A silent peer is pinged after 0.2 s and given up after 0.6 s."""
    monkeypatch.setattr(link_module, "SILENCE_S", 0.6)
    monkeypatch.setattr(link_module, "PING_AFTER_S", 0.2)


@pytest.mark.usefixtures("quick_silence")
def test_a_silent_peer_is_given_up_and_reached_again_after_the_heal() -> None:
    async def main(one: Peer, two: Peer) -> None:
        one.send(two)
        await until(lambda: len(two.frames) == 1)
        one.faults.replace(to=[two.address], from_=[two.address])
        two.faults.replace(to=[one.address], from_=[one.address])
        one.send(two, b"lost")
        await until(lambda: not one.transport.linked())
        assert one.transport.counters()["links_silent"] == 1
        one.send(two, b"lost too")
        assert not one.transport.linked()
        one.faults.replace(to=[], from_=[])
        two.faults.replace(to=[], from_=[])
        await until(lambda: one.connected[two.address] == 2, timeout_s=3)
        one.send(two, b"found")
        await until(lambda: two.frames == [b"hello", b"found"])

    run_with_two(main)


@pytest.mark.linux
@pytest.mark.usefixtures("quick_silence")
@pytest.mark.parametrize("acknowledged_s", [0.0, 30.0])
def test_an_unanswered_link_is_kept_alive_by_pings_and_needs_none_while_all_is_acknowledged(
    monkeypatch: pytest.MonkeyPatch, acknowledged_s: float
) -> None:
    monkeypatch.setattr(link_module, "ACKNOWLEDGED_S", acknowledged_s)
    monkeypatch.setattr(transport_module, "CALM_TICK_S", 0.1)
    pings = 0
    ping = DialledSocket.ping

    async def counted(sock: DialledSocket) -> None:
        nonlocal pings
        pings += 1
        await ping(sock)

    monkeypatch.setattr(DialledSocket, "ping", counted)

    async def main(one: Peer, two: Peer) -> None:
        one.send(two)
        await until(lambda: len(two.frames) == 1)
        loop = asyncio.get_running_loop()
        end_s = loop.time() + 1.2
        await until(lambda: loop.time() > end_s)
        assert one.transport.counters()["links_silent"] == 0
        assert one.transport.linked() == [two.address]
        assert (pings > 0) == (acknowledged_s == 0)

    run_with_two(main)


@pytest.mark.long
@pytest.mark.usefixtures("quick_silence")
@pytest.mark.parametrize("frames", [1, long(50)])
def test_a_frozen_peer_is_given_up_although_its_kernel_answers_and_is_reached_when_it_thaws(
    monkeypatch: pytest.MonkeyPatch, frames: int
) -> None:
    """One frame fits its kernel and is acknowledged; of fifty most are not."""
    monkeypatch.setattr(link_module, "ACKNOWLEDGED_S", 0.4)

    async def main() -> None:
        other = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "tests.runtime.echo_peer", cwd=ROOT, stdout=asyncio.subprocess.PIPE
        )
        try:
            assert other.stdout is not None
            address = Address((await other.stdout.readline()).decode().strip())
            async with Peer() as one:
                one.send(address)
                await until(lambda: one.frames == [b"hello"])
                other.send_signal(signal.SIGSTOP)
                for number in range(frames):
                    one.send(address, b"%d" % number + b"x" * 100_000, is_bulk=True)
                await until(lambda: not one.transport.linked(), timeout_s=3)
                assert one.transport.counters()["links_silent"] == 1
                other.send_signal(signal.SIGCONT)
                await until(lambda: one.connected[address] == 2, timeout_s=6)
        finally:
            other.kill()
            await other.wait()

    run(main())


@pytest.mark.usefixtures("quick_silence")
def test_a_node_that_was_itself_asleep_blames_nobody() -> None:
    async def main(one: Peer, two: Peer) -> None:
        one.send(two)
        await until(lambda: len(two.frames) == 1)
        time.sleep(0.9)  # the whole process stands still, as after SIGSTOP
        one.send(two, b"awake")
        await until(lambda: two.frames[-1] == b"awake")
        assert one.transport.counters()["links_silent"] == 0
        assert one.transport.counters()["dials"] == 1

    run_with_two(main)


@pytest.mark.parametrize("direction", ["to", "from"])
def test_a_fault_drops_silently_in_its_direction_and_counts(direction: str) -> None:
    async def main(one: Peer, two: Peer) -> None:
        one.send(two, b"before")
        await until(lambda: two.frames == [b"before"])
        if direction == "to":
            one.faults.replace(to=[two.address], from_=[])
        else:
            two.faults.replace(to=[], from_=[one.address])
        one.send(two, b"cut")
        two.send(one, b"other way")
        await until(lambda: one.frames == [b"other way"])
        await until(lambda: one.faults.frames_dropped_to + two.faults.frames_dropped_from >= 1)
        assert two.frames == [b"before"]
        assert not one.failed

    run_with_two(main)


def test_others_get_a_turn_between_frames_that_take_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_frames, "thread_time", lambda: 0.0)  # the node is not busy with clients

    async def main(one: Peer, two: Peer) -> None:
        one.send(two)
        await until(lambda: len(two.frames) == 1)
        turns = 0
        turns_at: list[int] = []

        def take_long(sender: Address, data: bytes) -> None:
            time.sleep(2 * link_module._TURN_S)
            turns_at.append(turns)

        two.take = take_long
        for number in range(10):
            one.send(two, b"%d" % number)
        while len(turns_at) < 10:
            await asyncio.sleep(0)
            turns += 1
        assert len(set(turns_at)) == 10, turns_at

    run_with_two(main)


def test_the_large_frames_of_all_links_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_frames, "monotonic", lambda: 0.0)  # so no pause ends early on a busy machine
    monkeypatch.setattr(long_frames, "thread_time", lambda: 0.0)
    monkeypatch.setattr(long_frames, "WAIT_S_MAX", 60.0)

    async def main() -> None:
        async with Peer() as receiver, Peer() as one, Peer() as two:
            for sender in (one, two):
                sender.send(receiver)
            await until(lambda: len(receiver.frames) == 2)
            turns = 0
            turns_at: list[int] = []

            def take_long(sender: Address, data: bytes) -> None:
                time.sleep(2 * long_frames.LONG_S)
                turns_at.append(turns)

            receiver.take = take_long
            for sender in (one, two) * 4:
                sender.send(receiver, bytes(long_frames.LONG_BYTES))
            while len(turns_at) < 8:
                await asyncio.sleep(0)
                turns += 1
            assert min(b - a for a, b in pairwise(turns_at)) >= long_frames.PAUSE_TURNS - 1, turns_at

    run(main())


def test_a_frame_of_the_greatest_size_passes_and_a_larger_one_ends_the_link() -> None:
    async def main(one: Peer, two: Peer) -> None:
        one.send(two, b"x" * FRAME_BYTES_MAX, is_bulk=True)
        await until(lambda: len(two.received) == 1)
        one.send(two, b"x" * (FRAME_BYTES_MAX + 1), is_bulk=True)
        await until(lambda: two.transport.counters()["frames_malformed"] == 1)
        await until(lambda: one.connected[two.address] == 2)
        one.send(two, b"after")
        await until(lambda: two.frames[-1] == b"after")
        assert len(two.frames) == 2

    run_with_two(main)


@pytest.mark.linux
@pytest.mark.usefixtures("quick_silence")
@pytest.mark.parametrize("is_reply", [True, False])
def test_a_short_reply_needs_no_ping(monkeypatch: pytest.MonkeyPatch, is_reply: bool) -> None:
    monkeypatch.setattr(link_module, "ACKNOWLEDGED_S", 0.0)
    monkeypatch.setattr(link_module, "REPLY_S", 30.0)
    monkeypatch.setattr(link_module, "SILENCE_S", 30.0)
    monkeypatch.setattr(link_module, "PING_AFTER_S", 1.0)
    monkeypatch.setattr(transport_module, "CALM_TICK_S", 0.1)
    pings: list[DialledSocket] = []
    ping = DialledSocket.ping

    async def counted(sock: DialledSocket) -> None:
        pings.append(sock)
        await ping(sock)

    monkeypatch.setattr(DialledSocket, "ping", counted)

    async def main(one: Peer, two: Peer) -> None:
        one.send(two)
        await until(lambda: len(two.frames) == 1)
        two.send(one, b"are you there?")
        await until(lambda: len(one.frames) == 1)
        pings.clear()
        one.send(two, bytes(link_module.REPLY_BYTES_MAX + (not is_reply)))
        await until(lambda: len(two.frames) == 2)
        link = one.transport._link_to(two.address)
        assert link is not None
        await until(lambda: not link.is_unanswered)
        assert bool(pings) != is_reply

    run_with_two(main)


def test_a_link_that_carries_nothing_is_closed_although_it_waits_for_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(link_module, "IDLE_S", 1.0)
    monkeypatch.setattr(link_module, "PING_AFTER_S", 0.1)
    monkeypatch.setattr(transport_module, "CALM_TICK_S", 0.02)

    async def main(one: Peer, two: Peer) -> None:
        one.send(two)
        await until(lambda: len(two.frames) == 1)
        two.send(one, b"a reply")
        link = two.transport._link_to(one.address)
        assert link is not None
        await until(lambda: two.transport._link_to(one.address) is not link)
        assert not link.is_lost

    run_with_two(main)


def test_bulk_data_waits_while_the_kernel_has_much_to_send_and_writes_do_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    unsent_s, looks = [1.0], []

    def read_unsent_s(sock: tcp.Socket | None) -> float:
        looks.append(sock)
        return unsent_s[0]

    monkeypatch.setattr(tcp, "read_unsent_s", read_unsent_s)

    async def main(one: Peer, two: Peer) -> None:
        one.send(two, b"bulk", is_bulk=True)
        await until(lambda: len(looks) >= 2)
        one.transport.send(two.address, b"write", Lane.WRITES)
        await until(lambda: two.frames == [b"write"])
        unsent_s[0] = 0.0
        await until(lambda: two.frames == [b"write", b"bulk"])

    run_with_two(main)
