"""Tests an open link: keepalive, fault injection, frame limits and fair scheduling."""

import asyncio
import signal
import socket
import sys
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import pytest

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.model.ids import Address
from kvgossip.runtime.transport import frame_scheduler, tcp, transport
from kvgossip.runtime.transport import link as link_module
from kvgossip.runtime.transport.link import KeepaliveAction
from kvgossip.runtime.transport.websocket import DialedSocket
from kvgossip.wire.handling import Lane
from tests.kernel import needs_tcp_counters
from tests.runtime.peers import NEVER_S, LoopbackPeer
from tests.suites import slow
from tests.waiting import until_async

ROOT = Path(__file__).parents[3]


@pytest.fixture
def quick_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ping a silent peer after 0.2 s, and abort its link after 0.6 s."""
    monkeypatch.setattr(link_module, "SILENCE_TIMEOUT_S", 0.6)
    monkeypatch.setattr(link_module, "PING_AFTER_S", 0.2)


@pytest.mark.slow
@pytest.mark.usefixtures("quick_silence")
async def test_silent_link_is_aborted_and_reopened_after_the_partition_heals() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        first.faults.replace(to=[second.address], from_=[second.address])
        second.faults.replace(to=[first.address], from_=[first.address])
        first.send(second, b"lost")
        await until_async(lambda: not first.transport.connected_peers())
        assert first.transport.counters()["links_silent"] == 1
        first.send(second, b"lost too")
        assert not first.transport.connected_peers()
        first.faults.replace(to=[], from_=[])
        second.faults.replace(to=[], from_=[])
        await until_async(lambda: first.connected[second.address] == 2)
        first.send(second, b"found")
        await until_async(lambda: second.frames == [b"hello", b"found"])


@needs_tcp_counters
@pytest.mark.parametrize("acknowledged_s", [0.0, 30 * NEVER_S])
async def test_pings_keep_a_link_alive_but_are_skipped_while_tcp_acknowledges(
    monkeypatch: pytest.MonkeyPatch, acknowledged_s: float
) -> None:
    monkeypatch.setattr(link_module, "ACKED_GRACE_S", acknowledged_s)
    monkeypatch.setattr(link_module, "PING_AFTER_S", NEVER_S)
    monkeypatch.setattr(link_module, "SILENCE_TIMEOUT_S", 3 * NEVER_S)
    pings = 0
    ping = DialedSocket.ping

    async def counting_ping(sock: DialedSocket) -> None:
        nonlocal pings
        pings += 1
        await ping(sock)

    monkeypatch.setattr(DialedSocket, "ping", counting_ping)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        link = first.transport._peers.link_to(second.address)
        assert link is not None
        await until_async(lambda: not tcp.read_progress(link._sock.get_extra_info("socket")).has_unacked_data)
        now_s = asyncio.get_running_loop().time()
        action = link.poll_keepalive(now_s + 2 * NEVER_S)
        assert action is (KeepaliveAction.NONE if acknowledged_s else KeepaliveAction.PING)
        if action is KeepaliveAction.PING:
            await until_async(lambda: not link.keepalive.is_awaiting_response, "the pong")
        assert link.poll_keepalive(now_s + 6 * NEVER_S) is KeepaliveAction.NONE
        assert first.transport.counters()["links_silent"] == 0
        assert first.transport.connected_peers() == [second.address]
        assert (pings > 0) == (acknowledged_s == 0)


@pytest.mark.slow
@pytest.mark.usefixtures("quick_silence")
@pytest.mark.parametrize("frames", [1, slow(50)])
async def test_frozen_peer_is_detected_despite_tcp_acks_and_reconnects_when_resumed(
    monkeypatch: pytest.MonkeyPatch, frames: int
) -> None:
    """One frame fits into the peer's socket buffer and is acknowledged. Fifty do not."""
    monkeypatch.setattr(link_module, "ACKED_GRACE_S", 0.4)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "tests.runtime.echo_peer", cwd=ROOT, stdout=asyncio.subprocess.PIPE
    )
    try:
        assert process.stdout is not None
        address = Address((await process.stdout.readline()).decode().strip())
        async with LoopbackPeer() as first:
            first.send(address)
            await until_async(lambda: first.frames == [b"hello"])
            process.send_signal(signal.SIGSTOP)
            for index in range(frames):
                first.send(address, b"%d" % index + b"x" * 100_000, is_bulk=True)
            await until_async(lambda: not first.transport.connected_peers())
            assert first.transport.counters()["links_silent"] == 1
            process.send_signal(signal.SIGCONT)
            await until_async(lambda: first.connected[address] == 2)
    finally:
        process.kill()
        await process.wait()


