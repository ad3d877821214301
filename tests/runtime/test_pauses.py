"""A node notices a pause, and does not execute the writes that their clients abandoned during it."""

import asyncio
import socket
import ssl
from math import inf

import pytest
import uvloop

from kvgossip.model.health import HealthProblem
from kvgossip.runtime import pause_detector
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.health import assess
from kvgossip.runtime.pause_detector import PAUSE_MS, PauseDetector
from kvgossip.runtime.telemetry.watchdog import IDLE_HEARTBEAT_S
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.writes import abandoned_writes
from tests.api.replicating_server import ADMIN, replicating_server
from tests.api.server import read_to_end
from tests.kernel import needs_tcp_counters
from tests.resp.port import cluster, encode, redis_port
from tests.runtime.waiting_writes import LONG_MS, dial, http, pause
from tests.security.certificates import write_authority, write_certificate
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.linux


PUT = http("PUT", "/v1/kv/k", b"stale")
SET = encode("SET", "k", "stale")
WRITES = {
    "put": PUT,
    "conditional-put": http("PUT", "/v1/kv/k", b"stale", "If-Match: *\r\n"),
    "pipelined-puts": PUT * 3,
    "delete": http("DELETE", "/v1/kv/k"),
    "prefix-delete": http("DELETE", "/v1/kv?prefix=k"),
    "batch": http("POST", "/v1/batch", b'{"op": "put", "key": "k", "value": "stale"}\n'),
    "set": SET,
    "pipelined-sets": SET * 3,
    "exec": encode("MULTI") + SET + encode("EXEC"),
    "script": encode("EVAL", "return redis.call('del', 'k')", 0),
}


@pytest.fixture(autouse=True)
def short_settling(monkeypatch):
    monkeypatch.setattr(abandoned_writes, "SETTLE_S", 0.01)


def during_pause(port, step):
    """Run ``step`` while the node's loop is blocked, and end that as a pause."""

    def run():
        result = step()
        pause(port.node)
        return result

    return port.http.in_loop(run)


def send_and_half_close(sock, request):
    sock.sendall(request)
    sock.shutdown(socket.SHUT_WR)
    return sock


def value(port):
    return port.http.get("/v1/kv/k").body


@pytest.fixture(
    scope="module", params=[uvloop.new_event_loop, asyncio.new_event_loop], ids=["uvloop", "asyncio"]
)
def shared_port(request):
    with redis_port(make_loop=request.param) as port:
        yield port


@pytest.fixture
def port(shared_port):
    shared_port.node.abandoned_writes._pause_ended_s = -inf  # forgets the previous test's pause
    shared_port.http.put("/v1/kv/k", b"new")
    yield shared_port
    shared_port.clients.close()


@pytest.mark.parametrize("clock", ["monotonic_ms", "suspended_ms", "stepped_ms"])
def test_pause_is_a_gap_in_the_steady_clock(monkeypatch, clock):
    monkeypatch.setattr(pause_detector, "PAUSE_MS", PAUSE_MS)
    now, pauses, detector = read_now(), [], PauseDetector()
    monkeypatch.setattr(pause_detector, "read_now", lambda: now)
    detector.on_pause(pauses.append)
    detector.start()
    for gap_ms in (round(1_100 * IDLE_HEARTBEAT_S), PAUSE_MS - 1, PAUSE_MS, 0):
        now = now._replace(**{clock: getattr(now, clock) + gap_ms}, wall_ms=now.wall_ms + LONG_MS)
        detector.observe()
    assert [(each.duration_ms, each.was_suspended, each.clock_step_ms) for each in pauses] == [
        (PAUSE_MS, clock != "monotonic_ms", PAUSE_MS * (clock == "stepped_ms"))
    ]
    assert pauses[0].is_clock_step == (clock == "stepped_ms")
    assert not pauses[0]._replace(duration_ms=2 * PAUSE_MS).is_clock_step


def test_first_verdict_after_a_pause_reports_it():
    with cluster(2) as (port, _):

        def problems():
            pause(port.node)
            return [finding.problem for finding in assess(port.node).findings]

        assert HealthProblem.PAUSED in port.http.in_loop(problems)
        assert port.http.in_loop(port.node.counters)["pauses"] == 1
        until(lambda: "node-paused" in port.log.getvalue())
        until(lambda: port.http.get("/readyz").status == 200)


@cases("name", WRITES, quick=2)
def test_abandoned_write_is_rejected_and_counted(port, name):
    request, before = WRITES[name], port.node.abandoned_writes.rejected_count
    sock = dial(port, request)
    during_pause(port, lambda: send_and_half_close(sock, request))
    response = read_to_end(sock)
    assert b"nothing was written" in response
    assert b"-LOADING" in response if request.startswith(b"*") else b"503" in response
    assert port.node.abandoned_writes.rejected_count - before == (3 if "pipelined" in name else 1)
    assert value(port) == b"new"


