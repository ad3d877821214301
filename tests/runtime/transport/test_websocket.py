"""The listener for peers: strangers are answered, bounded, and closed within seconds."""

import asyncio
import socket
from collections.abc import Callable, Coroutine

import pytest
from aiohttp import ClientSession, WSMsgType, WSServerHandshakeError

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import websocket as websocket_module
from kvgossip.runtime.transport.websocket import OPENINGS_MAX, PEER_PATH
from tests.runtime.peers import Peer, until


def test_garbage_before_the_handshake_is_answered_by_a_closed_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(websocket_module, "OPENING_TIMEOUT_S", 2.0)

    async def main() -> None:
        async with Peer() as one, ClientSession() as session:
            url = f"http://{one.dialled}{PEER_PATH}"
            for garbage in (b"", b"\x00" * 100, b"\x01kvgossip\x00\x01", b"\xff" * 5_000):
                async with session.ws_connect(url) as stranger:
                    await stranger.send_bytes(garbage)
                    answer = await stranger.receive()
                    assert answer.type is WSMsgType.BINARY
                    assert answer.data[:1] == b"\x05"
                    assert (await stranger.receive()).type is WSMsgType.CLOSE
            async with session.ws_connect(url) as stranger:
                await stranger.send_bytes(b"x" * (FRAME_BYTES_MAX + 1))
                assert (await stranger.receive()).type in (WSMsgType.CLOSE, WSMsgType.BINARY)
            async with session.get(url) as answer_to_http:
                assert answer_to_http.status == 404
            await until(lambda: one.transport.counters()["openings_failed"] >= 5, timeout_s=4)
            assert not one.received

    run(main())


def test_a_web_page_cannot_open_a_link() -> None:
    async def main() -> None:
        async with Peer() as one, ClientSession() as session:
            with pytest.raises(WSServerHandshakeError) as refused:
                await session.ws_connect(f"http://{one.dialled}{PEER_PATH}", origin="http://evil.example")
            assert refused.value.status == 404

    run(main())


@pytest.mark.long
def test_half_open_connections_are_closed_within_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket_module, "OPENING_TIMEOUT_S", 2.0)

    async def main() -> None:
        async with Peer() as one:
            loop = asyncio.get_running_loop()
            started_s = loop.time()
            strangers = [await asyncio.open_connection("127.0.0.1", one.port) for _ in range(2)]
            strangers[0][1].write(b"GET /v1/peer HTTP/1.1\r\nHost: x\r\n")
            async with ClientSession() as session:
                stranger = await session.ws_connect(f"http://{one.dialled}{PEER_PATH}")  # and no hello
                for reader, writer in strangers:
                    assert await asyncio.wait_for(reader.read(), 4) == b""
                    writer.close()
                assert (await stranger.receive(4)).type in (WSMsgType.CLOSED, WSMsgType.ERROR)
            assert loop.time() - started_s < 4
            assert one.transport.counters()["openings_failed"] == 3

    run(main())


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_a_flood_of_openings_is_bounded(run: Callable[[Coroutine[None, None, None]], None]) -> None:
    """Also where the loop accepts all that wait in one turn, as that of asyncio does."""

    def is_closed(stranger: socket.socket) -> bool:
        try:
            return stranger.recv(1) == b""
        except BlockingIOError:
            return False
        except ConnectionError:
            return True

    async def main() -> None:
        async with Peer() as one, Peer() as two:
            strangers = [socket.create_connection(("127.0.0.1", one.port)) for _ in range(OPENINGS_MAX + 36)]
            for stranger in strangers:
                stranger.setblocking(False)
            await until(lambda: one.transport.counters()["openings_failed"] >= 36)
            await until(lambda: sum(map(is_closed, strangers)) == 36)
            two.send(one, b"through")
            await until(lambda: one.frames == [b"through"])
            for stranger in strangers:
                stranger.close()

    run(main())
