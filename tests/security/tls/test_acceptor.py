"""Tests the TLS acceptor: descriptor exhaustion, graceful close and the pacing of handshakes."""

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.security.tls import acceptor
from kvgossip.security.tls.acceptor import TlsAcceptor
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from tests.runtime.peers import NEVER_S
from tests.security.certificates import write_certificate
from tests.waiting import DEADLINE_S, until_async

Run = Callable[[Coroutine[None, None, None]], None]


class Greeter(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.write(b"hello")  # type: ignore[attr-defined]


class ExhaustedSocket(socket.socket):
    """A socket whose first ``accept`` fails with ``EMFILE``."""

    is_exhausted = True

    def accept(self) -> tuple[socket.socket, Any]:
        if self.is_exhausted:
            self.is_exhausted = False
            raise OSError(errno.EMFILE, "Too many open files")
        return super().accept()


def start_acceptor(
    listener: socket.socket, certificate: Certificate, context: Callable[[], ssl.SSLContext] | None = None
) -> TlsAcceptor:
    return TlsAcceptor(
        listener,
        Greeter,
        context=context or (lambda: certificate.server),
        pending_max=10,
        handshake_timeout_s=NEVER_S,
        shutdown_timeout_s=1.0,
    )


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Certificate:
    path: Path = tmp_path_factory.mktemp("acceptor") / "node.pem"
    return Certificate.load(CertificateFiles(write_certificate(path)))


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_accepting_resumes_after_descriptor_exhaustion(
    certificate: Certificate, monkeypatch: pytest.MonkeyPatch, run: Run
) -> None:
    monkeypatch.setattr(acceptor, "ACCEPT_BACKOFF_S", 0.01)

    async def main() -> None:
        listener = ExhaustedSocket(fileno=socket.create_server(("127.0.0.1", 0)).detach())
        port, acceptor = listener.getsockname()[1], start_acceptor(listener, certificate)
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=certificate.client)
        assert await reader.readexactly(5) == b"hello"
        assert not listener.is_exhausted
        writer.close()
        acceptor.close()

    run(main())


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_pending_handshake_completes_after_close(certificate: Certificate, run: Run) -> None:
    async def main() -> None:
        listener = socket.create_server(("127.0.0.1", 0))
        port, acceptor = listener.getsockname()[1], start_acceptor(listener, certificate)
        raw = socket.create_connection(("127.0.0.1", port))
        await until_async(lambda: acceptor._pending)
        acceptor.close()
        draining = asyncio.create_task(acceptor.drain(DEADLINE_S))
        reader, writer = await asyncio.open_connection(sock=raw, ssl=certificate.client, server_hostname="")
        assert await reader.readexactly(5) == b"hello"
        await draining
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        writer.close()

    run(main())


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_garbage_after_the_tls_first_byte_is_dropped(certificate: Certificate, run: Run) -> None:
    async def main() -> None:
        listener = socket.create_server(("127.0.0.1", 0))
        port, acceptor = listener.getsockname()[1], start_acceptor(listener, certificate)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"\x16 is all that is right here")
        response = await reader.read()
        assert response[:1] in (b"", b"\x15")
        await acceptor.drain(DEADLINE_S)
        assert acceptor.failed_count == 1
        writer.close()
        acceptor.close()

    run(main())


def test_only_one_handshake_starts_per_loop_iteration(certificate: Certificate) -> None:
    """Each takes milliseconds, so hundreds in one iteration would make the node look dead."""
    iteration, started_in = 0, []

    def context() -> ssl.SSLContext:
        started_in.append(iteration)
        return certificate.server

    async def main() -> None:
        nonlocal iteration
        listener = socket.create_server(("127.0.0.1", 0))
        clients = [socket.create_connection(listener.getsockname()) for _ in range(9)]
        for client in clients:
            client.sendall(b"\x16")
        acceptor = start_acceptor(listener, certificate, context)
        while len(started_in) < len(clients):
            await asyncio.sleep(0)
            iteration += 1
        assert len(set(started_in)) == len(clients)
        for client in clients:
            client.close()
        await acceptor.drain(0)
        acceptor.close()

    asyncio.run(main())


def test_tls_before_1_2_is_disabled(certificate: Certificate) -> None:
    assert certificate.server.minimum_version >= ssl.TLSVersion.TLSv1_2