@pytest.mark.parametrize("name", ["put", "set"])
class TestBothPorts:
    @needs_tcp_counters
    def test_connection_in_the_accept_queue_counts(self, port, name):
        def connect():
            sock = send_and_half_close(dial(port, WRITES[name], is_accepted=False), WRITES[name])
            until(lambda: tcp.read_quiet_s(sock) > 0.05)  # longer than the kernel's clock tick
            return sock

        assert b"nothing was written" in read_to_end(during_pause(port, connect))
        assert value(port) == b"new"

    def test_reset_counts_as_a_close(self, port, name):
        sock, before = dial(port, WRITES[name]), port.node.abandoned_writes.rejected_count

        def send_and_reset():
            sock.sendall(WRITES[name])
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            sock.close()

        during_pause(port, send_and_reset)
        until(lambda: port.node.abandoned_writes.rejected_count > before)
        assert value(port) == b"new"

    def test_close_behind_a_full_receive_buffer_counts(self, port, name, monkeypatch):
        monkeypatch.setattr(abandoned_writes, "SETTLE_S", DEADLINE_S)
        sock, guard = dial(port, WRITES[name]), port.node.abandoned_writes
        padding, before = bytes(400_000), guard.rejected_count

        def has_close_arrived():
            return any(origin.is_abandoned for origin in guard._settling)

        request = WRITES[name] + (
            encode("ECHO", padding) if name == "set" else http("PUT", "/v1/kv/x", padding)
        )
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
        during_pause(port, lambda: send_and_half_close(sock, request))
        # With a larger default buffer, the close has arrived already, and nothing has to settle.
        until(lambda: port.http.in_loop(lambda: has_close_arrived() or guard.rejected_count > before))
        monkeypatch.setattr(abandoned_writes, "SETTLE_S", 0.0)  # or a new connection may have to settle too
        port.http.in_loop(guard._end_settling)
        assert b"nothing was written" in read_to_end(sock)
        assert value(port) == b"new"

    def test_open_connection_keeps_its_write_and_may_half_close_later(self, port, name):
        sock = dial(port, WRITES[name])
        during_pause(port, lambda: sock.sendall(WRITES[name]))
        assert b"nothing was written" not in sock.recv(65_536)
        assert value(port) == b"stale"
        assert b"nothing was written" not in read_to_end(send_and_half_close(sock, WRITES[name]))

    @pytest.mark.parametrize("was_open", [False, True])
    def test_half_close_after_the_pause_changes_nothing(self, port, name, was_open):
        sock = dial(port, WRITES[name]) if was_open else None
        port.http.in_loop(lambda: (pause(port.node), port.node.pauses.observe()))
        # The kernel's timestamps are coarse, and lag on a busy host, so they need a margin.
        port.node.abandoned_writes._pause_ended_s -= abandoned_writes.ACCEPT_S_MAX / 2
        sock = sock or dial(port, WRITES[name], is_accepted=False)
        assert b"nothing was written" not in read_to_end(send_and_half_close(sock, WRITES[name]))
        assert value(port) == b"stale"

    @pytest.mark.parametrize("clock", ["suspended_ms", "stepped_ms"])
    def test_write_that_reaches_a_host_after_its_suspend_counts(self, port, name, clock):
        sock = dial(port, WRITES[name])
        port.http.in_loop(lambda: (pause(port.node, clock), port.node.pauses.observe()))
        port.http.in_loop(lambda: send_and_half_close(sock, WRITES[name]))
        assert b"nothing was written" in read_to_end(sock)

    def test_write_that_was_queued_before_the_pause_counts(self, port, name):
        sock, engine, guard = dial(port, WRITES[name]), port.node._engine, port.node.abandoned_writes
        guard.is_settling = True  # keeps the write queued
        send_and_half_close(sock, WRITES[name])
        until(lambda: engine._batcher.queue and engine._batcher.queue[0].origin._is_closed)
        during_pause(port, guard._end_settling)
        assert b"nothing was written" in read_to_end(sock)
        assert value(port) == b"new"


@pytest.mark.parametrize("name", ["put", "set"])
def test_write_over_tls_is_abandoned_too(tmp_path, name):
    write_authority(tmp_path)
    write_certificate(tmp_path / "node.pem")
    context = ssl.create_default_context(cafile=tmp_path / "one-ca.pem")
    with redis_port(tls_cert=tmp_path / "node.pem") as port:
        raw = dial(port, WRITES[name], is_accepted=False)
        sock = context.wrap_socket(raw, server_hostname="localhost")
        until(lambda: port.node.abandoned_writes._origins)
        during_pause(port, lambda: (sock.sendall(WRITES[name]), sock.close()))
        until(lambda: port.node.abandoned_writes.rejected_count == 1)
        assert port.http.in_loop(port.node.replica.status).entry_count == 0


def test_write_whose_body_ends_during_the_pause_is_abandoned(port):
    sock = dial(port, PUT)
    sock.sendall(PUT[:-1])
    during_pause(port, lambda: send_and_half_close(sock, PUT[-1:]))
    assert b"nothing was written" in read_to_end(sock)
    assert value(port) == b"new"


@pytest.mark.slow
def test_write_that_waits_for_its_session_through_the_pause_is_abandoned():
    with cluster(2) as (port, other):
        port.http.in_loop(lambda: port.node.faults.replace(to=[], from_=[str(other.node.peer_bound)]))
        session = other.http.put("/v1/kv/k", b"new", kv_session="new").headers["kv-session"]
        request = http("PUT", "/v1/kv/k?max-wait=60", b"stale", f"Kv-Session: {session}\r\n")
        sock = send_and_half_close(dial(port, request), request)
        until(lambda: any(origin._is_closed for origin in list(port.node.abandoned_writes._origins)))
        during_pause(port, lambda: port.node.faults.replace(to=[], from_=[]))
        assert b"nothing was written" in read_to_end(sock)
        assert value(port) == b"new"


def test_account_change_is_abandoned_too(tmp_path):
    request = http(
        "PUT",
        "/v1/accounts/app",
        b'{"grant": ["read"], "token": true}',
        f"Authorization: Bearer {ADMIN}\r\n",
    )
    with replicating_server(tmp_path) as server, server.open_with(http("HEAD", "/livez")) as sock:
        assert sock.recv(65_536).startswith(b"HTTP/1.1 200")
        server.in_loop(lambda: (send_and_half_close(sock, request), pause(server.node)))
        assert b"nothing was written" in read_to_end(sock)
