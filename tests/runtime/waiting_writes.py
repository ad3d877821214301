"""Makes a write wait, or its node pause, and lets its client leave in the meantime."""

import asyncio
import socket
import threading

from kvgossip.replica.replica import Replica
from kvgossip.resp import pipeline
from kvgossip.resp.client_state import CommandMode, RedisCommand
from kvgossip.resp.commands.table import COMMANDS
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.writes import abandoned_writes
from kvgossip.service import caller
from tests.resp.port import encode
from tests.waiting import DEADLINE_S, until


def http(method, target, body=b"", headers=""):
    head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


LONG_MS = 3_600_000


def pause(node, clock="monotonic_ms"):
    """Make the next observation of the clock find a pause. Call this on the node's loop."""
    now = read_now()
    node.pauses._observed = now._replace(**{clock: getattr(now, clock) - LONG_MS})


def dial(port, request, *, is_accepted=True):
    is_redis = request.startswith(b"*")
    sock = socket.create_connection(("127.0.0.1", port.port if is_redis else port.http.port), DEADLINE_S)
    port.clients.enter_context(sock)
    if is_accepted:
        sock.sendall(encode("PING") if is_redis else http("GET", "/v1/kv/none"))
        assert sock.recv(65_536)
    return sock


REFUSAL = b"nothing was written"


class Wait:
    """Makes a node wait until ``end`` is called."""

    def __init__(self, monkeypatch):
        self.is_reached, self.is_over = threading.Event(), False
        self._patch = monkeypatch.setattr
        monkeypatch.setitem(
            COMMANDS, b"hold", RedisCommand("hold", self._hold, 1, CommandMode.READ, (0, 0, 0))
        )
        self._patch(pipeline, "RUN_S", 0.001)
        self._patch(caller, "SESSION_POLL_S", 0.001)
        self._patch(abandoned_writes, "WAIT_S_MIN", 0)

    def end(self):
        self.is_over = True

    def precede(self, owner, name):
        original = getattr(owner, name)

        async def delayed(*args, **kwargs):
            while not self._poll():
                await asyncio.sleep(0.001)
            return await original(*args, **kwargs)

        self._patch(owner, name, delayed)

    def postpone(self, owner, name):
        original = getattr(owner, name)

        def delayed(*args):
            if self._poll():
                original(*args)
            else:
                asyncio.get_running_loop().call_later(0.001, delayed, *args)

        self._patch(owner, name, delayed)

    def withhold_sessions(self):
        self._patch(Replica, "can_serve_session", lambda *_: self._poll())

    def take_lock(self, port):
        port.connect().sock.sendall(encode("MULTI") + encode("DEL", "x") + encode("HOLD") + encode("EXEC"))
        until(lambda: port.node._engine._batcher.has_suspended_transaction)

    def _poll(self):
        self.is_reached.set()
        return self.is_over

    def _hold(self, client):
        queue = client.node._engine._batcher.queue
        while not self.is_over:
            if queue:
                self.is_reached.set()
            yield


def begin(port, wait, request, sock=None):
    """Send a request, and return its socket and its origin once it is waiting."""
    request, follower = request if isinstance(request, tuple) else (request, b"")
    sock = sock or dial(port, request)
    sock.sendall(request)
    assert wait.is_reached.wait(DEADLINE_S)
    origin = port.http.in_loop(lambda: find_origin(port.node, sock))
    if follower:
        sock.sendall(follower)
    return sock, origin


def find_origin(node, sock):
    """Match both ends, because an HTTP and a Redis connection can have the same ephemeral port."""
    [origin] = (
        each
        for each in node.abandoned_writes._origins
        if each._transport.get_extra_info("peername") == sock.getsockname()
        and each._transport.get_extra_info("sockname") == sock.getpeername()
    )
    return origin


def leave(sock, origin, how):
    if how == "reset":
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
    if how == "half-close":
        sock.shutdown(socket.SHUT_WR)
    else:
        sock.close()
    until(lambda: origin._is_closed)


def finish(port, wait, origin):
    """End the wait, and return once the node has nothing left to do for a client that has gone."""

    def is_done():
        names = [task.get_coro().__name__ for task in asyncio.all_tasks()]
        return origin._is_lost and "_route_and_respond" not in names

    wait.end()
    until(lambda: port.http.in_loop(is_done))