@pytest.mark.linux
@pytest.mark.parametrize("ending", ["longer silence", "end of the snapshot"])
async def test_link_with_a_snapshot_outlasts_the_silence_timeout(
    monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    monkeypatch.setattr(link_module, "SILENCE_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(link_module, "KEPT_GRACE_S", 2 * NEVER_S)
    monkeypatch.setattr(tcp, "read_progress", lambda sock: tcp.Progress(0, 0, has_unacked_data=True))
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        peer, now_s = first.transport._peers.get(second.address), asyncio.get_running_loop().time()
        link, options = peer.link, {}
        monkeypatch.setattr(tcp, "set_option", lambda sock, name, value: options.update({name: value}))
        first.transport._must_keep_link = lambda address: True
        first.transport._check_peer(peer, now_s + 2 * NEVER_S, 0.0)
        assert not link.is_lost
        assert options["TCP_USER_TIMEOUT"] == tcp.USER_TIMEOUT_MS + 2_000 * NEVER_S
        if ending == "longer silence":
            first.transport._check_peer(peer, now_s + 4 * NEVER_S, 0.0)
        else:
            first.transport._must_keep_link = lambda address: False
            first.transport._check_peer(peer, now_s + 2 * NEVER_S, 0.0)
            assert options["TCP_USER_TIMEOUT"] == tcp.USER_TIMEOUT_MS
        assert link.is_lost


async def test_local_stall_does_not_abort_links() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        link = first.transport._peers.link_to(second.address)
        assert link is not None
        # After a long SIGSTOP, the last send and the overdue tick are both far in the past.
        link.keepalive._silent_since_s -= NEVER_S
        first.transport._tick_due_s = asyncio.get_running_loop().time() - NEVER_S
        first.transport._tick()
        first.send(second, b"awake")
        await until_async(lambda: second.frames[-1] == b"awake")
        assert first.transport.counters()["links_silent"] == 0
        assert first.transport.counters()["dials"] == 1


@pytest.mark.parametrize("direction", ["to", "from"])
async def test_injected_fault_drops_and_counts_frames_in_one_direction(direction: str) -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second, b"before")
        await until_async(lambda: second.frames == [b"before"])
        if direction == "to":
            first.faults.replace(to=[second.address], from_=[])
        else:
            second.faults.replace(to=[], from_=[first.address])
        first.send(second, b"cut")
        second.send(first, b"other way")
        await until_async(lambda: first.frames == [b"other way"])
        await until_async(lambda: first.faults.frames_dropped_to + second.faults.frames_dropped_from >= 1)
        assert second.frames == [b"before"]
        assert not first.failed


async def test_reader_yields_between_expensive_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frame_scheduler, "thread_time", lambda: 0.0)  # the node is not busy with clients
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        iterations = 0
        handled_at: list[int] = []

        def slow_handler(sender: Address, data: bytes) -> None:
            time.sleep(2 * link_module._YIELD_AFTER_S)
            handled_at.append(iterations)

        second.on_frame = slow_handler
        for index in range(10):
            first.send(second, b"%d" % index)
        while len(handled_at) < 10:
            await asyncio.sleep(0)
            iterations += 1
        assert len(set(handled_at)) == 10, handled_at


async def test_the_large_frames_of_all_links_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frame_scheduler, "monotonic", lambda: 0.0)  # so no pause ends early on a busy machine
    monkeypatch.setattr(frame_scheduler, "thread_time", lambda: 0.0)
    monkeypatch.setattr(frame_scheduler, "WAIT_S_MAX", NEVER_S)
    async with LoopbackPeer() as receiver, LoopbackPeer() as first, LoopbackPeer() as second:
        for sender in (first, second):
            sender.send(receiver)
        await until_async(lambda: len(receiver.frames) == 2)
        iterations = 0
        handled_at: list[int] = []

        def slow_handler(sender: Address, data: bytes) -> None:
            time.sleep(2 * frame_scheduler.EXPENSIVE_FRAME_S)
            handled_at.append(iterations)

        receiver.on_frame = slow_handler
        for sender in (first, second) * 4:
            sender.send(receiver, bytes(frame_scheduler.EXPENSIVE_FRAME_BYTES))
        while len(handled_at) < 8:
            await asyncio.sleep(0)
            iterations += 1
        assert min(b - a for a, b in pairwise(handled_at)) >= frame_scheduler.PAUSE_ITERATIONS - 1, handled_at


