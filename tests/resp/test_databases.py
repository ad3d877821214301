"""Databases and binary keys: their stored names, permissions, notifications, flushes and statistics."""

import re
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.database_names import decode_name, encode_name
from kvgossip.model.ids import Kind, make_collection_key, make_key
from tests.resp.port import cluster, redis_port
from tests.security.accounts import token, write_accounts
from tests.waiting import until

TOKEN = "t" * 40
PIECES = [b"a", b"\0", b"00", b"\xff", b"\xc3", b"\xbc", "\ufffd".encode(), b"@kvgossip-db/", b"0/", b"1/"]


@given(
    st.sampled_from([Kind.KV, Kind.SET]),
    st.sampled_from([0, 1, 15]),
    st.lists(st.sampled_from(PIECES), min_size=1, max_size=6).map(b"".join),
)
def test_every_key_has_a_valid_stored_name_of_its_own(kind, database, name):
    stored = encode_name(kind, database, name)
    (make_key if kind is Kind.KV else make_collection_key)(kind, stored)
    assert decode_name(kind, stored) == (database, name)


def test_http_reaches_a_database_by_its_prefix(port):
    client = port.connect()
    port.http.put("/v1/kv/@kvgossip-db/3/a", b"first")
    for unaddressable in ("3/", "03/a", "16/a", "0/a", "3/\ufffd"):
        port.http.put("/v1/kv/@kvgossip-db/" + quote(unaddressable), b"")
    assert client.pipeline("keys *", "select 3", "keys *", "get a") == [[], "OK", [b"a"], b"first"]
    client("hset", b"h\0\xff", "f", "v")
    assert port.http.get("/v1/map/@kvgossip-db/3/" + quote("h\ufffd00\ufffdff") + "?field=f").body == b"v"


def test_text_keys_of_database_0_keep_their_stored_names(port):
    client = port.connect()
    for name in ("a\0b", "\ufffdff", "\ufffdbase64:_wA=", "db1/a", "@kvgossip-db"):
        client("set", name, "v")
        assert port.http.get("/v1/kv/" + quote(name)).body == b"v"
    client("sadd s m")
    assert client("set", b"\0" * 1_024, "v") == "OK"
    assert client("del", b"\0" * 1_024) == 1
    assert "database prefix" in client.pipeline("select 1", ("set", "k" * 1_024, "v"))[1]


def test_the_read_cache_keeps_databases_apart(port):
    client = port.connect()
    client.pipeline("set k 0", "select 1", "set k 1")
    for database in (0, 1, 0):
        client("select", database)
        hits_before = port.node.read_cache.hit_count
        assert [client("get k") for _ in range(4)] == [b"%d" % database] * 4
        assert port.node.read_cache.hit_count > hits_before
    assert client("get @kvgossip-db/1/k") is None


def test_client_info_has_the_numbers_that_python_clients_require(port):
    client = port.connect()
    client("select 3")
    required = "id age idle db sub psub multi qbuf qbuf-free obl argv-mem oll omem tot-mem"
    for command in ("client info", "client list"):
        fields = dict(field.split("=") for field in client(command).decode().splitlines()[-1].split())
        numbers = {name: int(fields[name]) for name in required.split()}
        assert (numbers["db"], numbers["multi"], numbers["tot-mem"]) == (3, -1, 0)


def test_only_database_0_needs_the_flush_setting(port):
    client = port.connect()
    for database in (0, 10, 1):
        client.pipeline(("select", database), "set a 1", "hset h f v", ("sadd", b"\0", "m"))
    assert "--redis-flush" in client("flushall")
    assert client.pipeline("flushdb", "dbsize", "randomkey") == ["OK", 0, None]
    assert client.pipeline("select 10", "dbsize") == ["OK", 3]
    assert b" db=10 " in client("client info")
    assert "--redis-flush" in client.pipeline("reset", "flushdb")[1]
    assert client("dbsize") == 3


def test_a_watch_stays_in_its_database(port):
    client, other = port.connect(), port.connect()
    for database, expected in ((0, []), (1, None)):
        client.pipeline("select 1", "watch k", "select 0")
        other.pipeline(("select", database), "set k v")
        assert client.pipeline("multi", "exec")[1] == expected


def test_permissions_name_the_database_and_cover_binary_keys(tmp_path):
    accounts = write_accounts(
        tmp_path / "accounts",
        app=[token(TOKEN), "write app:", "write @kvgossip-db/1/cache:"],
        root=[token("r" * 40), "write"],
    )
    with redis_port(accounts=accounts) as port:
        root, app, subscriber = port.connect(), port.connect(), port.connect()
        subscriber.pipeline(("auth", TOKEN), "psubscribe __keyevent@*__:set")
        root.pipeline(("auth", "r" * 40), ("set", b"\xff", "v"), "select 1", "set other v")
        app("auth", TOKEN)
        assert app("set", b"app:\xff", "v") == "OK"
        assert subscriber.read()[2:] == [b"__keyevent@0__:set", b"app:\xff"]
        assert app("keys *") == app("keys app:*") == [b"app:\xff"]
        for denied in (("get", b"\xff"), ("move", b"app:\xff", 1), "copy app:a app:a db 1", "get cache:a"):
            assert app.pipeline(denied)[0].startswith("NOPERM")
            assert app.pipeline("multi", denied, "exec")[2].startswith("EXECABORT")
        assert app.pipeline("multi", "select 1", "set cache:a v", "exec")[3] == ["OK", "OK"]
        assert subscriber.read()[2:] == [b"__keyevent@1__:set", b"cache:a"]
        assert app.pipeline("keys *", "flushdb") == [[b"cache:a"], "OK"]
        assert root("keys *") == [b"other"]
        assert re.match("NOPERM .*write @kvgossip-db/2/", app.pipeline("select 2", "flushdb")[1])


@pytest.mark.slow
def test_scan_pages_through_all_ranges_of_database_0(port):
    client = port.connect()
    names = [b"%b%d" % (start, index) for start in (b"!", b"\xff", b"z") for index in range(150)]
    for database in (1, 0):
        client.pipeline(("select", database), *[("set", name, "v") for name in names])
    cursor, scanned = client("scan 0")
    while cursor != b"0":
        cursor, page = client("scan", cursor)
        scanned += page
    assert sorted(scanned) == sorted(names)


@pytest.mark.slow
def test_info_counts_small_databases_and_estimates_large_ones(port):
    client = port.connect()
    client.pipeline("set a 1", "hset h f 1 g 2", "expire h 1000", "select 2")
    client("mset", *[word for index in range(3_000) for word in (index, "v")])
    small, large = client("info keyspace").decode().splitlines()[1:]
    assert re.fullmatch(r"db0:keys=2,expires=1,avg_ttl=\d{6,7}", small)
    assert int(re.fullmatch(r"db2:keys=(\d+),expires=0,avg_ttl=0", large)[1]) == pytest.approx(3_000, abs=30)


@pytest.mark.slow
def test_keys_flushes_and_notifications_reach_other_nodes():
    with cluster(2) as (first, second):
        writer, reader, subscriber = first.connect(), second.connect(), second.connect()
        subscriber("subscribe", b"__keyspace@5__:\0s")
        writer.pipeline("set kept v", "select 5", ("sadd", b"\0s", "m"))
        assert subscriber.read()[2] == b"sadd"
        assert reader.pipeline("select 5", "keys *", "flushdb") == ["OK", [b"\0s"], "OK"]
        until(lambda: writer("dbsize") == 0, "the flush has arrived")
        assert writer.pipeline("select 0", "keys *")[1] == [b"kept"]
