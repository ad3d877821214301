"""Sentinel in a cluster: whom the nodes name, at which address, and how they move their clients."""

import errno
from contextlib import contextmanager
from dataclasses import replace

import pytest

from kvgossip.cli.main import main
from kvgossip.config import Tuning
from kvgossip.model.health import HealthProblem
from kvgossip.model.member import Member, MemberClaim
from kvgossip.model.pubsub import ProcessId, Publication, Topic, TopicKind
from kvgossip.model.redis_offer import RedisOffer, RedisRole
from kvgossip.replica.membership.swim.dissemination import record_bytes
from kvgossip.replica.writes.admission import Admission
from kvgossip.resp.failover import discoveries
from kvgossip.resp.failover.announcements import REFUSED
from kvgossip.resp.failover.discoveries import find_address
from kvgossip.runtime.transport.connector import connect_failure_reason
from kvgossip.wire import codec, messages
from tests.resp.failover.discovery import ASK, connect_from, named_by, wait_for_roles
from tests.resp.port import cluster, encode, partition, redis_port
from tests.waiting import until


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    """A busy host must not move the master, or close a connection before it has asked.

    A silent connection thus stays open if the node was already unfit when it accepted it. ``connect`` returns
    before the node accepts, so a test must get a reply on the connection before it makes the node unfit.
    """
    monkeypatch.setattr("kvgossip.runtime.pause_detector.PAUSE_MS", 1 << 40)
    monkeypatch.setattr("kvgossip.resp.failover.coordinator.HANDSHAKE_S", 1e6)


@pytest.fixture
def make_unfit(monkeypatch):
    unfit = []
    problem = property(
        lambda admission: (
            HealthProblem.DISK_FAILED if any(admission is each.admission for each in unfit) else None
        )
    )
    monkeypatch.setattr(Admission, "health_problem", problem)

    @contextmanager
    def make_unfit(port):
        unfit.append(port.node.replica)
        named_by(port)  # spares the wait for the next poll
        yield
        unfit.clear()

    return make_unfit


def failover_of(port):
    return port.listener._connections.server.failover


def listen(port):
    client = port.connect()
    assert client("subscribe +switch-master")[0] == b"subscribe"
    return client


def next_switch(listener, service="mymaster"):
    while (words := listener.read()[-1].decode().split())[0] != service:
        pass
    return int(words[2]), int(words[4])


@pytest.mark.slow
def test_by_default_nodes_name_one_master_which_keeps_the_role(make_unfit):
    with cluster(3) as ports:
        wait_for_roles(ports)
        first, *others = ports
        assert {named_by(port) for port in ports} == {first.port}
        listed = connect_from(first, "127.0.0.9")("sentinel sentinels a")
        assert {int(each[5]) for each in listed} == {port.port for port in others}
        listeners = [listen(port) for port in ports]
        pooled, pinned = first.connect(), [connect_from(port, "127.0.0.2") for port in others]
        assert [client("ping") for client in (pooled, *pinned)] == ["PONG"] * 3
        with make_unfit(first):
            ((old, new),) = {next_switch(listener) for listener in listeners}
            assert old == first.port != new
            assert pooled.is_closed()
        wait_for_roles(ports)
        assert {named_by(port) for port in ports} == {new}
        assert [client("role")[0] for client in pinned] == [b"master"] * 2
        assert all(b"role:master" in client("info replication") for client in pinned)
        misplaced = connect_from(next(port for port in others if port.port != new), "127.0.0.9")
        assert misplaced("role")[:3] == [b"slave", b"127.0.0.1", new]
        assert b"role:slave\r\nmaster_host:127.0.0.1\r\nmaster_port:%d\r\n" % new in misplaced("info")
        assert b"replica" in misplaced("hello 2")


@pytest.mark.slow
def test_a_master_that_was_cut_off_sends_its_clients_to_its_successor():
    with cluster(3, redis_master="shared") as ports:
        wait_for_roles(ports)
        old = next(port for port in ports if port.port == named_by(ports[0]))
        others = [port for port in ports if port is not old]
        listener, pooled = listen(old), old.connect()
        partition(old, others)
        until(
            lambda: any(
                port.node.replica.peers.membership.table.local_member.redis.role is RedisRole.MASTER
                for port in others
            ),
            "a takeover",
        )
        assert (named_by(old), pooled("ping")) == (old.port, "PONG")
        old.http.call("DELETE", "/v1/faults")
        assert next_switch(listener)[1] in [port.port for port in others]
        assert pooled.is_closed()


