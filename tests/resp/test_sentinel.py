"""SENTINEL: what a node replies, when it declines, and whose connections it closes."""

import asyncio
import socket
from dataclasses import replace
from math import inf
from operator import attrgetter

import pytest

from kvgossip.model.health import HealthProblem
from kvgossip.model.member import AccountMode
from kvgossip.replica.writes.admission import Admission
from kvgossip.resp.failover import discoveries
from kvgossip.runtime.settings import Settings, SettingsError
from tests.resp.port import Client, cluster, encode, redis_port
from tests.runtime.disk.hung_disk import NO_TIMEOUT, hung_disk, recover
from tests.security.accounts import token, write_accounts
from tests.suites import cases
from tests.waiting import until

WITH_SERVICE = ("get-master-addr-by-name", "master", "sentinels", "replicas", "slaves")


@pytest.fixture
def port(monkeypatch, request):
    monkeypatch.setattr(discoveries, "DISCOVERY_WINDOW_S", 1e6)
    with redis_port(tuning=NO_TIMEOUT, redis_master=getattr(request, "param", "shared")) as port:
        yield port


def discover(port):
    """Connect as a Sentinel client does."""
    host, number = port.connect()("sentinel get-master-addr-by-name shop")
    assert (host, int(number)) == (b"127.0.0.1", port.port)
    client = port.connect()
    assert client("role")[0] == b"master"
    return client


def end_window(port):
    port.listener._connections.server.failover.discoveries.hosts_sent_here.times_s["127.0.0.1"] = -inf


def assert_declines(port):
    end_window(port)
    client = port.connect()
    assert client("sentinel masters") == []
    for subcommand in WITH_SERVICE:
        assert client("sentinel", subcommand, "shop").startswith("IDONTKNOW the node ")


def test_a_node_is_the_master_of_every_service_in_both_protocols(port):
    client = port.connect()
    flat = client("SENTINEL MASTER shop")
    assert flat[:6] == [b"name", b"shop", b"ip", b"127.0.0.1", b"port", b"%d" % port.port]
    client("hello 3 setname shop")
    default, named = client("sentinel masters")
    assert named == dict(zip(flat[::2], flat[1::2], strict=True))
    assert (default[b"name"], default[b"flags"]) == (b"mymaster", b"master")
    assert client.pipeline("sentinel sentinels a", "sentinel replicas a", "sentinel slaves a") == [[], [], []]
    for command in ("sentinel", "sentinel master", "sentinel masters a", "sentinel failover a"):
        assert client(command).startswith("ERR")


def test_each_service_gets_its_advertised_address():
    with redis_port(advertise_redis=("[::1]:7791", "clients=n1:6379")) as port:
        client = port.connect()
        assert client("sentinel get-master-addr-by-name shop") == [b"::1", b"7791"]
        assert client("sentinel get-master-addr-by-name clients") == [b"n1", b"6379"]
        masters = [master[1:6:2] for master in client("sentinel masters")]
        assert masters == [[b"mymaster", b"::1", b"7791"], [b"clients", b"n1", b"6379"]]


@pytest.mark.parametrize("text", ["n1", "a=n1:0", "0.0.0.0:1", "10.0.0.0/8:1", "n1:1,n2:1", "a=n:1,a=n:2"])
def test_an_unusable_advertised_address_is_rejected(text):
    with pytest.raises(SettingsError, match="advertise-redis"):
        Settings(advertise_redis=tuple(text.split(",")))


def test_any_account_may_discover_and_subscribe(tmp_path):
    accounts = write_accounts(tmp_path / "accounts", app=[token("secret"), "read app/"])
    with redis_port(accounts=accounts) as port:
        client = port.connect()
        assert client("sentinel masters").startswith("NOAUTH")
        assert client("auth secret") == "OK"
        assert client("sentinel get-master-addr-by-name shop")[0] == b"127.0.0.1"
        assert client("subscribe +switch-master") == [b"subscribe", b"+switch-master", 1]
        assert client("psubscribe [-+]sdown") == [b"psubscribe", b"[-+]sdown", 2]


