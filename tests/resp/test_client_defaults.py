"""What Redis clients take for granted: lasting connections, INFO, atomic set commands, visible failures."""

import json
import socket
from collections import Counter
from random import Random

import pytest

from kvgossip.cli.cluster.status_format import describe_status
from kvgossip.config import Tuning
from kvgossip.resp import server, unsupported
from kvgossip.service.keyspace import sets
from tests.resp.port import encode, redis_port
from tests.security.accounts import token, write_accounts
from tests.waiting import until

TOKEN = "t" * 40


@pytest.fixture
def accounts(tmp_path):
    return write_accounts(tmp_path / "accounts", app=[token(TOKEN), "write app/", "read flags/"])


def test_only_a_connection_that_has_not_logged_in_times_out(accounts, monkeypatch):
    monkeypatch.setattr(server, "SWEEP_INTERVAL_S", 0.02)
    with redis_port(accounts=accounts, tuning=Tuning(connection_idle_ms=3_600_000)) as port:
        client = port.connect()
        client("auth", TOKEN)
        port.listener._connections._login_timeout_s = 0.05
        assert port.connect().is_closed()
        assert port.connect().is_closed()
        assert client("ping") == "PONG"


@pytest.mark.parametrize("is_inherited", [True, False])
def test_connections_use_tcp_keepalive(port, is_inherited):
    if not is_inherited:
        port.listener._listen_socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
    port.connect()("ping")
    (connection,) = port.listener._connections._activity
    assert connection._transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


def test_info_reports_memory_channels_and_errors(port):
    port.connect()("subscribe news")
    *_, text = port.connect().pipeline("nothing", "wait 0 0", "info")
    fields = dict(line.split(":") for line in text.decode().splitlines() if ":" in line)
    assert 1 << 20 < int(fields["used_memory"]) <= int(fields["used_memory_peak"])
    assert fields.items() >= {
        ("blocked_clients", "0"),
        ("pubsub_channels", "1"),
        ("errorstat_ERR", "count=1"),
    }


def test_unsupported_commands_are_logged_once_and_shown_by_status(port, monkeypatch):
    monkeypatch.setattr(unsupported, "NAMES_MAX", 4)
    script = ["eval", "redis.pcall('zadd')", 0]
    port.connect().pipeline("lpush secret", "LPUSH k", "client tracking on", script, "secret123", "xadd")
    status = json.loads(port.http.get("/v1/status").body)
    row = dict(describe_status(status, None))["redis"]
    assert row.endswith(": LPUSH (2), (other) (2), CLIENT TRACKING (1), ZADD (1)")
    until(lambda: "(other)" in port.log.getvalue(), "the last one is logged")
    assert port.log.getvalue().count("redis-command-unsupported") == 4
    assert "SECRET" not in port.log.getvalue()


def test_status_shows_disabled_commands_too():
    with redis_port(redis_scripts="never") as port:
        port.connect().pipeline("eval return 0", "flushdb", "flushall")
        counts = json.loads(port.http.get("/v1/status").body)["unsupported_redis_commands"]
    assert counts == {"disabled scripts": 1, "disabled flush of database 0": 2}


def test_storing_a_set_needs_only_the_read_permission_for_its_sources(accounts):
    with redis_port(accounts=accounts) as port:
        client = port.connect()
        client("auth", TOKEN)
        assert client.pipeline("multi", "sunionstore app/a flags/a", "exec")[-1] == [0]
        for line in ("sunionstore flags/a app/a", "sdiffstore app/a other", "spop flags/a"):
            assert client(line).startswith("NOPERM")


def test_a_set_command_beyond_a_limit_changes_nothing(port, monkeypatch):
    monkeypatch.setattr(sets, "MEMBERS_MAX", 2)
    client = port.connect()
    client.pipeline("sadd large a b c", "sadd small a")
    for line in ("spop large 3", "sunionstore small large", "sunionstore large small"):
        assert "at most 2 elements" in client(line)
    assert client.pipeline("scard large", "spop small 9") == [3, [b"a"]]


def test_spop_chooses_uniformly(port, monkeypatch):
    monkeypatch.setattr(sets, "randint", Random(1).randint)
    replies = port.connect().pipeline(*["sadd s a b c", "spop s"] * 150)
    counts = Counter(replies[1::2])
    assert all(35 < counts[member] < 65 for member in (b"a", b"b", b"c"))


@pytest.mark.slow
def test_concurrent_large_pops_share_no_member(port):
    clients = [port.connect() for _ in range(3)]
    clients[0]("sadd s", *range(4_500))
    for client in clients:
        client.sock.sendall(encode("spop", "s", 1_500))
    assert sorted(int(member) for client in clients for member in client.read()) == list(range(4_500))


def test_a_setting_is_accepted_only_with_a_value_that_the_node_provides(port):
    client = port.connect()
    reported = client("config get *")
    for name, value in zip(reported[::2], reported[1::2], strict=True):
        assert client("config", "set", name, value) == "OK", name
    assert client("config set MAXMEMORY 0MB maxmemory-policy NoEviction") == "OK"
    assert client.pipeline("client no-evict off", "client no-touch on") == ["OK", "OK"]
    other_appendonly = "no" if port.node.settings.data_dir else "yes"
    for setting in (
        *("maxmemory 1mb", "maxmemory-policy allkeys-lru", "maxmemory-samples 5", "save 60"),
        *(f"appendonly {other_appendonly}", "hash-max-listpack-entries 9", "notify-keyspace-events KEn"),
    ):
        assert client(f"config set availability-zone x notify-keyspace-events Kg {setting}").startswith("ERR")
    assert client("client no-evict on").startswith("ERR")
    assert client("config get *") == reported