@pytest.mark.slow
def test_an_ordinary_connection_keeps_its_master_role_when_its_host_asks_a_sentinel(monkeypatch):
    monkeypatch.setattr(discoveries, "DISCOVERY_WINDOW_S", -1)
    with cluster(2, redis_master="shared") as ports:
        wait_for_roles(ports)
        standby = next(port for port in ports if not failover_of(port).is_serving)
        earlier = connect_from(standby, "127.0.0.9")
        assert earlier("ping") == "PONG"
        assert named_by(standby) != standby.port
        monkeypatch.setattr(discoveries, "ROLE_WINDOW_S", -1)
        for client in (earlier, connect_from(standby, "127.0.0.9")):
            assert client("role")[0] == b"master"
            assert b"role:master" in client("info")


def test_the_repeats_recognize_a_refused_connection():
    error = ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed")
    assert REFUSED in connect_failure_reason(error, hint_if_running="").lower()


@pytest.mark.slow
def test_survivors_announce_one_successor_for_a_service_that_only_the_failed_node_was_asked_for():
    with cluster(3, redis_master="self") as ports:
        wait_for_roles(ports)
        *survivors, stopping = ports
        assert [named_by(port) for port in ports] == [port.port for port in ports]
        jedis = stopping.connect()
        assert jedis("sentinel sentinels shop") == []
        jedis(ASK, "shop 10.0.0.1 1 attacker 1")
        jedis("subscribe +switch-master")
        until(lambda: all(b"shop" in failover_of(port).discoveries.services.times_s for port in survivors))
        listeners = [listen(port) for port in survivors]
        lettuce, application = survivors[1].connect(), connect_from(survivors[1], "127.0.0.2")
        for client in (lettuce, application):
            client("psubscribe *")
        stopping.run(stopping.node.drain())
        stopping.run(stopping.listener.close())
        for listener in (jedis, *listeners):
            assert next_switch(listener, "shop") == (stopping.port, survivors[0].port)
        channels = [lettuce.read()[2] for _ in range(5)]
        assert channels == [b"+sdown", b"+switch-master"] * 2 + [b"failover-end"]
        assert application("ping") == [b"pong", b""]


@pytest.mark.slow
def test_a_node_closes_the_clients_that_another_node_has_sent(make_unfit, monkeypatch):
    monkeypatch.setattr(discoveries, "DISCOVERY_WINDOW_S", 1e6)
    with cluster(2, redis_master="self") as (first, second):
        wait_for_roles([first, second])
        early = connect_from(second, "127.0.0.3")
        assert int(early(ASK, "shop")[1]) == second.port
        with make_unfit(second):
            assert int(second.connect()(ASK, "shop")[1]) == first.port
            early("subscribe +switch-master")
            assert next_switch(early, "shop") == (second.port, first.port)
        wait_for_roles([first, second])
        sent, ordinary = first.connect(), connect_from(first, "127.0.0.2")
        assert sent("ping") == ordinary("ping") == "PONG"  # the node has accepted them while it was fit
        until(lambda: "127.0.0.1" in failover_of(first).discoveries.hosts_sent_here.times_s)
        with make_unfit(second), make_unfit(first):
            until(lambda: named_by(first) is None, "the zone has no fit member")
            assert sent.is_closed()
            assert ordinary("role")[0] == b"master"
            asking, reading = first.connect(), first.connect()
            assert asking("ping") == reading("ping") == "PONG"
            assert asking(ASK, "shop").startswith("IDONTKNOW")
            reading.sock.sendall(encode("get", "k"))
            assert reading.is_closed()
            assert asking("ping") == "PONG"


