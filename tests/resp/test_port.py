"""The Redis port: accounts, TLS, limits, timeouts and shutdown."""

import asyncio
import re
import socket
import ssl

import pytest
import uvloop

from kvgossip.config import VALUE_BYTES_MAX, Tuning
from kvgossip.resp import connection, server
from kvgossip.resp.commands.table import COMMANDS
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.security.auth import authenticator
from tests.docs.markdown import read, section
from tests.other_host import from_another_host
from tests.resp.port import TOKEN, Error, encode, redis_port
from tests.runtime.listeners.limits import limit_connections
from tests.security.accounts import token, write_accounts
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import until


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def make_loop(request):
    return request.param


@pytest.fixture
def port(make_loop):
    with redis_port(make_loop=make_loop) as port:
        yield port


def test_each_command_is_timed_once_whether_it_is_cached_pipelined_or_blocking(port):
    client, node = port.connect(), port.http.node
    histogram = node.measures.redis_duration
    assert client.pipeline("get a", "set a 1", "get a", "nonsense", "wait 0 0", "set b 2")[2] == b"1"
    for _ in range(10):
        client("get a")
        client("mget a b")
        client.pipeline("get a", "get b", "get a")
    assert node.read_cache.hit_count > 20
    until(lambda: histogram.cumulative_buckets()[-1][1] == node.measures.redis_commands.total() >= 56)
    assert 'kvgossip_request_duration_seconds_count{kind="redis"}' in port.http.get("/metrics").body.decode()


def test_the_time_between_commands_is_not_latency(port, monkeypatch):
    client, now_s = port.connect(), 0.0
    monkeypatch.setattr(connection, "monotonic", lambda: now_s)
    before_s = port.http.node.measures.redis_duration.sum
    for command in ("set a 1", "get a", "wait 0 0") * 5:
        client(command)
        port.http.get("/readyz")  # the node has now finished with the command
        now_s += 100
    assert port.http.node.measures.redis_duration.sum == before_s


def test_the_page_lists_exactly_the_supported_commands():
    table = [
        line
        for line in section(read("docs/guides/redis.md"), "Commands").splitlines()
        if line.startswith("|")
    ]
    assert sorted(re.findall("`([A-Z_]+)`", "".join(table))) == sorted(
        name.decode().upper() for name in COMMANDS
    )


def test_the_port_needs_an_address_of_its_own():
    with pytest.raises(SettingsError, match="redis-listen and listen"):
        Settings(redis_listen="127.0.0.1:7700")


@pytest.mark.slow
def test_errors_name_the_remedy(port):
    client = port.connect()
    assert "--redis-flush" in client("flushdb")
    assert "out of range" in client("select 16")
    assert "shorter key" in client("set", b"\xac" * 500, "v")
    assert re.match("ERR unknown command 'fcall'.*not supported", client("fcall x 0"))
    assert f"the limit is {VALUE_BYTES_MAX}" in client("set k", b"x" * (VALUE_BYTES_MAX + 1))
    assert client("set k", b"x" * VALUE_BYTES_MAX) == "OK"
    assert "64 MiB" in client("mget", *["k"] * 65)
    assert client.pipeline("sadd s a", "srandmember s -9000000000000")[1].startswith(
        "ERR the result is larger"
    )
    metrics = port.http.get("/metrics").body.decode()
    assert 'kvgossip_redis_commands_total{command="unknown"} 1.0' in metrics
    assert 'kvgossip_redis_errors_total{code="ERR"} 7.0' in metrics
    assert "kvgossip_redis_connections 1.0" in metrics


@pytest.mark.slow
def test_an_account_reaches_only_its_keys_with_every_command(accounts):
    with redis_port(accounts=accounts, redis_flush=True) as port:
        root, app = port.connect(), port.connect()
        assert root.pipeline("auth root no", "auth root pw")[0].startswith("WRONGPASS")
        root.pipeline("set secret 1", "hset secret-h f 1", "sadd secret-s m", "set flags/a 1", "set app/a 1")
        for _ in range(4):
            assert root("get secret") == b"1"
        assert port.node.read_cache.hit_count
        assert {reply[:6] for reply in (app("get secret"), app("ping"), app("hello 3"))} == {"NOAUTH"}
        assert app("hello 2 auth default", TOKEN)[1] == b"kvgossip"
        for name, command in COMMANDS.items():
            for key in ("secret", "secret-h", "secret-s", *["flags/a"] * (command.mode.value == "write")):
                if command.keys[0] == 1 and (name, key) != (b"copy", "flags/a"):
                    words = [
                        name,
                        key,
                        *["app/b" if b"rename" in name or name == b"copy" else 1] * (abs(command.arity) - 2),
                    ]
                    words += ["persist"] * (name == b"getex")
                    assert app.pipeline(words)[0].startswith("NOPERM"), words
        assert app.pipeline("keys *", "dbsize", "scan 0") == [
            [b"app/a", b"flags/a"],
            2,
            [b"0", [b"app/a", b"flags/a"]],
        ]
        assert {app("randomkey") for _ in range(30)} <= {b"app/a", b"flags/a"}
        assert app("mset app/b 1 flags/b 1") == "NOPERM this account lacks the permission: write flags/b"
        assert app.pipeline("multi", "set app/b 1", "set no 1", "exec")[-1].startswith("EXECABORT")
        assert app.pipeline("flushall", "keys *") == ["OK", [b"flags/a"]]
        app("subscribe __keyevent@0__:set")
        root.pipeline("set secret 2", "set flags/a 2")
        assert app.read()[2] == b"flags/a"
        assert app.pipeline("reset", "get flags/a")[1].startswith("NOAUTH")


