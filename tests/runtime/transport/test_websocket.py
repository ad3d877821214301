"""Tests that the peer listener limits unauthenticated connections and closes them."""

import asyncio
import socket
from collections.abc import Callable, Coroutine

import pytest
from aiohttp import ClientSession, WSMsgType, WSServerHandshakeError

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import link_opener, websocket
from kvgossip.runtime.transport.websocket import PEER_PATH
from tests.runtime.peers import NEVER_S, LoopbackPeer
from tests.waiting import DEADLINE_S, until_async


async def test_garbage_instead_of_a_handshake_closes_the_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(websocket, "OPENING_TIMEOUT_S", NEVER_S)
    async with LoopbackPeer() as first, ClientSession() as session:
        url = f"http://{first.bound_address}{PEER_PATH}"
        for garbage in (b"", b"\x00" * 100, b"\x01kvgossip\x00\x01", b"\xff" * 5_000):
            async with session.ws_connect(url) as outsider:
                await outsider.send_bytes(garbage)
                response = await outsider.receive()
                assert response.type is WSMsgType.BINARY
                assert response.data[:1] == b"\x05"
                assert (await outsider.receive()).type is WSMsgType.CLOSE
        async with session.ws_connect(url) as outsider:
            await outsider.send_bytes(b"x" * (FRAME_BYTES_MAX + 1))
            assert (await outsider.receive()).type in (WSMsgType.CLOSE, WSMsgType.BINARY)
        async with session.get(url) as http_response:
            assert http_response.status == 404
        listener = first.transport._listener
        for connection in list(listener._pending):  # a failure is counted when its timer fires
            listener._abort_pending(connection)
        assert first.transport.counters()["openings_failed"] >= 5
        assert not first.received


async def test_a_web_page_cannot_open_a_link() -> None:
    async with LoopbackPeer() as first, ClientSession() as session:
        with pytest.raises(WSServerHandshakeError) as caught:
            await session.ws_connect(f"http://{first.bound_address}{PEER_PATH}", origin="http://evil.example")
        assert caught.value.status == 404


@pytest.mark.slow
async def test_half_open_connections_are_closed_by_the_opening_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(websocket, "OPENING_TIMEOUT_S", 2.0)
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", NEVER_S)
    async with LoopbackPeer() as first:
        outsiders = [await asyncio.open_connection("127.0.0.1", first.port) for _ in range(2)]
        outsiders[0][1].write(b"GET /v1/peer HTTP/1.1\r\nHost: x\r\n")
        async with ClientSession() as session:
            outsider = await session.ws_connect(f"http://{first.bound_address}{PEER_PATH}")  # and no hello
            for reader, writer in outsiders:
                assert await asyncio.wait_for(reader.read(), DEADLINE_S) == b""
                writer.close()
            assert (await outsider.receive(DEADLINE_S)).type in (WSMsgType.CLOSED, WSMsgType.ERROR)
        assert first.transport.counters()["openings_failed"] == 3


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_pending_connections_are_bounded(
    monkeypatch: pytest.MonkeyPatch, run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    """This must also hold on asyncio's loop, which accepts the entire backlog in one iteration."""
    monkeypatch.setattr(websocket, "OPENING_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(websocket, "PENDING_CONNECTIONS_MAX", 32)  # both ends must fit in 256 open files

    def is_closed(outsider: socket.socket) -> bool:
        try:
            return outsider.recv(1) == b""
        except BlockingIOError:
            return False
        except ConnectionError:
            return True

    async def main() -> None:
        async with LoopbackPeer() as first, LoopbackPeer() as second:
            outsiders = [
                socket.create_connection(("127.0.0.1", first.port))
                for _ in range(websocket.PENDING_CONNECTIONS_MAX + 36)
            ]
            for outsider in outsiders:
                outsider.setblocking(False)
            await until_async(lambda: first.transport.counters()["openings_failed"] >= 36)
            await until_async(lambda: sum(map(is_closed, outsiders)) == 36)
            second.send(first, b"through")
            await until_async(lambda: first.frames == [b"through"])
            for outsider in outsiders:
                outsider.close()

    run(main())