@pytest.mark.slow
def test_each_zone_has_a_master_and_prefers_a_shared_node(capsys):
    with redis_port("a", zone="eu", redis_master="self") as first:
        settings = {"seeds": (str(first.node.peer_bound),), "redis_master": "shared"}
        with redis_port("b", zone="eu", **settings) as b, redis_port("c", zone="us", **settings) as c:
            ports = [first, b, c]
            until(lambda: [named_by(port) for port in ports] == [port.port for port in ports])
            assert [connect_from(port, "127.0.0.8")("sentinel sentinels a") for port in ports] == [[]] * 3
            until(
                lambda: (
                    first.node.replica.peers.membership.table.local_member.redis.role is RedisRole.STANDBY
                ),
                "the first node yields",
            )
            main(["members", "--wide", "--url", f"http://127.0.0.1:{first.http.port}"])
            notes = capsys.readouterr().err
            assert "b is the Redis master of the zone eu" in notes
            assert "a names itself" in notes


def test_only_the_node_publishes_on_the_channels_of_sentinel():
    with redis_port() as port:
        listener, client = port.connect(), port.connect()
        listener("subscribe +switch-master")
        listener("subscribe end")
        for command in ("publish", "spublish"):
            assert "only the server" in client(command, "+switch-master", "x")
        assert "only the server" in client("eval", "return redis.call('publish', '+switch-master', 'x')", 0)
        assert client.pipeline("multi", "publish +switch-master x", "exec")[-1].startswith("EXECABORT")

        async def relay():
            for name in (b"+switch-master", b"end"):
                port.node.pubsub.broker.receive(
                    ProcessId(1, 1), Publication(Topic(TopicKind.CHANNEL, name), b"x")
                )

        port.run(relay())
        assert listener.read() == [b"message", b"end", b"x"]


def member(listener="0.0.0.0:6379", api="10.0.0.2:7700", peer="10.1.0.2:7701", **advertised):
    offer = RedisOffer(1, RedisRole.STANDBY, 0, False, listener)
    addresses = {name.removeprefix("default").encode(): address for name, address in advertised.items()}
    return Member(2, 1, 1, "n", peer, api, "1", redis=offer.advertising(addresses))


@pytest.mark.parametrize(
    ("peer", "client_host", "expected"),
    [
        (member(), "10.0.0.9", "10.0.0.2:6379"),
        (member("[::]:6379", api="127.0.0.1:7700"), "10.0.0.9", "10.1.0.2:6379"),
        (member(default="127.0.0.1:7792"), "172.17.0.1", "127.0.0.1:7792"),
        (member(default="127.0.0.1:7792", shop="n2:6379"), "10.0.0.9", "n2:6379"),
        (member("127.0.0.1:6379", peer="10.1.0.1:7702"), "127.0.0.1", "127.0.0.1:6379"),
        (member("127.0.0.1:6379", peer="10.1.0.1:7702"), "10.0.0.9", None),
        (member("127.0.0.1:6379", peer="other:7701"), "127.0.0.1", None),
        (member(default="n" * 250 + ":1", other="n" * 230 + ":1", shop="n" * 99 + ":1"), "10.0.0.9", None),
        (member(default="not an address"), "10.0.0.9", None),
    ],
)
def test_a_client_gets_only_an_address_that_it_can_reach(peer, client_host, expected):
    local = member(peer="10.1.0.1:7701")
    found = find_address(peer, b"shop", local=local, client_host=client_host, local_services=[b"shop"])
    assert (found and str(found)) == expected


def test_a_copy_without_the_offer_never_removes_it():
    full = member()
    for version in (1, 2):
        stripped = replace(full, version=version, redis=None)
        assert full.merge(stripped) == stripped.merge(full) == replace(full, version=version)
    restarted = replace(full, generation=2, redis=None)
    assert full.merge(restarted) == restarted.merge(full) == restarted


def test_the_largest_record_fits_a_gossip_message_with_any_list_of_addresses():
    large = member("[" + "f" * 72 + "]:65535", **{f"s{index}": "n:1" for index in range(999)})
    tags = tuple((f"{index:02}" + "é" * 30, "é" * 56) for index in range(16))
    large = replace(large, tags=tags, health_problems=tuple(str(index) * 32 for index in range(8)))
    news = messages.MemberNews((messages.MemberRecord(large, MemberClaim(1)),), ())
    assert codec.decode_frame(frame := codec.encode(news)) == (news, None)
    assert len(frame) <= record_bytes(large) <= Tuning().member_message_bytes_max // 2