def test_a_connection_is_closed_when_it_loses_a_permission_or_its_credential(tmp_path, monkeypatch):
    monkeypatch.setattr(authenticator, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(authenticator, "DEBOUNCE_S", 0.01)
    revoked = "WRONGPASS the account or its credential was revoked"
    changes = {
        "writer": (["write app/", "read flags/"], [token("writer"), "read flags/"], "permission: write app/"),
        "operator": (["read", "operate"], [token("operator"), "read", "observe"], "permission: operate"),
        "observer": (["read", "observe"], [token("observer"), "read"], "permission: observe"),
        "rotated": (["operate"], [token("new"), "operate"], revoked),
        "powerless": ([], [token("other")], revoked),
    }
    before = {name: [token(name), *lines] for name, (lines, _, _) in changes.items()}
    path = write_accounts(tmp_path / "accounts", kept=[token("kept"), "read"], **before)
    with redis_port(accounts=path) as port:
        clients = {name: port.connect() for name in (*changes, "kept")}
        assert {client("auth", name) for name, client in clients.items()} == {"OK"}
        after = {name: lines for name, (_, lines, _) in changes.items()}
        write_accounts(tmp_path / "next", kept=[token("kept"), "read", "observe"], **after).replace(path)
        for name, (_, _, ending) in changes.items():
            error = clients[name].read()
            assert isinstance(error, Error)
            assert error.endswith(ending)
            assert clients[name].is_closed()
        assert clients["kept"]("get a") is None


def test_with_a_certificate_the_port_requires_tls_from_other_hosts(tmp_path, make_loop):
    authority = write_authority(tmp_path)
    write_certificate(tmp_path / "node.pem")
    with redis_port(tls_cert=tmp_path / "node.pem", make_loop=make_loop) as port:
        client = port.connect(ssl.create_default_context(cafile=authority))
        assert client.pipeline(("set", "k", b"x" * 500_000), "strlen k", "quit") == ["OK", 500_000, "OK"]
        assert port.connect()("ping") == "PONG"
        with from_another_host():
            assert "rediss://" in port.connect()("ping")


def test_the_body_of_an_http_request_is_not_executed(port):
    client = port.connect()
    client.sock.sendall(b"POST / HTTP/1.1\r\nHost: n\r\n\r\nset k v\r\n")
    assert "Protocol error" in client.read()
    assert client.is_closed()
    assert port.connect()("get k") is None


def test_a_client_that_closes_its_side_gets_its_replies(port):
    client = port.connect()
    client.sock.sendall(b"set k v\nget k\n")
    client.sock.shutdown(socket.SHUT_WR)
    assert client.file.read() == b"+OK\r\n$1\r\nv\r\n"


@pytest.mark.slow
def test_a_pipeline_may_be_sent_whole_before_its_replies_are_read(port):
    word = b"x" * 100_000
    assert port.connect().pipeline(*[("echo", word)] * 200) == [word] * 200


@pytest.fixture
def logged_reasons(port, monkeypatch):
    reasons = {}
    node = port.listener._connections.server.service.node
    monkeypatch.setattr(
        node, "log_event", lambda name, **fields: reasons.update({name: fields.get("reason")})
    )
    return reasons


def test_a_client_that_does_not_read_is_bounded_and_then_closed(port, monkeypatch, logged_reasons):
    monkeypatch.setattr(connection, "UNREAD_PIPELINE_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(server, "SWEEP_INTERVAL_S", 0.02)
    greedy, other = port.connect(), port.connect()
    other("set k", b"x" * 20_000)
    greedy.sock.setblocking(False)

    def is_no_longer_read():
        try:
            greedy.sock.send(encode("get", "k") * 5_000)
        except BlockingIOError:
            return port.listener._connections.memory.used_bytes > 1 << 20

    until(is_no_longer_read, "the node stops reading", pause_s=0)
    assert port.listener._connections.memory.used_bytes < 4 << 20
    assert other("ping") == "PONG"
    monkeypatch.setattr(server, "UNREAD_TIMEOUT_S", 0.0)
    until(lambda: port.listener.connection_count == 1, "it is closed")
    assert "did not read" in logged_reasons["client-disconnected"]


def test_the_connection_that_holds_the_most_memory_is_closed(port, monkeypatch, logged_reasons):
    memory = port.listener._connections.memory
    memory.bytes_max = 1 << 20
    monkeypatch.setattr(memory, "try_grow", lambda _: True)  # as for memory that cannot wait
    small, large = port.connect(), port.connect()
    unfinished = encode("set", "k", b"x" * 100_000)
    small.sock.sendall(unfinished[:-1])
    large.sock.sendall(encode("mset", *[b"x" * 100_000] * 12)[:-1])
    assert large.read().startswith("OOM")
    assert "memory budget" in logged_reasons["client-disconnected"]
    small.sock.sendall(unfinished[-1:])
    assert small.read() == "OK"


def test_connections_are_limited_and_an_idle_one_makes_room(port, monkeypatch):
    limit_connections(monkeypatch, 1)
    monkeypatch.setattr(server, "RECLAIM_AFTER_S", 1e9)
    monkeypatch.setattr(server, "SWEEP_INTERVAL_S", 0.02)
    subscriber = port.connect()
    subscriber("subscribe __keyevent@0__:set")
    idle = port.connect()
    assert idle("ping") == "PONG"
    assert port.connect().read() == "ERR max number of clients reached"
    monkeypatch.setattr(server, "RECLAIM_AFTER_S", 0.0)
    until(lambda: port.connect()("set k v") == "OK", "there is room")
    assert idle.is_closed()
    assert subscriber.read()[2] == b"k"


def test_idle_connections_and_unfinished_commands_time_out_but_subscribers_do_not(monkeypatch):
    monkeypatch.setattr(server, "HEAD_TIMEOUT_S", 0.05)
    monkeypatch.setattr(server, "SWEEP_INTERVAL_S", 0.02)
    with redis_port(tuning=Tuning(redis_idle_ms=3_600_000)) as port:
        subscriber, idle, slow = port.connect(), port.connect(), port.connect()
        subscriber("subscribe news")
        slow.sock.sendall(b"*2\r\n$3\r\nget")
        assert "in time" in slow.read()
        port.listener._connections._idle_timeout_s = 0.05
        assert idle.is_closed()
        assert subscriber("ping") == [b"pong", b""]


def test_connections_evicted_for_the_other_port_linger_in_bounded_numbers(port, monkeypatch):
    monkeypatch.setattr(server, "LINGERING_MAX", 1)
    monkeypatch.setattr(server, "RECLAIM_AFTER_S", 0.0)
    monkeypatch.setattr(server, "SWEEP_INTERVAL_S", 0.02)
    monkeypatch.setattr("kvgossip.resp.connection.LINGER_S", 1e6)
    connections = port.listener._connections
    assert [port.connect()("ping") for _ in range(3)] == ["PONG"] * 3
    for _ in range(3):
        until(lambda: port.http.in_loop(connections.evict_idle), "one is evicted")
    until(lambda: len(connections._activity) == 1, "only one lingers")


def test_the_sweep_skips_idle_connections_until_they_send_something(port, monkeypatch):
    monkeypatch.setattr(server, "SWEEP_INTERVAL_S", 0.02)
    monkeypatch.setattr(server, "DORMANT_S_MAX", 1e6)
    monkeypatch.setattr(server, "HEAD_TIMEOUT_S", 0.05)
    connections = port.listener._connections
    connections._login_timeout_s = 1e9
    client = port.connect()
    assert b"maxclients:%d\r\n" % port.node.connection_limits.connections_max in client("info clients")
    until(lambda: not connections._awake, "the connection is dormant")
    client.sock.sendall(b"*2\r\n$3\r\nget")
    assert "in time" in client.read()


def test_a_stopping_node_replies_loading_and_closes_its_connections(port):
    client, subscriber = port.connect(), port.connect()
    subscriber("psubscribe __key*")
    client.pipeline("set k v", "get k")
    assert [client("get k") for _ in range(3)] == [b"v"] * 3
    assert subscriber.read()[0] == subscriber.read()[0] == b"pmessage"
    port.run(port.node.drain())
    assert {client(line).split()[0] for line in ("get k", "set k w", "ping", "wait 0 0")} == {"LOADING"}
    assert b"loading:1" in client("info")
    assert subscriber.read().startswith("LOADING")
    port.run(port.listener.close())
    assert client.is_closed()


def test_commands_without_replies_count_as_activity(port):
    client = port.connect()
    client("ping")
    (opened,) = port.listener._connections._activity
    client.sock.sendall(b"client reply off\r\n" + b"incr n\r\n" * 50)
    until(lambda: opened.progress > 50, "they count")
