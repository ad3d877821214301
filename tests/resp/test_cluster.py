"""Redis clients at several nodes, and beside HTTP clients."""

import socket

import pytest

from tests.resp.port import cluster, heal, partition, redis_port
from tests.waiting import until


def test_both_protocols_read_each_others_values():
    with redis_port() as port:
        client, http = port.connect(), port.http
        client.pipeline(("set", "a", b"\xff\0"), "incrby n 5", "hset h f v", "sadd s m", "expire a 100")
        assert http.get("/v1/kv/a").body == b"\xff\0"
        assert "kv-expires" in http.get("/v1/kv/a").headers
        assert http.get("/v1/map/h?field=f").body == b"v"
        assert http.get("/v1/set/s?member=m").status < 300
        for target in ("kv/b?ttl=100", "map/h?field=g", "map/b?field=hidden"):
            http.put(f"/v1/{target}", b"true", Content_Type="application/json")
        http.call("POST", "/v1/kv/n?add=2")
        assert client.pipeline("get b", "hget h g", "incr n", "keys b") == [b"true", b"true", 8, [b"b"]]
        assert 0 < client("ttl b") <= 100
        assert client.pipeline("del b", "type b") == [1, "none"]


@pytest.mark.slow
def test_three_nodes_end_with_the_exact_totals_after_a_partition():
    with cluster(3) as ports:
        clients = [port.connect() for port in ports]
        partition(ports[0], ports[1:])
        for index, client in enumerate(clients):
            for n in range(50):
                client.pipeline("incr n", f"sadd s {index}-{n}", f"hset h {index}-{n} {n}", "hincrby h sum 2")
        assert clients[0]("get n") == b"50"
        assert [client.pipeline("set lock 1 nx ex 600", "hsetnx g f 1") for client in clients[:2]] == [
            ["OK", 1]
        ] * 2
        heal(ports)
        for client in clients:
            assert client.pipeline("get n", "scard s", "hlen h", "hget h sum") == [b"150", 150, 151, b"300"]
        assert sum(port.node.counters()["nx_writes_lost"] for port in ports) == 2
        loser = max(ports, key=lambda port: port.node.nx_conflicts.lost_count)
        metric = f"kvgossip_nx_writes_lost_total {loser.node.nx_conflicts.lost_count}.0"
        assert metric in loser.http.get("/metrics").body.decode()
        until(lambda: loser.log.getvalue().count("nx-write-lost") == 1, "it is logged once")


def test_an_nx_write_that_is_replaced_in_order_is_no_conflict():
    with cluster(2) as ports:
        client, peer_client = (port.connect() for port in ports)
        for first, second in (
            ("set a 1 nx", "set a 2"),
            ("hsetnx h f 1", "hset h f 2"),
            ("setnx b 1", "del b"),
        ):
            assert client.pipeline(first, "wait 1 0")[1] == peer_client.pipeline(second, "wait 1 0")[1] == 1
        assert peer_client.pipeline("setnx b 2", "wait 1 0") == [1, 1]
        assert [port.node.counters()["nx_writes_lost"] for port in ports] == [0, 0]


@pytest.mark.slow
def test_wait_counts_only_nodes_that_have_all_writes_of_the_connection(tmp_path):
    with cluster(3, [tmp_path / "0", tmp_path / "1"]) as ports:
        client = ports[0].connect()
        until(lambda: client("waitaof 1 0 0") == [1, 1], "the disks are known")
        assert client.pipeline(*["incr n"] * 500, "wait 2 0", "wait 9 0", "waitaof 1 2 0")[-3:] == [
            2,
            2,
            [1, 1],
        ]
        assert [port.connect()("get n") for port in ports] == [b"500"] * 3
        partition(ports[0], ports[1:2])
        partition(ports[2], ports[1:2])
        assert client.pipeline("set a 1", "wait 1 0", "wait 2 300") == ["OK", 1, 1]
        assert client("waitaof 1 1 100") == [1, 0]
        leaving = ports[0].connect()
        leaving.sock.sendall(b"set b 1\r\nwait 2 0\r\n")
        leaving.sock.shutdown(socket.SHUT_WR)
        assert leaving.file.read() == b"+OK\r\n"  # it is not kept waiting for the missing node
        assert "runs in memory" in ports[2].connect()("waitaof 1 0 0")


@pytest.mark.slow
def test_a_session_token_makes_another_node_wait():
    with cluster(2) as ports:
        client, peer_client = (port.connect() for port in ports)
        partition(ports[0], ports[1:])
        _, token = client.pipeline("set k v", "kvgossip session")
        assert peer_client("kvgossip session", token).startswith("LOADING ")
        heal(ports)
        assert peer_client.pipeline(("kvgossip", "session", token), "get k")[1] == b"v"


def test_a_cursor_continues_at_another_node():
    with cluster(2) as ports:
        client, peer_client = (port.connect() for port in ports)
        client.pipeline(*[f"set k{n} v" for n in range(200)], "wait 1 0")
        cursor, first = client("scan 0")
        last_cursor, rest = peer_client("scan", cursor)
        assert (last_cursor, len(first + rest), len({*first, *rest})) == (b"0", 200, 200)


@pytest.mark.slow
def test_notifications_report_the_changes_of_another_node():
    with cluster(2) as ports:
        writer, subscriber = (port.connect() for port in ports)
        writer.pipeline("set before 1", "wait 1 0")
        assert subscriber("psubscribe __keyspace@0__:*") == [b"psubscribe", b"__keyspace@0__:*", 1]
        assert "only (P|S)SUBSCRIBE" in subscriber("get k")
        for command, events in {
            "set k v": "set",
            "expire k 100": "expire",
            "persist k": "persist",
            "del k": "del",
            "incr k": "set",
            "getdel k": "del",
            "hset k a 1 b 2": "hset",
            "hdel k a": "hdel",
            "pexpire k 100000": "expire",
            "del k ": "del",
            "sadd k a": "sadd",
            "srem k a": "srem del",
            "set k v ex 100": "set expire",
        }.items():
            writer(command)
            for event in events.split():
                assert subscriber.read()[2:] == [b"__keyspace@0__:k", event.encode()], command
        writer("pexpire k 50")
        while subscriber.read()[3] != b"expired":
            pass