@pytest.mark.usefixtures("quick_redial")
async def test_maximum_size_frame_passes_and_a_larger_one_closes_the_link() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second, b"x" * FRAME_BYTES_MAX, is_bulk=True)
        await until_async(lambda: len(second.received) == 1)
        first.send(second, b"x" * (FRAME_BYTES_MAX + 1), is_bulk=True)
        await until_async(lambda: second.transport.counters()["frames_malformed"] == 1)
        await until_async(lambda: first.connected[second.address] == 2)
        first.send(second, b"after")
        await until_async(lambda: second.frames[-1] == b"after")
        assert len(second.frames) == 2


@pytest.mark.slow
@needs_tcp_counters
@pytest.mark.usefixtures("quick_silence")
@pytest.mark.parametrize("is_reply", [True, False])
async def test_a_short_reply_needs_no_ping(monkeypatch: pytest.MonkeyPatch, is_reply: bool) -> None:
    monkeypatch.setattr(link_module, "ACKED_GRACE_S", 0.0)
    monkeypatch.setattr(link_module, "REPLY_WINDOW_S", NEVER_S)
    monkeypatch.setattr(link_module, "SILENCE_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(link_module, "PING_AFTER_S", 1.0)
    monkeypatch.setattr(transport, "IDLE_TICK_S", 0.1)
    pings: list[DialedSocket] = []
    ping = DialedSocket.ping

    async def counting_ping(sock: DialedSocket) -> None:
        pings.append(sock)
        await ping(sock)

    monkeypatch.setattr(DialedSocket, "ping", counting_ping)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        second.send(first, b"are you there?")
        await until_async(lambda: len(first.frames) == 1)
        pings.clear()
        first.send(second, bytes(link_module.REPLY_BYTES_MAX + (not is_reply)))
        await until_async(lambda: len(second.frames) == 2)
        link = first.transport._peers.link_to(second.address)
        assert link is not None
        await until_async(lambda: not link.keepalive.is_awaiting_response)
        assert bool(pings) != is_reply


async def test_idle_link_is_closed_gracefully(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transport, "FULL_CHECK_TICKS", 3)
    monkeypatch.setattr(link_module, "PING_AFTER_S", 0.1)
    monkeypatch.setattr(transport, "IDLE_TICK_S", 0.02)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        second.send(first, b"a reply")
        link = second.transport._peers.link_to(first.address)
        assert link is not None
        monkeypatch.setattr(link_module, "IDLE_TIMEOUT_S", 0.3)
        await until_async(lambda: second.transport._peers.link_to(first.address) is not link)
        assert not link.is_lost


@needs_tcp_counters
def test_backlog_behind_a_closed_receive_window_takes_long_even_on_loopback() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 10)
        with socket.create_connection(server.getsockname()) as sender, server.accept()[0]:
            tcp.tune(sender)
            assert tcp.read_unsent_s(sender) == 0
            sender.setblocking(False)
            with suppress(BlockingIOError):
                while True:
                    sender.send(bytes(8 << 10))
            assert tcp.read_unsent_s(sender) > link_module.UNSENT_S


async def test_kernel_backlog_defers_bulk_data_but_not_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    unsent_s, polls = [1.0], []

    def read_unsent_s(sock: tcp.Socket | None) -> float:
        polls.append(sock)
        return unsent_s[0]

    monkeypatch.setattr(tcp, "read_unsent_s", read_unsent_s)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second, b"bulk", is_bulk=True)
        await until_async(lambda: len(polls) >= 2)
        first.transport.send(second.address, b"write", Lane.WRITES)
        await until_async(lambda: second.frames == [b"write"])
        unsent_s[0] = 0.0
        await until_async(lambda: second.frames == [b"write", b"bulk"])
