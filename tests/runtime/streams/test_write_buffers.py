"""The connection of a stream buffers next to nothing for a client that does not read."""

import asyncio
import socket
import ssl

import pytest
import uvloop

from kvgossip.runtime.streams.write_buffers import buffer_one_write
from kvgossip.security.tls.acceptor import TlsTransport
from tests.security.certificates import write_authority, write_certificate


class PauseRecorder(asyncio.Protocol):
    is_paused = False

    def pause_writing(self):
        self.is_paused = True


async def count_buffered_writes(server_context, client_context):
    """Return how many small writes are accepted after the socket is full."""
    loop, (ours, theirs) = asyncio.get_running_loop(), socket.socketpair()
    protocol = PauseRecorder()
    tls = server_context and TlsTransport(server_context, lambda: protocol, shutdown_timeout_s=3_600)
    (transport, _), (client, _) = await asyncio.gather(
        loop.connect_accepted_socket(lambda: tls or protocol, ours.dup()),
        loop.create_connection(
            asyncio.Protocol, sock=theirs, ssl=client_context, server_hostname=client_context and "localhost"
        ),
    )
    if tls:
        await tls.wait_for_handshake()
        transport = tls
    with ours:
        buffer_one_write(transport)
        ours.setblocking(False)
        count = 0
        with pytest.raises(BlockingIOError):  # noqa: PT012
            while True:  # nothing awaits from here on, so the client does not read
                ours.send(bytes(4_096))
        while not protocol.is_paused:
            transport.write(b"event")
            count += 1
        transport.abort()
        client.abort()
        await asyncio.sleep(0)
    return count


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize("make_loop", [uvloop.new_event_loop, asyncio.new_event_loop])
def test_a_full_socket_pauses_the_stream_at_once(tmp_path, make_loop, is_tls):
    server_context = client_context = None
    if is_tls:
        write_authority(tmp_path)
        write_certificate(tmp_path / "node.pem")
        server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server_context.load_cert_chain(tmp_path / "node.pem")
        client_context = ssl.create_default_context(cafile=tmp_path / "one-ca.pem")
    with asyncio.Runner(loop_factory=make_loop) as runner:
        assert runner.run(count_buffered_writes(server_context, client_context)) <= 1
