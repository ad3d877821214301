"""TCP proxies that sit between two test nodes and record, intercept or block their TLS traffic."""

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Thread
from typing import Self

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.security.tls.acceptor import TLS_FIRST_BYTE
from kvgossip.security.tls.certificate import Certificate
from kvgossip.security.tls.self_signed import make_self_signed

CHUNK_BYTES = 65_536


class Tap:
    """Forwards connections from its own port to ``target``, and records the traffic in ``seen``."""

    address: Address

    def __init__(self, target: str) -> None:
        self.seen = bytearray()
        self._target = Endpoint.parse(target)
        self._client_side_tls: ssl.SSLContext | None = None
        self._upstream_tls: ssl.SSLContext | None = None

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(
            self._handle_connection, "127.0.0.1", 0, ssl=self._client_side_tls
        )
        self.address = Endpoint.from_socket(self._server.sockets[0]).address
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()

    async def _handle_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._forward(b"", reader, writer)

    async def _forward(
        self, initial_data: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with suppress(OSError):
            upstream_reader, upstream_writer = await asyncio.open_connection(
                *self._target, ssl=self._upstream_tls
            )
            upstream_writer.write(initial_data)
            await asyncio.gather(self._copy(reader, upstream_writer), self._copy(upstream_reader, writer))
        writer.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                self.seen += data
                writer.write(data)
        writer.close()


class Balancer(Tap):
    """A TCP load balancer, which calls ``pick`` for the target of each connection. None closes it."""

    def __init__(self, pick: Callable[[], str | None]) -> None:
        super().__init__("127.0.0.1:0")
        self.pick = pick
        self.connection_count = 0

    async def _handle_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connection_count += 1
        target = self.pick()
        if target is None:
            writer.close()
            return
        self._target = Endpoint.parse(target)
        await self._forward(b"", reader, writer)


class Decrypter(Tap):
    """Terminates TLS with ``certificate`` or a new one, and uses TLS again toward the target."""

    def __init__(self, target: str, certificate: Certificate | None = None) -> None:
        super().__init__(target)
        certificate = certificate or make_self_signed()
        self._client_side_tls, self._upstream_tls = certificate.server, certificate.client


class Stripper(Decrypter):
    """Terminates TLS with its own certificate, and uses plaintext toward the target."""

    def __init__(self, target: str) -> None:
        super().__init__(target)
        self._upstream_tls = None


class TlsBlocker(Tap):
    """Closes TLS connections and forwards plaintext ones, to see whether a node downgrades."""

    response = b""

    async def _handle_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        initial_data = await reader.read(CHUNK_BYTES)
        if initial_data.startswith(TLS_FIRST_BYTE):
            writer.write(self.response)
            self._abort(writer)
        else:
            await self._forward(initial_data, reader, writer)

    def _abort(self, writer: asyncio.StreamWriter) -> None:
        writer.close()


class Resetter(TlsBlocker):
    def _abort(self, writer: asyncio.StreamWriter) -> None:
        linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.close()


class Blackhole(TlsBlocker):
    """Never responds to a TLS handshake, like a firewall with deep packet inspection."""

    def _abort(self, writer: asyncio.StreamWriter) -> None:
        self._open_writer = writer


class Denier(TlsBlocker):
    """Responds like a node without TLS."""

    response = b"HTTP/1.1 400 Bad Request\r\n\r\n"


class Alerter(TlsBlocker):
    """Responds with the TLS alert *handshake failure*."""

    response = b"\x15\x03\x03\x00\x02\x02\x28"


@contextmanager
def running(taps: Sequence[Tap]) -> Iterator[None]:
    """Run the proxies in a background thread, for tests that have no event loop."""
    loop = asyncio.new_event_loop()
    thread = Thread(target=loop.run_forever)
    thread.start()

    async def shut_down() -> None:
        for tap in taps:
            await tap.__aexit__()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    try:
        for tap in taps:
            asyncio.run_coroutine_threadsafe(tap.__aenter__(), loop).result()
        yield
    finally:
        asyncio.run_coroutine_threadsafe(shut_down(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