@pytest.mark.slow
@pytest.mark.parametrize("port", ["self"], indirect=True)
def test_a_stalled_node_closes_only_the_connections_of_sentinel_clients(port):
    earlier = port.connect()
    assert earlier("set k v") == "OK"
    subscriber = discover(port)
    subscriber("subscribe news")
    other_host = Client(socket.create_connection(("127.0.0.1", port.port), source_address=("127.0.0.2", 0)))
    port.clients.callback(other_host.close)
    with hung_disk(port.node) as disk:
        earlier.sock.sendall(encode("set", "waiting", 1))
        disk.time_out()
        assert earlier.read().startswith("ERR outcome unknown")
        assert subscriber.is_closed()
        assert port.connect().is_closed()  # it may have been given the address just before the stall
        assert_declines(port)
        for client in (earlier, other_host, port.connect()):
            assert client("get k") == b"v"
            assert client("set k w").startswith("READONLY")
        recover(port, disk)
    assert discover(port)("set k w") == "OK"


def test_a_master_without_sentinel_clients_keeps_its_connections(port):
    client = port.connect()
    assert client("ping") == "PONG"
    port.run(port.node.drain())
    assert client("get k").startswith("LOADING")


@pytest.mark.parametrize("port", ["self"], indirect=True)
def test_a_stopping_node_closes_the_connection_instead_of_failing_a_command(port):
    client = discover(port)
    end_window(port)
    later = port.connect()
    assert later("ping") == "PONG"
    port.run(port.node.drain())
    client.sock.sendall(encode("get", "k"))
    assert client.is_closed()
    assert later("get k").startswith("LOADING")
    assert_declines(port)


@cases(
    ("part", "name", "value"),
    [
        ("accounts", "mode", AccountMode.SUSPENDED),
        ("replica.bootstrap", "is_incomplete", True),
        ("replica.admission", "health_problem", HealthProblem.DISK_FAILED),
        ("replica.catch_up", "cause", HealthProblem.CATCHING_UP),
    ],
    quick=2,
)
def test_a_node_that_cannot_serve_declines(port, monkeypatch, part, name, value):
    client = discover(port)
    with monkeypatch.context() as patch:
        patch.setattr(type(attrgetter(part)(port.node)), name, property(lambda _: value))
        client.sock.sendall(encode("ping"))
        assert client.is_closed()
        assert_declines(port)


@pytest.mark.parametrize("peer_troubles", [(), ("disk-full",)])
def test_a_full_disk_declines_unless_all_are_full(port, monkeypatch, peer_troubles):
    (local,) = port.node.replica.members(port.node.now())
    members = [
        replace(local, member=replace(local.member, health_problems=health_problems))
        for health_problems in (("disk-full",), peer_troubles)
    ]
    with monkeypatch.context() as patch:
        patch.setattr(Admission, "health_problem", property(lambda _: HealthProblem.DISK_FULL))
        patch.setattr(type(port.node.replica), "members", lambda *_: members)
        assert bool(port.connect()("sentinel masters")) == bool(peer_troubles)


def test_a_subscription_is_confirmed_although_a_dead_node_never_learns_of_it(port, monkeypatch):
    monkeypatch.setattr(type(port.node.pubsub), "wait_until_announced", lambda _: asyncio.Event().wait())
    assert discover(port)("subscribe news") == [b"subscribe", b"news", 1]


@pytest.mark.parametrize("command", ["sentinel masters", "sentinel get-master-addr-by-name mymaster"])
def test_a_master_on_another_hosts_loopback_is_an_error_that_names_the_remedy(monkeypatch, command):
    monkeypatch.setattr("kvgossip.resp.failover.discoveries._shares_host", lambda *_: False)
    with cluster(2) as ports:
        clients = [port.connect() for port in ports]

        def only_the_standby_refuses():
            refused, named = sorted(
                (client(command) for client in clients), key=lambda reply: type(reply) is list
            )
            return (
                str(refused).endswith("start them with --redis-master self") and type(named) is list and named
            )

        until(only_the_standby_refuses)
