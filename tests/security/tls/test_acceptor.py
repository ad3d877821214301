"""The door goes on after a lack of open files, and lets in what was on its way when it closes."""

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.security.tls import acceptor as door_module
from kvgossip.security.tls.acceptor import TlsAcceptor
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from tests.security.certificates import write_certificate

Run = Callable[[Coroutine[None, None, None]], None]


class Greeter(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.write(b"hello")  # type: ignore[attr-defined]


class Exhausted(socket.socket):
    """Says once that the process has too many open files."""

    is_exhausted = True

    def accept(self) -> tuple[socket.socket, Any]:
        if self.is_exhausted:
            self.is_exhausted = False
            raise OSError(errno.EMFILE, "Too many open files")
        return super().accept()


def opened(
    listening: socket.socket, certificate: Certificate, context: Callable[[], ssl.SSLContext] | None = None
) -> TlsAcceptor:
    return TlsAcceptor(
        listening,
        Greeter,
        context=context or (lambda: certificate.server),
        openings_max=10,
        opening_timeout_s=5.0,
        closing_timeout_s=1.0,
    )


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Certificate:
    path: Path = tmp_path_factory.mktemp("door") / "node.pem"
    return Certificate.load(CertificateFiles(write_certificate(path)))


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_it_goes_on_after_a_lack_of_open_files(
    certificate: Certificate, monkeypatch: pytest.MonkeyPatch, run: Run
) -> None:
    monkeypatch.setattr(door_module, "PAUSE_S", 0.01)

    async def main() -> None:
        listening = Exhausted(fileno=socket.create_server(("127.0.0.1", 0)).detach())
        port, door = listening.getsockname()[1], opened(listening, certificate)
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=certificate.client)
        assert await reader.readexactly(5) == b"hello"
        assert not listening.is_exhausted
        writer.close()
        door.close()

    run(main())


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_a_handshake_that_has_begun_ends_after_the_door_was_closed(
    certificate: Certificate, run: Run
) -> None:
    async def main() -> None:
        listening = socket.create_server(("127.0.0.1", 0))
        port, door = listening.getsockname()[1], opened(listening, certificate)
        raw = socket.create_connection(("127.0.0.1", port))
        while not door._openings:
            await asyncio.sleep(0)
        door.close()
        settling = asyncio.create_task(door.settle(5.0))
        reader, writer = await asyncio.open_connection(sock=raw, ssl=certificate.client, server_hostname="")
        assert await reader.readexactly(5) == b"hello"
        await settling
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        writer.close()

    run(main())


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_what_is_no_tls_behind_its_first_byte_is_given_up(certificate: Certificate, run: Run) -> None:
    async def main() -> None:
        listening = socket.create_server(("127.0.0.1", 0))
        port, door = listening.getsockname()[1], opened(listening, certificate)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"\x16 is all that is right here")
        with_alert = await reader.read()
        assert with_alert[:1] in (b"", b"\x15")
        await door.settle(5.0)
        assert door.failed_count == 1
        writer.close()
        door.close()

    run(main())


def test_handshakes_that_come_at_once_leave_the_event_loop_time_for_others(certificate: Certificate) -> None:
    """Each takes milliseconds. Hundreds in one turn would make a node look dead."""
    turn, begun = 0, []

    def context() -> ssl.SSLContext:
        begun.append(turn)
        return certificate.server

    async def main() -> None:
        nonlocal turn
        listening = socket.create_server(("127.0.0.1", 0))
        clients = [socket.create_connection(listening.getsockname()) for _ in range(9)]
        for client in clients:
            client.sendall(b"\x16")
        door = opened(listening, certificate, context)
        while len(begun) < len(clients):
            await asyncio.sleep(0)
            turn += 1
        assert len(set(begun)) == len(clients)
        for client in clients:
            client.close()
        await door.settle(0)
        door.close()

    asyncio.run(main())


def test_tls_before_1_2_is_refused(certificate: Certificate) -> None:
    assert certificate.server.minimum_version >= ssl.TLSVersion.TLSv1_2
