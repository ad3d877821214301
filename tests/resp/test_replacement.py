"""What a Redis command deletes or replaces stays gone, and what it copies keeps its TTLs."""

import pytest

from tests.resp.port import cluster, heal, partition, redis_port
from tests.suites import cases
from tests.waiting import until


@pytest.fixture
def port():
    with redis_port(redis_flush=True) as port:
        yield port


def expiry(port, target):
    response = port.http.get(f"/v1/{target}")
    assert response.status < 300
    return response.headers.get("kv-expires")


@pytest.mark.slow
def test_deletes_and_replacements_cover_earlier_writes_that_have_not_arrived():
    with cluster(2) as ports:
        early, late = (port.connect() for port in ports)
        partition(ports[0], ports[1:])
        early.pipeline(*[f"set {name} old" for name in "abcdef"], "hset hash f v", "sadd set m")
        early.pipeline("hset unrelated f v")
        written_ms = ports[0].node.now().wall_ms
        until(lambda: ports[1].node.now().wall_ms > written_ms, "the clock has advanced")
        assert late.pipeline("del a", "unlink b", "getdel c", "expire d 0") == [0, 0, None, 0]
        late.pipeline("set e v pxat 1", "sadd source m", "rename source f", "set hash v px 1", "mset set v")
        ports[1].http.put("/v1/kv/unrelated", b"v")
        heal(ports)
        for port, client in zip(ports, (early, late), strict=True):
            assert client.pipeline("exists a b c d e", "type f") == [0, "set"]
            until(lambda client=client: client("exists hash") == 0, "the hash is removed")
            until(lambda port=port: port.http.get("/v1/set/set?member=m").status == 404, "the set is removed")
            assert port.http.get("/v1/map/unrelated?field=f").status == 200


@pytest.mark.parametrize("command", ["set k new px 1", "psetex k 1 new", "pexpire k 1", "getex k px 1"])
def test_hidden_types_do_not_appear_when_the_string_expires(port, command):
    client = port.connect()
    client("set k old")
    port.http.put("/v1/map/k?field=f", b"v")
    port.http.put("/v1/set/k?member=m", b"")
    client(command)
    until(lambda: client("type k") == "none", "all types have expired")


@pytest.mark.parametrize("command", ["hdel k f", "pexpire k 1"])
def test_a_hidden_set_does_not_outlive_the_hash(port, command):
    client = port.connect()
    client("hset k f v")
    port.http.put("/v1/set/k?member=m", b"")
    assert client(command) == 1
    until(lambda: client("type k") == "none", "both types are gone")


@pytest.mark.parametrize("command", ["del k", "flushdb"])
def test_an_expired_string_gets_a_tombstone(port, command):
    client = port.connect()
    client("set k v px 1")
    until(lambda: client("exists k") == 0, "it has expired")
    client(command)
    assert "kv-deleted" in port.http.get("/v1/kv/k").headers


@pytest.mark.parametrize(
    ("command", "name"),
    [("rename a b", "b"), ("copy a b", "b"), ("hincrbyfloat a own 1", "a"), ("hincrbyfloat a plain 1", "a")],
)
def test_fields_keep_their_own_ttls(port, command, name):
    client = port.connect()
    port.http.put("/v1/map/a?field=own&ttl=9000", b"1")
    own_expiry = expiry(port, "map/a?field=own")
    client.pipeline("hset a plain 1", "expire a 1000", command)
    assert client("persist", name) == 1
    assert expiry(port, f"map/{name}?field=own") == own_expiry
    assert expiry(port, f"map/{name}?field=plain") is None


def test_a_change_of_type_is_not_reported_as_a_deletion(port):
    client, subscriber = port.connect(), port.connect()
    client.pipeline("hset a f v", "hset b f v", "expire b 1000", "set c v", "sadd source m")
    subscriber("psubscribe __keyspace@0__:*")
    for command, event in {
        "set a v": b"set",
        "set b v": b"set",
        "copy source c replace": b"sadd",
        "set d v": b"set",
    }.items():
        client.pipeline("multi", command, "exec")
        assert subscriber.read()[3] == event, command


@pytest.mark.slow
@pytest.mark.parametrize("command", ["del s", "srem s m", "flushdb"])
def test_a_delete_covers_an_expired_set_that_another_node_renews(command):
    with cluster(2, redis_flush=True) as ports:
        renewer, deleter = (port.connect() for port in ports)
        renewer.pipeline("sadd s m", "expire s 1000", "wait 1 0")
        partition(ports[0], ports[1:])
        deleter("pexpire s 1")
        until(lambda: deleter("exists s") == 0, "it has expired")
        assert renewer("expire s 2000") == 1
        assert deleter(command) in (0, "OK")
        heal(ports)
        assert renewer("exists s") == deleter("exists s") == 0


MISSING_KEYS = [
    ["ping"],
    ["set k v", "del k"],
    ["incr k", "del k"],
    ["set k v px 1"],
    ["incr k", "pexpire k 1"],
    ["set k 1", "incr k", "pexpire k 1"],
    ["sadd k m", "pexpire k 1"],
]


