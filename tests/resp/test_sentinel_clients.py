"""The commands with which Lettuce 7.7 and Redisson 4.7 find their master, replayed against real nodes.

Neither client is run. The sequences follow Lettuce's ``RedisClient.lookupRedis``,
``SentinelTopologyProvider`` and ``SentinelTopologyRefresh``, and Redisson's ``SentinelConnectionManager``.
"""

from math import inf

import pytest

from kvgossip.resp.failover import discoveries
from tests.resp.port import Error, cluster, redis_port
from tests.runtime.disk.hung_disk import NO_TIMEOUT, hung_disk, stall
from tests.security.accounts import token, write_accounts
from tests.waiting import until

in_both_modes = pytest.mark.parametrize("mode", ["self", "shared"])


@pytest.fixture(autouse=True)
def no_discovery_window(monkeypatch):
    """Within the window, a sick node may close a connection before it has asked, and the client retries."""
    monkeypatch.setattr(discoveries, "DISCOVERY_WINDOW_S", -inf)


def find(ports, host, number):
    (port,) = (port for port in ports if (host, number) == (b"127.0.0.1", b"%d" % port.port))
    return port


def named_by(sentinel, ports, service="shop"):
    """Return the node that a connection's sentinel names, or None if it declines."""
    reply = sentinel("SENTINEL GET-MASTER-ADDR-BY-NAME", service)
    assert reply is not None, "a null reply is fatal to Redisson"
    return None if isinstance(reply, Error) else find(ports, *reply)


def agreed_master(sentinels, ports, service):
    first, *others = (named_by(sentinel, ports, service) for sentinel in sentinels)
    return first if all(other is first for other in others) else None


def settled_master(ports, mode):
    """Wait until the nodes know each other's roles, and return the one that the first of them names."""

    def roles_seen_by(port):
        return sorted(
            member["redis_role"] or "" for member in port.http.get("/v1/cluster/members").json()["members"]
        )

    settled = ["master"] + (len(ports) - 1) * ["standby"]
    until(lambda: all(roles_seen_by(port) == settled for port in ports), "the nodes have chosen a master")
    sentinels = [port.connect() for port in ports]  # earlier, a node that yields the role would close them
    return until(lambda: agreed_master(sentinels if mode == "shared" else sentinels[:1], ports, "mymaster"))


# -- Lettuce


def connect_lettuce(port):
    """Only a failure of this handshake makes Lettuce try its next sentinel."""
    client = port.connect()
    assert {b"id", b"mode", b"version", b"role"} <= client("HELLO 3").keys()
    assert client("CLIENT SETINFO lib-name Lettuce") == "OK"
    client("CLIENT MAINT_NOTIFICATIONS ON")  # it ignores an error
    return client


def refreshes_topology(channel, message):
    return channel == b"failover-end" or (channel == b"+switch-master" and message.startswith(b"shop "))


def read_topology(sentinel, ports):
    """Return the master, as Lettuce finds it if the application has set ``readFrom``."""
    master, replicas = sentinel.pipeline("SENTINEL MASTER shop", "SENTINEL REPLICAS shop")
    if isinstance(master, Error):
        return None
    assert replicas == []
    return find(ports, master[b"ip"], master[b"port"])


@pytest.mark.slow
@in_both_modes
def test_lettuce_is_disconnected_from_a_sick_node_which_then_names_a_healthy_one(mode, monkeypatch):
    with cluster(2, redis_master=mode, tuning=NO_TIMEOUT) as ports:
        first = settled_master(ports, mode)  # Lettuce asks no other sentinel while this one accepts it
        assert named_by(connect_lettuce(first), ports) is first
        with monkeypatch.context() as patch:
            patch.setattr(discoveries, "DISCOVERY_WINDOW_S", inf)
            client = connect_lettuce(first)
        assert client("GET cart") is None
        with hung_disk(first.node) as disk:
            stall(first, disk)
            assert client.is_closed(), "nothing else makes Lettuce ask again"
            successor = until(lambda: named_by(connect_lettuce(first), ports))
            assert successor is not first
            assert connect_lettuce(successor)("SET cart 1") == "OK"


@pytest.mark.slow
@in_both_modes
def test_lettuce_with_read_from_is_told_to_refresh_by_a_node_that_it_never_asked(mode):
    with cluster(2, redis_master=mode, tuning=NO_TIMEOUT) as ports:
        first = settled_master(ports, mode)
        (other,) = (port for port in ports if port is not first)
        assert read_topology(connect_lettuce(first), ports) is first
        listener = connect_lettuce(other)  # it never names its service here
        assert listener("PSUBSCRIBE *") == [b"psubscribe", b"*", 1]
        with hung_disk(first.node) as disk:
            stall(first, disk)
            while not refreshes_topology(*listener.read()[2:]):
                pass
            assert until(lambda: read_topology(connect_lettuce(first), ports)) is other
            client = connect_lettuce(other)
            assert client("CLIENT SETNAME lettuce#MasterReplicaTopologyRefresh") == "OK"
            assert client("PING") == "PONG"


# -- Redisson


def poll_as_redisson(sentinel, ports):
    """Return the master, and the other sentinels that Redisson keeps."""
    master = named_by(sentinel, ports)
    assert sentinel("SENTINEL SLAVES shop") == []
    entries = [dict(zip(flat[::2], flat[1::2], strict=True)) for flat in sentinel("SENTINEL SENTINELS shop")]
    usable = [entry for entry in entries if not {b"s_down", b"disconnected"} & {*entry[b"flags"].split(b",")}]
    return master, [find(ports, entry[b"ip"], entry[b"port"]) for entry in usable]


@pytest.mark.slow
def test_redisson_finds_enough_sentinels_and_follows_whichever_it_polls():
    with cluster(3, redis_master="shared", tuning=NO_TIMEOUT) as ports:
        first = settled_master(ports, "shared")
        sentinels = [port.connect() for port in ports]
        for port, sentinel in zip(ports, sentinels, strict=True):
            assert sentinel("PING") == "PONG"
            master, others = poll_as_redisson(sentinel, ports)
            assert master is first
            assert sorted(each.port for each in [port, *others]) == sorted(each.port for each in ports)
        with hung_disk(first.node) as disk:
            stall(first, disk)
            # It polls a random sentinel every second and obeys it, so they must all agree.
            successor = until(
                lambda: (named := agreed_master(sentinels, ports, "shop")) is not first and named
            )
            assert all(poll_as_redisson(sentinel, ports)[0] is successor for sentinel in sentinels)
            assert successor.connect()("SET cart 1") == "OK"


def test_redisson_learns_from_noauth_that_its_sentinels_need_the_password(tmp_path):
    accounts = write_accounts(tmp_path / "accounts", app=[token("token-of-the-application"), "write app:"])
    with redis_port(accounts=accounts, redis_master="shared") as port:
        sentinel = port.connect()
        assert sentinel("PING").startswith("NOAUTH")
        assert sentinel.pipeline("AUTH token-of-the-application", "PING") == ["OK", "PONG"]
        assert poll_as_redisson(sentinel, [port]) == (port, [])
