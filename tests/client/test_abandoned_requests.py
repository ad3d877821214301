"""A request that a client has given up is not sent later, and all other connections close gracefully.

The server stops reading, so that most of a request stays with the client, as it does in a network outage.
Once the client has given up, the server reads on, and must find a reset instead of the rest.
"""

import asyncio
import json
import signal
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
import uvloop

from kvgossip import AsyncClient, Client, UnreachableError
from kvgossip.client.http import in_flight
from kvgossip.client.http.async_pool import AsyncConnection
from kvgossip.client.http.connection import Connection
from kvgossip.client.http.transport import Transport
from kvgossip.runtime.invitations import client as invitations
from kvgossip.tools.remote.client import Client as CommandClient
from tests.cli.processes import restore_default_signals
from tests.kernel import needs_disconnect
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="relies on the socket buffers of Linux")

VALUE = "x" * 200_000
TIMEOUT_S = 0.3
TCP_CLOSE = b"\x07"
"""The state after a reset. An ordinary close by the peer leads to CLOSE_WAIT."""
HEAD = b"HTTP/1.1 200 OK\r\nKv-Session: s\r\nContent-Type: text/plain\r\n"
RESPONSES = {
    "simple": HEAD + b"Content-Length: 1\r\n\r\nv",
    "chunked": HEAD + b"Transfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n",
    "closing": HEAD + b"Connection: close\r\nContent-Length: 1\r\n\r\nv",
}
LOOPS = {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


class StalledServer:
    """Accepts one connection, and reads only the start of its request."""

    def __init__(self, stack, directory, scheme):
        self.ca_file = write_authority(directory)
        self._context = None
        if scheme == "https":
            self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self._context.load_cert_chain(write_certificate(directory / "node.pem"))
        self._stack = stack
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        self._listener.settimeout(DEADLINE_S)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.url = f"{scheme}://{self.address}"
        self.threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(self._listener.shutdown, socket.SHUT_RDWR)  # wakes a thread that no client has reached
        self._accepted = self.threads.submit(self._accept)

    def wait_for_request(self):
        return self._accepted.result(DEADLINE_S)

    def respond(self, response):
        self.threads.submit(lambda: self.wait_for_request().sendall(response))

    def is_reset(self):
        """Whether the connection ends in a reset, before most of the request has arrived."""
        received_bytes = 0
        with self._below_tls() as sock:
            with suppress(ConnectionResetError):
                while data := sock.recv(1 << 16):
                    received_bytes += len(data)
            state = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)
            # Under gVisor, a connection does not inherit the listener's small buffer.
            has_room = sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) > len(VALUE)
        return state == TCP_CLOSE and (has_room or received_bytes < len(VALUE) / 4)

    def is_closed_gracefully(self):
        with self._below_tls() as sock, suppress(OSError):
            sock.shutdown(socket.SHUT_WR)  # fails after a reset, even one that follows the end of the stream
            while sock.recv(1 << 16):
                pass
            return True
        return False

    def _below_tls(self):
        sock = self.wait_for_request()
        raw = socket.fromfd(sock.fileno(), sock.family, sock.type)
        raw.settimeout(DEADLINE_S)
        return raw

    def _accept(self):
        sock, _ = self._listener.accept()
        sock.settimeout(DEADLINE_S)
        if self._context is not None:
            self._context.num_tickets = 0  # closing a socket with unread data also resets it
            sock = self._context.wrap_socket(sock, server_side=True)
        self._stack.enter_context(sock)
        with suppress(OSError):  # the client may have given up already
            sock.recv(1)
        return sock


@pytest.fixture(params=["http", "https"])
def stalled(request, tmp_path):
    with ExitStack() as stack:
        yield StalledServer(stack, tmp_path, request.param)


@pytest.fixture(autouse=True)
def patient_handshakes(monkeypatch):
    """Apply the short timeouts only to requests, so that a busy machine cannot fail a handshake."""
    for owner in (Connection, AsyncConnection):

        def connect(self, _, *, maybe_applied, original=owner._connect):
            return original(self, DEADLINE_S, maybe_applied=maybe_applied)

        monkeypatch.setattr(owner, "_connect", connect)
    monkeypatch.setattr(invitations, "CONNECT_TIMEOUT_S", DEADLINE_S)


@pytest.fixture(params=LOOPS)
def run(request):
    with asyncio.Runner(loop_factory=LOOPS[request.param]) as runner:
        yield runner.run


def write_one(kv):
    return kv.set("key", VALUE)


def write_many(kv):
    batch = kv.batch()
    for index in range(40):  # more than a kernel buffers
        batch.set(f"key{index}", VALUE)
    return batch.run()


# -- giving up


@pytest.mark.slow
@pytest.mark.parametrize("write", [write_one, write_many])
def test_a_timeout_discards_the_request(stalled, write):
    with (
        Client(stalled.url, ca_file=stalled.ca_file, timeout=TIMEOUT_S) as kv,
        pytest.raises(UnreachableError),
    ):
        write(kv)
    assert stalled.is_reset()


@pytest.mark.slow
@needs_disconnect
@pytest.mark.parametrize("write", [write_one, write_many])
def test_an_async_timeout_discards_the_request(stalled, run, write):
    async def scenario():
        async with AsyncClient(stalled.url, ca_file=stalled.ca_file, timeout=TIMEOUT_S) as kv:
            with pytest.raises(UnreachableError):
                await write(kv)
            assert stalled.is_reset(), "without another iteration of the loop"

    run(scenario())


@pytest.mark.parametrize("write", [write_one, write_many])
def test_a_cancellation_discards_the_request(stalled, run, write):
    async def scenario():
        async with AsyncClient(stalled.url, ca_file=stalled.ca_file) as kv:
            task = asyncio.ensure_future(write(kv))
            await asyncio.to_thread(stalled.wait_for_request)
            task.cancel()
            await asyncio.wait([task])
            assert await asyncio.to_thread(stalled.is_reset)

    run(scenario())


