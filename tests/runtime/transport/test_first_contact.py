"""Links open early after a partition and in few round trips, without weakening the handshake."""

import asyncio
from base64 import b64encode

import pytest
from aiohttp import ClientSession

from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.runtime.telemetry import watchdog
from kvgossip.runtime.telemetry.watchdog import CpuStarvation
from kvgossip.runtime.transport import (
    dial_scheduler,
    link_opener,
    peer_state,
    transport,
    websocket,
)
from kvgossip.runtime.transport.dial_scheduler import CONCURRENT_DIALS_MAX, OVERLAP_SPACING_S
from kvgossip.runtime.transport.handshake import LinkHandshake, PeerHello, TlsMode
from kvgossip.runtime.transport.websocket import HELLO_HEADER, PEER_PATH, DialedSocket, PeerSocket
from tests.runtime.peers import NEVER_S, LoopbackPeer, hang_dials, wait_ticks
from tests.waiting import until_async

HELLO, PROOF, WELCOME, REFUSE = b"\x01", b"\x03", b"\x04", b"\x05"


@pytest.fixture
def quick_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    """Mark peers unreachable immediately, overlap dials at every tick, and never time them out."""
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.0)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_LAG_FACTOR", 0)
    monkeypatch.setattr(transport, "TICK_S", 0.01)
    monkeypatch.setattr(dial_scheduler, "OVERLAP_INTERVAL_S", 0.0)
    monkeypatch.setattr(dial_scheduler, "OVERLAP_SPACING_S", 0.0)
    monkeypatch.setattr(dial_scheduler, "STARVED_S", NEVER_S)
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", NEVER_S)


@pytest.mark.parametrize("is_header_ignored", [False, True], ids=["present release", "older acceptor"])
async def test_the_hello_travels_in_the_upgrade_unless_the_acceptor_ignores_it(
    monkeypatch: pytest.MonkeyPatch, is_header_ignored: bool
) -> None:
    kinds: list[bytes] = []
    send = DialedSocket.send_bytes

    async def record(sock: DialedSocket, data: bytes) -> None:
        kinds.append(data[:1])
        await send(sock, data)

    monkeypatch.setattr(DialedSocket, "send_bytes", record)
    if is_header_ignored:
        monkeypatch.setattr(websocket, "_read_hello", lambda headers: b"")
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second, b"x")
        await until_async(lambda: second.frames == [b"x"])
        assert kinds == [HELLO] * is_header_ignored + [PROOF, b"x"]


async def test_replayed_upgrade_and_proof_are_rejected() -> None:
    local = PeerHello("test", Address("127.0.0.1:9"), bytes(16), TlsMode.PLAIN.nonce_prefix.ljust(32))
    handshake = LinkHandshake(
        local, ClusterSecret.derive("test", b"a secret for this test").handshake_key, is_dialer=True
    )
    headers = {HELLO_HEADER: b64encode(handshake.start() or b"").decode()}
    async with LoopbackPeer(secret=b"a secret for this test") as first, ClientSession() as session:
        proof = None
        for expected in (WELCOME, REFUSE):
            async with session.ws_connect(
                f"http://{first.bound_address}{PEER_PATH}", headers=headers
            ) as sock:
                response = await sock.receive_bytes()
                proof = proof or handshake.receive(response)
                assert proof is not None
                await sock.send_bytes(proof)
                assert (await sock.receive_bytes())[:1] == expected
        assert first.connected == {local.address: 1}


@pytest.mark.parametrize("frame", [b"\x01nonsense", PROOF + bytes(16), bytes(2_000)], ids=len)
async def test_malformed_hello_header_is_rejected(frame: bytes) -> None:
    async with LoopbackPeer() as first, ClientSession() as session:
        headers = {HELLO_HEADER: b64encode(frame).decode()}
        async with session.ws_connect(f"http://{first.bound_address}{PEER_PATH}", headers=headers) as sock:
            assert (await sock.receive_bytes())[:1] == REFUSE
        assert not first.connected


@pytest.mark.usefixtures("quick_overlap")
@pytest.mark.parametrize("name", [None, "localhost"], ids=["by its address", "by another name"])
@pytest.mark.parametrize("do_all_connect", [False, True], ids=["the newest connects", "all connect"])
async def test_overlapping_dials_result_in_one_link(
    monkeypatch: pytest.MonkeyPatch, name: str | None, do_all_connect: bool
) -> None:
    async with LoopbackPeer() as first, LoopbackPeer(name=name) as second:
        dialer = first.transport._connector._opener._dialer
        connect, healed, attempts = dialer.connect, asyncio.Event(), []

        async def through_partition(address: Address, *others) -> PeerSocket:
            attempts.append(address)
            if len(attempts) < 3:
                await healed.wait()
            elif do_all_connect:
                healed.set()
            return await connect(address, *others)

        monkeypatch.setattr(dialer, "connect", through_partition)
        first.send(second.bound_address)
        state = first.transport._peers[second.bound_address]
        await until_async(lambda: bool(first.connected) and not state.is_dialing)
        first.send(second.bound_address, b"after")
        await until_async(lambda: second.frames == [b"after"])
        assert second.connected == {first.address: 1}
        assert first.connected == {second.address: 1, second.bound_address: 1}
        assert first.transport.last_dial_result(second.bound_address).state.value == "reached"


@pytest.mark.usefixtures("quick_overlap")
@pytest.mark.parametrize(
    ("starved_s", "count"), [(NEVER_S, CONCURRENT_DIALS_MAX), (-1.0, 1)], ids=["", "starved"]
)
async def test_concurrent_dials_to_one_peer_are_bounded(
    monkeypatch: pytest.MonkeyPatch, starved_s: float, count: int
) -> None:
    monkeypatch.setattr(dial_scheduler, "STARVED_S", starved_s)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        hang_dials(first)
        first.send(second)
        await until_async(lambda: first.transport.counters()["dials"] >= count)
        await wait_ticks(first, 10)
        assert first.transport.counters()["dials"] == count


@pytest.mark.usefixtures("quick_overlap")
async def test_overlapping_dials_are_rate_limited_across_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial_scheduler, "OVERLAP_SPACING_S", OVERLAP_SPACING_S)
    async with LoopbackPeer() as first:
        hang_dials(first)
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        for port in range(1, 21):
            first.send(Address(f"127.0.0.1:{port}"))
        await until_async(lambda: first.transport.counters()["dials"] >= 22)
        assert first.transport.counters()["dials"] <= 21 + (loop.time() - started_s) / OVERLAP_SPACING_S


@pytest.mark.parametrize(("cpu_s", "starved_s"), [(0.6, 0.0), (0.1, 0.4)], ids=["busy", "starved"])
def test_lag_from_own_work_is_not_starvation(
    monkeypatch: pytest.MonkeyPatch, cpu_s: float, starved_s: float
) -> None:
    monkeypatch.setattr(watchdog, "process_time", iter((0.0, cpu_s)).__next__)
    starvation = CpuStarvation()
    starvation.record(0.5)
    assert starvation.seconds == pytest.approx(starved_s)
