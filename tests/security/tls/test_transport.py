"""A TLS connection passes messages of any size through its BIOs in small slices."""

import asyncio
import socket
import ssl
from random import Random

import pytest
import uvloop

from kvgossip.security.tls.acceptor import INPUT_SLICE_BYTES, RECORD_BYTES, TlsTransport
from tests.api.fast_path_fuzzing import FakeTransport
from tests.api.server import memory_node, serving
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import DEADLINE_S

MESSAGE = Random(0).randbytes(300_000)
NEVER_S = 3_600


class Recorder(asyncio.Protocol):
    def __init__(self):
        self.received, self.events = bytearray(), []

    def connection_made(self, transport):
        self.events.append("made")

    def data_received(self, data):
        self.received += data

    def eof_received(self):
        self.events.append("eof")


class Pair:
    """A client and a ``TlsTransport``, connected in memory. The client's last handshake message is unsent."""

    def __init__(self, directory, version=ssl.TLSVersion.TLSv1_3):
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(directory / "node.pem")
        server.maximum_version = version
        self.socket, self.app = FakeTransport(), Recorder()
        self.tls = TlsTransport(server, lambda: self.app, shutdown_timeout_s=NEVER_S)
        self.tls.connection_made(self.socket)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = client_context(directory).wrap_bio(self.incoming, self.outgoing, False, "localhost")
        while True:
            try:
                self.client.do_handshake()
                return
            except ssl.SSLWantReadError:
                self.exchange()

    def exchange(self, size=1 << 20):
        while data := self.outgoing.read(size):
            self.tls.data_received(data)
        self.incoming.write(self.socket.output)
        self.socket.output.clear()

    def read(self, size):
        data = b""
        while len(data) < size:
            data += self.client.read(size - len(data))
        return data


def client_context(directory):
    return ssl.create_default_context(cafile=directory / "one-ca.pem")


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tls")
    write_authority(directory)
    write_certificate(directory / "node.pem")
    return directory


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("read_size", [1_001, 1 << 20])
async def test_a_message_that_follows_the_handshake_arrives_whole(directory, version, read_size):
    pair = Pair(directory, version)
    pair.client.write(MESSAGE)
    pair.exchange(read_size)
    await pair.tls.wait_for_handshake()
    assert pair.app.received == MESSAGE
    pair.tls.write(MESSAGE)
    pair.exchange()
    assert pair.read(len(MESSAGE)) == MESSAGE


async def test_data_before_close_notify_is_delivered(directory):
    pair = Pair(directory)
    pair.client.write(b"last")
    with pytest.raises(ssl.SSLWantReadError):
        pair.client.unwrap()
    pair.exchange()
    assert (pair.app.received, pair.app.events, pair.socket.is_closed) == (b"last", ["made", "eof"], True)
    pair.client.unwrap()


async def test_a_closing_connection_discards_input_until_the_client_closes(directory):
    pair = Pair(directory)
    pair.exchange()
    pair.tls.write(b"bye")
    pair.tls.close()
    pair.client.write(MESSAGE)
    pair.exchange()
    assert (pair.read(3), pair.app.received, pair.socket.is_closed) == (b"bye", b"", False)
    assert pair.client.read() == b""
    pair.client.unwrap()
    pair.exchange()
    assert pair.socket.is_closed


async def test_a_corrupt_record_closes_the_connection(directory):
    pair = Pair(directory)
    pair.exchange()
    pair.client.write(b"request")
    record = pair.outgoing.read()
    pair.tls.data_received(record[:-1] + bytes([record[-1] ^ 1]))
    assert (pair.app.received, pair.socket.is_closed) == (b"", True)


@pytest.mark.parametrize("make_loop", [uvloop.new_event_loop, asyncio.new_event_loop])
def test_large_messages_do_not_grow_the_buffers_of_a_client_connection(directory, monkeypatch, make_loop):
    """A BIO keeps the capacity for the most that it has held, so that is what must stay small."""
    held = []

    class MeasuredBio:
        def __init__(self, bio):
            self.bio = bio

        @property
        def pending(self):
            return self.bio.pending

        def write(self, data):
            self.bio.write(data)
            held.append(self.bio.pending)

        def read(self):
            held.append(self.bio.pending)
            return self.bio.read()

    def connection_made(tls, transport, made=TlsTransport.connection_made):
        tls._incoming, tls._outgoing = MeasuredBio(tls._incoming), MeasuredBio(tls._outgoing)
        made(tls, transport)

    monkeypatch.setattr(TlsTransport, "connection_made", connection_made)
    with serving(memory_node(tls_cert=directory / "node.pem"), make_loop) as server:
        raw = socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)
        with client_context(directory).wrap_socket(raw, server_hostname="localhost") as client:
            head = b"%b /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n%b\r\n\r\n"
            client.sendall(head % (b"PUT", b"Content-Length: %d" % len(MESSAGE)) + MESSAGE)
            client.sendall(head % (b"GET", b"Connection: close"))
            with client.makefile("rb") as responses:
                assert responses.read().endswith(MESSAGE)
    assert INPUT_SLICE_BYTES <= max(held) <= RECORD_BYTES + 256