def events_until_marker(client, subscriber):
    """Return the pending events of all keys."""
    events = []
    for _ in range(2):  # the ``del`` of a set is last in its batch, which may include the first marker
        client("set marker v")
        while not (message := subscriber.read())[2].endswith(b"marker"):
            events.append(message[3])
    return events


@pytest.mark.slow
def test_removing_the_ttl_of_a_set_is_not_reported_as_an_expiry(port):
    client, subscriber = port.connect(), port.connect()
    client.pipeline("sadd persisted m", "pexpire persisted 1")
    until(lambda: client("exists persisted") == 0, "its first lifetime has ended")
    subscriber("subscribe __keyevent@0__:expired")
    client.pipeline("sadd persisted m", "expire persisted 1000", "persist persisted")
    client.pipeline("sadd deleted m", "expire deleted 1000", "del deleted")
    client.pipeline("sadd marker m", "pexpire marker 100")
    assert subscriber.read()[2] == b"marker"


@pytest.mark.slow
def test_a_ttl_that_runs_out_before_its_commit_is_reported_as_an_expiry(port, monkeypatch):
    client, subscriber = port.connect(), port.connect()
    client.pipeline("set a v", "incr b", "sadd c m")
    subscriber("subscribe __keyevent@0__:expired")
    poller, write = port.node.replica.watches._expiries, port.node._store.write

    def write_after_the_next_poll(batch):
        expired_ms = port.node.now().wall_ms + 10
        until(lambda: poller.notified_until_ms > expired_ms, "the poll has passed the expiry times")
        write(batch)

    with monkeypatch.context() as patch:
        patch.setattr(port.node._store, "write", write_after_the_next_poll)
        client.pipeline(*[f"pexpire {name} 1" for name in "abc"])
    assert {subscriber.read()[2] for _ in range(3)} == {b"a", b"b", b"c"}


@cases("history", MISSING_KEYS, ids=", ".join, quick=2)
def test_deleting_a_missing_key_is_not_a_change(port, history):
    client, subscriber = port.connect(), port.connect()
    client.pipeline(*history)
    until(lambda: client("exists k") == 0, "it is gone")
    subscriber("psubscribe __keyspace@0__:*")
    client("watch k")
    client.pipeline("del k", "unlink k", "getdel k", "expire k 0")
    assert client.pipeline("multi", "ping", "exec")[-1] == ["PONG"]
    assert events_until_marker(client, subscriber) == []


@pytest.mark.slow
@cases("history", MISSING_KEYS, ids=", ".join, quick=3)
@cases("create", ["set k v", "incr k", "sadd k m"], ci=1)
def test_creating_and_deleting_a_key_in_one_commit_is_a_change(port, history, create):
    client, subscriber = port.connect(), port.connect()
    client.pipeline(*history)
    until(lambda: client("exists k") == 0, "it is gone")
    subscriber("psubscribe __keyspace@0__:*")
    assert client.pipeline("watch k", create, "del k", "del k", "multi", "ping", "exec")[-1] is None
    assert b"del" in events_until_marker(client, subscriber)


@pytest.mark.slow
@pytest.mark.parametrize("is_clock_wrong", [False, True])
def test_a_replacement_that_leaves_no_string_covers_earlier_fields(is_clock_wrong, monkeypatch):
    with cluster(2) as ports:
        early, late = (port.connect() for port in ports)
        if is_clock_wrong:
            monkeypatch.setattr(
                type(ports[1].node.replica.wall_clock.offsets), "offset_ms", lambda *_: -3_600_000
            )
        partition(ports[0], ports[1:])
        early.pipeline(*[f"hset {name} f v" for name in "abc"])
        written_ms = ports[0].node.now().wall_ms
        until(lambda: ports[1].node.now().wall_ms > written_ms, "the clock has advanced")
        late.pipeline("set a v", "del a", "sadd source m", "copy source b replace", "rename source c")
        heal(ports)
        late("set barrier v")  # queued behind the removals
        expected = ["hash"] * 3 if is_clock_wrong else ["none", "set", "set"]
        assert late.pipeline("type a", "type b", "type c") == expected


@pytest.mark.slow
def test_a_replacement_covers_earlier_elements_that_arrive_after_a_restart(tmp_path):
    with cluster(2, data_dirs=[tmp_path / "early", tmp_path / "late"]) as ports:
        early, late = (port.connect() for port in ports)
        partition(ports[0], ports[1:])
        early.pipeline("hset hash f v", "sadd set m", "hset http f v", "hset nx f v")
        written_ms = ports[0].node.now().wall_ms
        until(lambda: ports[1].node.now().wall_ms > written_ms, "the clock has advanced")
        late.pipeline("set hash v px 1", "set set v px 1", "set nx v nx px 1")
        ports[1].http.put("/v1/kv/http?ttl=0.001", b"v")
    with cluster(2, data_dirs=[tmp_path / "early", tmp_path / "late"]) as ports:
        heal(ports)
        for client in (port.connect() for port in ports):
            until(lambda client=client: client("exists hash set") == 0, "the replaced elements are removed")
            assert client.pipeline("hget http f", "hget nx f") == [b"v", b"v"]
