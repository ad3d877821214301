"""What may stand between two nodes: something that reads along, that decrypts, or that breaks TLS."""

import asyncio
import socket
import ssl
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Thread
from typing import Self

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.security.tls.acceptor import TLS_FIRST_BYTE
from kvgossip.security.tls.certificate import Certificate
from kvgossip.security.tls.self_signed import make_certificate

CHUNK_BYTES = 65_536


class Tap:
    """Listens on a port of its own, passes on what comes for ``target``, and keeps it."""

    address: Address

    def __init__(self, target: str) -> None:
        self.seen = bytearray()
        self._target = Endpoint.parse(target)
        self._tls_before: ssl.SSLContext | None = None
        self._tls_behind: ssl.SSLContext | None = None

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._meet, "127.0.0.1", 0, ssl=self._tls_before)
        self.address = Endpoint.of(self._server.sockets[0]).address
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()

    async def _meet(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._pass_on(b"", reader, writer)

    async def _pass_on(
        self, begun: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with suppress(OSError):
            there, back = await asyncio.open_connection(*self._target, ssl=self._tls_behind)
            back.write(begun)
            await asyncio.gather(self._copy(reader, back), self._copy(there, writer))
        writer.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                self.seen += data
                writer.write(data)
        writer.close()


class Decrypter(Tap):
    """Ends TLS with ``certificate`` or one of its own, and speaks TLS with the node behind it."""

    def __init__(self, target: str, certificate: Certificate | None = None) -> None:
        super().__init__(target)
        certificate = certificate or make_certificate()
        self._tls_before, self._tls_behind = certificate.server, certificate.client


class Stripper(Decrypter):
    """Ends TLS with a certificate of its own, and speaks without TLS with the node behind it."""

    def __init__(self, target: str) -> None:
        super().__init__(target)
        self._tls_behind = None


class Breaker(Tap):
    """Ends each connection that begins with TLS, and passes on the others: a node may try without."""

    answer = b""

    async def _meet(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        begun = await reader.read(CHUNK_BYTES)
        if begun.startswith(TLS_FIRST_BYTE):
            writer.write(self.answer)
            self._end(writer)
        else:
            await self._pass_on(begun, reader, writer)

    def _end(self, writer: asyncio.StreamWriter) -> None:
        writer.close()


class Resetter(Breaker):
    def _end(self, writer: asyncio.StreamWriter) -> None:
        linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.close()


class Swallower(Breaker):
    """Gives no answer to TLS, as a packet filter does that looks into packets."""

    def _end(self, writer: asyncio.StreamWriter) -> None:
        self._held = writer


class Denier(Breaker):
    """Answers as a node does that has no TLS."""

    answer = b"HTTP/1.1 400 Bad Request\r\n\r\n"


class Alerter(Breaker):
    """Answers with an alert of TLS: *handshake failure*."""

    answer = b"\x15\x03\x03\x00\x02\x02\x28"


@contextmanager
def running(taps: Sequence[Tap]) -> Iterator[None]:
    """For tests without an event loop."""
    loop = asyncio.new_event_loop()
    thread = Thread(target=loop.run_forever)
    thread.start()

    async def end() -> None:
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
        asyncio.run_coroutine_threadsafe(end(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
