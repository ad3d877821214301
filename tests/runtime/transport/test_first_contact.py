"""Links open early after a partition and in few round trips, without weakening the handshake."""

import asyncio
from base64 import b64encode

import pytest
from aiohttp import ClientSession

from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.telemetry import loop_lag as lateness
from kvgossip.runtime.telemetry.loop_lag import Starvation
from kvgossip.runtime.transport import link_opener as openings
from kvgossip.runtime.transport import peer_state as peer_module
from kvgossip.runtime.transport import transport, websocket
from kvgossip.runtime.transport.handshake import Handshake, Introduction
from kvgossip.runtime.transport.peer_state import OVERLAP_PAUSE_S, TRIES_AT_ONCE_MAX
from kvgossip.runtime.transport.tls_negotiation import TlsSign
from kvgossip.runtime.transport.websocket import HELLO_HEADER, PEER_PATH, DialledSocket, PeerSocket
from tests.runtime.peers import Peer, hang_dials, run_with_two, until

HELLO, PROOF, WELCOME, REFUSE = b"\x01", b"\x03", b"\x04", b"\x05"


@pytest.fixture
def quick_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer counts as unreachable at once, tries overlap at every tick, and none times out."""
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.0)
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_LATE", 0)
    monkeypatch.setattr(transport, "_TICK_S", 0.01)
    monkeypatch.setattr(transport, "OVERLAP_S", 0.0)
    monkeypatch.setattr(transport, "OVERLAP_PAUSE_S", 0.0)
    monkeypatch.setattr(transport, "STARVED_S", 60.0)
    monkeypatch.setattr(openings, "OPENING_TIMEOUT_S", 60.0)


async def some_ticks(peer: Peer) -> None:
    count = peer.transport._tick_count
    await until(lambda: peer.transport._tick_count >= count + 10)


@pytest.mark.parametrize("is_header_ignored", [False, True], ids=["present release", "older acceptor"])
def test_the_hello_travels_in_the_upgrade_unless_the_acceptor_ignores_it(
    monkeypatch: pytest.MonkeyPatch, is_header_ignored: bool
) -> None:
    kinds: list[bytes] = []
    send = DialledSocket.send_bytes

    async def record(sock: DialledSocket, data: bytes) -> None:
        kinds.append(data[:1])
        await send(sock, data)

    monkeypatch.setattr(DialledSocket, "send_bytes", record)
    if is_header_ignored:
        monkeypatch.setattr(websocket, "_read_hello", lambda headers: b"")

    async def main(one: Peer, two: Peer) -> None:
        one.send(two, b"x")
        await until(lambda: two.frames == [b"x"])
        assert kinds == [HELLO] * is_header_ignored + [PROOF, b"x"]

    run_with_two(main)


def test_a_recorded_upgrade_and_proof_open_no_second_link() -> None:
    mine = Introduction("test", Address("127.0.0.1:9"), bytes(16), TlsSign.PLAIN.value.ljust(32))
    handshake = Handshake(
        mine, ClusterSecret.derive("test", b"a secret for this test").plain_key, is_dialler=True
    )
    headers = {HELLO_HEADER: b64encode(handshake.start() or b"").decode()}

    async def main() -> None:
        async with Peer(secret=b"a secret for this test") as one, ClientSession() as session:
            proof = None
            for expected in (WELCOME, REFUSE):
                async with session.ws_connect(f"http://{one.dialled}{PEER_PATH}", headers=headers) as sock:
                    answer = await sock.receive_bytes()
                    proof = proof or handshake.receive(answer)
                    assert proof is not None
                    await sock.send_bytes(proof)
                    assert (await sock.receive_bytes())[:1] == expected
            assert one.connected == {mine.address: 1}

    run(main())


@pytest.mark.parametrize("frame", [b"\x01nonsense", PROOF + bytes(16), bytes(2_000)], ids=len)
def test_a_bad_frame_in_the_upgrade_is_refused(frame: bytes) -> None:
    async def main() -> None:
        async with Peer() as one, ClientSession() as session:
            headers = {HELLO_HEADER: b64encode(frame).decode()}
            async with session.ws_connect(f"http://{one.dialled}{PEER_PATH}", headers=headers) as sock:
                assert (await sock.receive_bytes())[:1] == REFUSE
            assert not one.connected

    run(main())


@pytest.mark.usefixtures("quick_overlap")
@pytest.mark.parametrize("name", [None, "localhost"], ids=["by its address", "by another name"])
@pytest.mark.parametrize("do_all_connect", [False, True], ids=["the newest connects", "all connect"])
def test_overlapping_tries_end_in_one_link(
    monkeypatch: pytest.MonkeyPatch, name: str | None, do_all_connect: bool
) -> None:
    async def main() -> None:
        async with Peer() as one, Peer(name=name) as two:
            dialler = one.transport._openings._dialler
            connect, healed, tries = dialler.connect, asyncio.Event(), []

            async def through_cut(address: Address) -> PeerSocket:
                tries.append(address)
                if len(tries) < 3:
                    await healed.wait()
                elif do_all_connect:
                    healed.set()
                return await connect(address)

            monkeypatch.setattr(dialler, "connect", through_cut)
            one.send(two.dialled)
            dialled = one.transport._peers[two.dialled]
            await until(lambda: bool(one.connected) and not dialled.is_dialling)
            one.send(two.dialled, b"after")
            await until(lambda: two.frames == [b"after"])
            assert two.connected == {one.address: 1}
            assert one.connected == {two.address: 1, two.dialled: 1}
            assert one.transport.last_answer(two.dialled).state.value == "reached"

    run(main())


@pytest.mark.usefixtures("quick_overlap")
@pytest.mark.parametrize(("starved_s", "count"), [(60.0, TRIES_AT_ONCE_MAX), (-1.0, 1)], ids=["", "starved"])
def test_tries_for_one_peer_are_bounded(
    monkeypatch: pytest.MonkeyPatch, starved_s: float, count: int
) -> None:
    monkeypatch.setattr(transport, "STARVED_S", starved_s)

    async def main(one: Peer, two: Peer) -> None:
        hang_dials(one)
        one.send(two)
        await until(lambda: one.transport.counters()["dials"] >= count)
        await some_ticks(one)
        assert one.transport.counters()["dials"] == count

    run_with_two(main)


@pytest.mark.usefixtures("quick_overlap")
def test_many_silent_peers_share_one_rate_of_overlapping_tries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "OVERLAP_PAUSE_S", OVERLAP_PAUSE_S)

    async def main() -> None:
        async with Peer() as one:
            hang_dials(one)
            loop = asyncio.get_running_loop()
            began_s = loop.time()
            for port in range(1, 21):
                one.send(Address(f"127.0.0.1:{port}"))
            await until(lambda: one.transport.counters()["dials"] >= 22)
            assert one.transport.counters()["dials"] <= 21 + (loop.time() - began_s) / OVERLAP_PAUSE_S

    run(main())


@pytest.mark.parametrize(("worked_s", "starved_s"), [(0.6, 0.0), (0.1, 0.4)], ids=["busy", "starved"])
def test_lateness_from_own_work_is_not_starvation(
    monkeypatch: pytest.MonkeyPatch, worked_s: float, starved_s: float
) -> None:
    monkeypatch.setattr(lateness, "process_time", iter((0.0, worked_s)).__next__)
    starvation = Starvation()
    starvation.note(0.5)
    assert starvation.seconds == pytest.approx(starved_s)
