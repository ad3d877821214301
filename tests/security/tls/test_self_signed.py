"""The certificate that a node makes itself works, is another one each time, and touches no file system."""

import asyncio
import subprocess
import sys
from http.client import HTTPSConnection

import pytest

from kvgossip.security.tls.certificate import (
    CertificateError,
    hash_seen_by_dialler,
    hash_shown_on,
    new_client_context,
)
from kvgossip.security.tls.self_signed import make_certificate


def shown_to_a_blocking_client(there: tuple[str, int]) -> bytes:
    dialled = HTTPSConnection(*there, context=new_client_context())
    dialled.connect()
    try:
        return hash_shown_on(dialled.sock)
    finally:
        dialled.close()


def test_each_certificate_is_another_one_and_its_hash_is_that_of_what_is_shown() -> None:
    one, two = make_certificate(), make_certificate()
    assert one.server.certificate_hash != two.server.certificate_hash

    async def main() -> None:
        server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0, ssl=one.server)
        there = server.sockets[0].getsockname()
        _, writer = await asyncio.open_connection(*there, ssl=two.client)
        assert hash_seen_by_dialler(writer.get_extra_info) == one.server.certificate_hash
        writer.close()
        assert await asyncio.to_thread(shown_to_a_blocking_client, there) == one.server.certificate_hash
        server.close()

    asyncio.run(main())


@pytest.mark.long
def test_neither_the_certificate_nor_its_key_is_ever_written_to_a_file() -> None:
    """The process may not write a single byte to a file, also not to one in memory."""
    program = (
        "import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0));"
        "from kvgossip.security.tls.self_signed import make_certificate; make_certificate()"
    )
    subprocess.run([sys.executable, "-B", "-c", program], check=True)


def test_where_the_certificate_cannot_be_read_back_the_node_says_what_to_do(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvgossip.security.tls.pipes.PIPES", "/nowhere")
    with pytest.raises(CertificateError, match=r"/dev/fd cannot be read.*No such file.*--peer-tls-cert"):
        make_certificate()
