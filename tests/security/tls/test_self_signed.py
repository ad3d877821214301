"""Tests that the self-signed certificate works, is unique, and is never written to a file."""

import asyncio
import subprocess
import sys
from http.client import HTTPSConnection

import pytest

from kvgossip.security.tls.certificate import (
    CertificateError,
    dialed_certificate_hash,
    new_client_context,
    peer_certificate_hash,
)
from kvgossip.security.tls.self_signed import make_self_signed


def hash_from_blocking_client(address: tuple[str, int]) -> bytes:
    connection = HTTPSConnection(*address, context=new_client_context())
    connection.connect()
    try:
        return peer_certificate_hash(connection.sock)
    finally:
        connection.close()


async def test_each_certificate_is_unique_and_clients_see_its_hash() -> None:
    first, second = make_self_signed(), make_self_signed()
    assert first.server.certificate_hash != second.server.certificate_hash
    server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0, ssl=first.server)
    address = server.sockets[0].getsockname()
    _, writer = await asyncio.open_connection(*address, ssl=second.client)
    assert dialed_certificate_hash(writer.get_extra_info) == first.server.certificate_hash
    writer.close()
    assert await asyncio.to_thread(hash_from_blocking_client, address) == first.server.certificate_hash
    server.close()


@pytest.mark.slow
def test_neither_the_certificate_nor_its_key_is_ever_written_to_a_file() -> None:
    """``RLIMIT_FSIZE`` forbids writing to any file, including in-memory ones."""
    program = (
        "import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0));"
        "from kvgossip.security.tls.self_signed import make_self_signed; make_self_signed()"
    )
    subprocess.run([sys.executable, "-B", "-c", program], check=True)


def test_missing_dev_fd_raises_an_error_with_the_fix(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvgossip.security.tls.pipes.FD_DIRECTORY", "/nowhere")
    with pytest.raises(CertificateError, match=r"/dev/fd cannot be read.*No such file.*--peer-tls-cert"):
        make_self_signed()
