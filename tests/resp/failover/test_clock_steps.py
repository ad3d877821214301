"""A step of the wall clock moves no master and closes no connection, unless the node really was paused."""

from dataclasses import replace

import pytest

from kvgossip.model.health import Reaction
from kvgossip.model.member import MemberState
from kvgossip.model.redis_offer import RedisRole
from kvgossip.replica.bootstrap import catch_up
from kvgossip.replica.membership.swim.member_rows import NO_REPLICA
from kvgossip.runtime.health import assess
from kvgossip.wire import codec
from kvgossip.wire.messages import Claim, MemberNews
from tests.resp.failover.discovery import ASK, named_by, wait_for_roles
from tests.resp.port import cluster, encode
from tests.runtime.waiting_writes import LONG_MS, pause
from tests.suites import cases
from tests.waiting import until


@pytest.fixture(autouse=True)
def patient_nodes(monkeypatch):
    """A busy host must not pass for silent peers."""
    monkeypatch.setattr(catch_up, "SILENCE_MS", LONG_MS)
    monkeypatch.setattr(catch_up, "CONTACT_MS", LONG_MS)


def step_clock(port):
    """Return the first verdict after the step."""
    return port.http.in_loop(lambda: (pause(port.node, "stepped_ms"), assess(port.node))[1])


def sentinel_client(port):
    assert int(port.connect()(ASK, "mymaster")[1]) == port.port
    client = port.connect()
    assert [client("set k old"), client("get k"), client("get k")] == ["OK", b"old", b"old"]
    return client


@cases(("mode", "size"), [("shared", 2), ("shared", 3), ("self", 2), ("shared", 1)], quick=1)
def test_a_clock_step_changes_no_role_and_closes_no_connection(mode, size):
    with cluster(size, redis_master=mode) as ports:
        if size > 1:
            wait_for_roles(ports)
        client = sentinel_client(ports[0])
        offers = [port.node.replica.peers.membership.table.local_member.redis for port in ports]
        for stepped in (ports[:1], ports):
            for port in stepped:
                assert not step_clock(port).find(Reaction.DECLINES_SENTINEL | Reaction.MOVES_FOLLOWERS)
            assert client.pipeline("set k new", "get k") == ["OK", b"new"]
            until(lambda: all(port.http.get("/readyz").status == 200 for port in ports))
            assert named_by(ports[0]) == ports[0].port
        assert [port.node.replica.peers.membership.table.local_member.redis for port in ports] == offers


@pytest.mark.slow
@cases("command", ["get k", "set k new"], quick=1)
@cases("mode", ["shared", "self"], quick=1)
def test_commands_wait_for_the_peers_and_never_run_if_those_stay_silent(monkeypatch, mode, command):
    with cluster(2, redis_master=mode) as ports:
        wait_for_roles(ports)
        master = ports[0]
        client = sentinel_client(master)
        monkeypatch.setattr(catch_up.ClockPolls, "handle_request", lambda *_, **__: None)
        step_clock(master)
        client.sock.sendall(encode(*command.split()))
        clients = master.listener._connections.server.clients
        until(lambda: any(each.output.is_busy for each in list(clients)), "the command is held")
        monkeypatch.setattr(catch_up, "SILENCE_MS", 0)
        assert client.is_closed()
        assert master.http.get("/v1/kv/k").body == b"old"
        until(lambda: named_by(master) == ports[1].port, "the standby takes over")


def test_a_master_that_was_given_up_resigns_before_it_tells_its_peers_that_it_is_alive():
    with cluster(2, redis_master="shared") as ports:
        wait_for_roles(ports)
        master, peer = ports
        client, replica = sentinel_client(master), master.node.replica

        def resume():
            table = replica.catch_up._table
            down = Claim(table.local_member.replica, replace(table.claim, state=MemberState.DOWN), NO_REPLICA)
            pause(master.node, "stepped_ms")
            master.node._engine.receive(str(peer.node.peer_bound), codec.encode(MemberNews((), (down,))))
            return replica.peers.membership.table.local_member.redis.role

        assert master.http.in_loop(resume) is RedisRole.UNFIT
        assert client.is_closed()
