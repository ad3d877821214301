"""The short timeout of a dial covers only the TCP connect, and not the TLS handshake after it."""

import asyncio
import select
import socket
from collections.abc import Callable
from contextlib import ExitStack

import pytest
import uvloop

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.transport import websocket
from kvgossip.security.tls.contexts import PortTls
from kvgossip.security.tls.self_signed import make_self_signed
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.parametrize("make_loop", [uvloop.new_event_loop, asyncio.new_event_loop])
LoopFactory = Callable[[], asyncio.AbstractEventLoop]


async def dial(port: int) -> None:
    dialer = websocket.PeerDialer(DnsResolver(), PortTls(make_self_signed(), is_required=True))
    try:
        await dialer.connect(Address(f"127.0.0.1:{port}"))
    finally:
        await dialer.close()


def test_tls_handshake_may_outlast_the_connect_timeout(
    make_loop: LoopFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(websocket, "CONNECT_TIMEOUT_S", 0.05)

    async def attempt() -> bool:
        """Return False if a busy host has made the TCP connect itself time out."""
        loop = asyncio.get_running_loop()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            dialing = asyncio.create_task(dial(listener.getsockname()[1]))
            accepting = asyncio.create_task(loop.sock_accept(listener))
            await asyncio.wait([dialing, accepting], return_when=asyncio.FIRST_COMPLETED)
            if not accepting.done():
                accepting.cancel()
                await asyncio.gather(dialing, accepting, return_exceptions=True)
                return False
            with accepting.result()[0] as sock:
                if not await loop.sock_recv(sock, 65_536):
                    await asyncio.gather(dialing, return_exceptions=True)
                    return False
                # Timers fire in order, so the connect timeout would come before this one.
                await asyncio.wait([dialing], timeout=2 * websocket.CONNECT_TIMEOUT_S)
                await loop.sock_sendall(sock, b"HTTP/1.1 400 Bad Request\r\n\r\n")
                with pytest.raises(websocket.TlsConnectError, match="not use TLS"):
                    await dialing
        return True

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S):
            while not await attempt():
                monkeypatch.setattr(websocket, "CONNECT_TIMEOUT_S", 2 * websocket.CONNECT_TIMEOUT_S)

    with asyncio.Runner(loop_factory=make_loop) as runner:
        runner.run(main())


@pytest.mark.linux
def test_unanswered_tcp_connect_times_out(make_loop: LoopFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket, "CONNECT_TIMEOUT_S", 0.05)

    async def main(port: int) -> None:
        async with asyncio.timeout(DEADLINE_S):
            with pytest.raises(TimeoutError):
                await dial(port)

    with ExitStack() as stack:
        # Linux ignores a SYN while the accept queue is full.
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        stack.enter_context(socket.create_connection(listener.getsockname(), DEADLINE_S))
        assert select.select([listener], [], [], DEADLINE_S)[0]
        stack.enter_context(asyncio.Runner(loop_factory=make_loop)).run(main(listener.getsockname()[1]))