@pytest.mark.slow
def test_a_failover_discards_the_first_attempt(stalled, server, connect):
    kv = connect(f"{stalled.url},http://127.0.0.1:{server.port}", ca_file=stalled.ca_file, timeout=2)
    kv.set("abandoned", VALUE, retry=True)
    assert stalled.is_reset()


def test_an_interrupt_discards_the_request_while_its_traceback_is_alive(stalled, monkeypatch):
    def send_until_interrupted(transport, data):
        transport.send(data[:30_000])
        stalled.wait_for_request()
        raise KeyboardInterrupt

    monkeypatch.setattr(Transport, "round_trip", send_until_interrupted)
    with Client(stalled.url, ca_file=stalled.ca_file) as kv, pytest.raises(KeyboardInterrupt) as caught:
        write_one(kv)
    assert stalled.is_reset()
    assert caught.tb is not None


@pytest.mark.slow
@needs_disconnect
def test_a_copy_of_the_socket_as_after_a_fork_does_not_keep_the_request(stalled, monkeypatch):
    round_trip = Transport.round_trip
    with ExitStack() as copies:

        def copy_and_send(transport, data):
            sock = transport._socket
            copies.enter_context(socket.fromfd(sock.fileno(), sock.family, sock.type))
            return round_trip(transport, data)

        monkeypatch.setattr(Transport, "round_trip", copy_and_send)
        with pytest.raises(UnreachableError):
            write_one(Client(stalled.url, ca_file=stalled.ca_file, timeout=TIMEOUT_S))
        assert stalled.is_reset()


@pytest.mark.slow
@pytest.mark.parametrize(
    "signum", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL], ids=lambda each: each.name
)
@pytest.mark.parametrize("command", ["set", "batch"])
def test_a_signal_discards_the_request_of_a_command(stalled, tmp_path, command, signum):
    lines = tmp_path / "lines"
    lines.write_text((json.dumps({"op": "put", "key": "key", "value": VALUE}) + "\n") * 2)
    words = ["set", "key", VALUE[:100_000]] if command == "set" else ["batch", lines]
    options = ["--url", stalled.url, "--ca-file", stalled.ca_file]
    with subprocess.Popen(
        [sys.executable, "-m", "kvgossip", *words, *options],
        stdout=subprocess.PIPE,
        preexec_fn=restore_default_signals,
    ) as process:
        try:
            sock = stalled.wait_for_request()
            if command == "batch":  # the first result does not mean that the other lines have arrived
                sock.sendall(HEAD + b'Transfer-Encoding: chunked\r\n\r\nf\r\n{"status":204}\n\r\n')
                assert process.stdout.readline() == b'{"status":204}\n'
        finally:
            process.send_signal(signum)
    assert stalled.is_reset()


@pytest.mark.parametrize("stalled", ["https"], indirect=True)
def test_a_timeout_discards_the_request_for_an_invitation(stalled, monkeypatch):
    monkeypatch.setattr(invitations, "RESPONSE_TIMEOUT_S", TIMEOUT_S)
    invitation = type("Invitation", (), {"id": "id", "key": bytes(32)})
    context = ssl.create_default_context(cafile=stalled.ca_file)
    with pytest.raises(invitations.InviterUnreachableError):
        invitations.InvitationClient(invitation, stalled.address, context)
    assert stalled.is_reset()


# -- ordinary closes


def test_only_a_write_sets_the_linger_time_and_then_restores_it(kv, monkeypatch):
    options = []
    monkeypatch.setattr(in_flight.InFlightGuard, "_set_linger", lambda _, linger: options.append(linger))
    kv.get("linger")
    kv.set("linger", 1)
    kv.get("linger")
    assert options == [in_flight._RESET_ON_CLOSE, in_flight._CLOSE_GRACEFULLY]


@pytest.mark.parametrize("response", RESPONSES)
def test_a_connection_closes_gracefully_after_a_response(stalled, response):
    stalled.respond(RESPONSES[response])
    with Client(stalled.url, ca_file=stalled.ca_file) as kv:
        assert not kv.set("key", "v").is_new
    assert stalled.is_closed_gracefully()


@pytest.mark.parametrize("response", RESPONSES)
def test_an_async_connection_closes_gracefully_after_a_response(stalled, run, response):
    async def scenario():
        async with AsyncClient(stalled.url, ca_file=stalled.ca_file) as kv:
            assert not (await kv.set("key", "v")).is_new
        assert await asyncio.to_thread(stalled.is_closed_gracefully)

    stalled.respond(RESPONSES[response])
    run(scenario())


@pytest.mark.parametrize("stalled", ["http"], indirect=True)
def test_a_completed_batch_closes_gracefully(stalled):
    def respond_at_the_end():
        sock, data = stalled.wait_for_request(), b""
        while not data.endswith(b"\r\n0\r\n\r\n"):
            data += sock.recv(1 << 16)
        sock.sendall(RESPONSES["chunked"])

    stalled.threads.submit(respond_at_the_end)
    assert list(CommandClient(stalled.url).post_stream("/v1/batch", [b"{}\n"])) == [b"v"]
    assert stalled.is_closed_gracefully()


@pytest.mark.parametrize("stalled", ["http"], indirect=True)
def test_a_watch_closes_gracefully(stalled):
    stalled.respond(HEAD + b"Transfer-Encoding: chunked\r\n\r\n2\r\nv\n\r\n")
    lines = CommandClient(stalled.url).get_stream("/v1/watch")
    assert next(lines) == b"v\n"
    lines.close()
    assert stalled.is_closed_gracefully()
