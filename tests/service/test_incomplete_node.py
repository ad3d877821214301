"""On every front end, an incomplete node serves what it has and never reports data as absent."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, redirect_stderr
from io import StringIO
from urllib.request import urlopen

import pytest

from kvgossip import Client, Node, Unavailable
from kvgossip.cli.main import main
from kvgossip.client.retry import remove
from kvgossip.model.ids import Kind, make_key
from kvgossip.replica.bootstrap.phases import Bootstrap
from kvgossip.replica.writes.operations import Write
from kvgossip.service.keyspace import staging
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.client import Client as CommandClient
from kvgossip.tools.watch.event_stream import follow
from tests.api.server import url_of
from tests.resp.port import Error, redis_port
from tests.service.interrupted_node import interrupted
from tests.waiting import DEADLINE_S, until

REMEDY = "kvgossip declare-complete"
LINES = {"Accept": "application/x-ndjson"}


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with interrupted(tmp_path_factory.mktemp("incomplete"), redis_flush=True) as port:
        yield port


@pytest.fixture
def incomplete(monkeypatch):
    """The replicas in this list are incomplete."""
    replicas = []
    monkeypatch.setattr(
        Bootstrap,
        "is_incomplete",
        property(lambda bootstrap: any(bootstrap is each.bootstrap for each in replicas)),
    )
    return replicas


@contextmanager
def nothing_written(port):
    before = port.node.replica.group_commit.committed_clock
    yield
    assert port.node.replica.group_commit.committed_clock == before


HTTP_READS = """kv/x kv/x?max-wait=1 mv/x kv kv?count mv keys set map set/s set/s?count set/s?member=x map/h
    map/h?sum map/h?field=x kv?watch kv/k?watch kv?watch&wait=0 map/h?watch history history/kv/k
    history/kv?prefix=x"""
HTTP_WRITES = [
    ("PUT", "kv/x", b"v", {"If-None-Match": "*"}),
    ("PUT", "kv/x?ttl=60", b"v", {"If-Match": "*"}),
    ("PUT", "mv/x", b"v", {"If-None-Match": "*"}),
    ("PUT", "map/h?field=x", b"v", {"If-None-Match": "*"}),
    ("PUT", "history/kv?prefix=a&keep=1d", None, {}),
    ("PATCH", "map/h", b'{"new": 1, "x": null}', {"Content-Type": "application/json"}),
    ("DELETE", "kv/x", None, {"If-Match": "*"}),
    *[("DELETE", path, None, {}) for path in ("kv?prefix=k", "mv/x", "set/s", "set/s?member=x")],
    *[("POST", path, None, {}) for path in ("kv/x?ttl=60", "set/x?ttl=60", "kv/x?add=1&ttl=60")],
    *[("POST", path, None, {}) for path in ("revert/kv/k?to=0s", "revert/kv?prefix=k&to=0s")],
]


@pytest.mark.parametrize(
    ("method", "path", "body", "headers"),
    [
        *[("GET", path, None, {}) for path in HTTP_READS.split()],
        *[("GET", path, None, LINES) for path in ("kv", "set", "map/h")],
        *HTTP_WRITES,
    ],
)
def test_http_requests_that_depend_on_absence_fail(port, method, path, body, headers):
    with nothing_written(port):
        response = port.http.call(method, f"/v1/{path}", body, headers)
    assert (response.status, response.problem) == (503, "incomplete")
    assert "retry-after" in response.headers
    assert REMEDY in response.json()["detail"]


def test_http_serves_values_and_unconditional_writes(port):
    with Client(url_of(port.http)) as kv:
        written = kv.set("http", "a")
        kv.set("http", "b", if_match=written)
        assert (kv.touch("http", 600), kv.get("http"), kv.counter("visits").add(2)) == (True, "b", 2)
        assert remove(kv, "session")
    assert port.http.put("/v1/kv/k", b"v", If_None_Match="*").status == 412
    assert port.http.get("/v1/map/h?field=f").body == b"1"


def test_each_line_of_a_batch_follows_the_rule(port):
    lines = [("get", "k"), ("get", "x"), ("touch", "x"), ("put", "batch"), ("get", "batch")]
    extras = {"touch": {"ttl": 60}, "put": {"value": "v"}}
    body = "".join(json.dumps({"op": op, "key": key, **extras.get(op, {})}) + "\n" for op, key in lines)
    results = port.http.call("POST", "/v1/batch", body.encode()).body.splitlines()
    assert [json.loads(line)["status"] for line in results] == [200, 503, 503, 201, 200]


REDIS_COMMANDS = """GET x, MGET k x, EXISTS x, TYPE x, TTL x, STRLEN x, SET x v NX, SET x v XX,
    GETSET x v, MSETNX x v, GETDEL x, GETEX x, APPEND x v, SETRANGE x 0 v, INCRBYFLOAT x 1, EXPIRE x 9,
    PERSIST x, DEL k x, DEL h, EXPIRE h 0, RENAME x y, RENAME h y, RENAMENX k x, COPY k x, KEYS *, SCAN 0,
    DBSIZE, RANDOMKEY, FLUSHDB, WATCH x, MEMORY USAGE x, HGET h x, HGETALL h, HGETALL x, HLEN h, HSCAN h 0,
    SPOP s, SUNIONSTORE x s,
    HSETNX h x v, HDEL h f x, HINCRBYFLOAT h x 1, SMEMBERS s, SISMEMBER s x, SCARD s, SREM s m x, SSCAN x 0,
    SINTER s x, SET x v KEEPTTL, PSUBSCRIBE __keyspace@0__:*, TTL h, PEXPIRETIME s, PERSIST h,
    EXPIRE h 600 NX, EXPIRE s 600 GT, SET h v, SETEX s 600 v, MSET x v h v, RENAME k h, COPY k s REPLACE"""


@pytest.mark.parametrize("command", [command.strip() for command in REDIS_COMMANDS.split(",")])
def test_redis_commands_that_depend_on_absence_fail(port, command):
    with nothing_written(port):
        reply = port.connect()(command)
    assert isinstance(reply, Error)
    assert reply.startswith("TRYAGAIN")
    assert REMEDY in reply


def test_redis_serves_values_and_unconditional_writes(port):
    redis = port.connect()
    assert redis.pipeline("GET k", "HGET h f", "SETNX k 2", "SET r v", "DEL r r") == [b"1", b"1", 0, "OK", 1]
    assert redis.pipeline("INCR n", "HINCRBY h2 n 1", "SADD s2 m", "EXPIRE s2 600") == [1, 1, 1, 1]
    assert redis.pipeline("EXPIRE s2 9 NX", "PERSIST s2", "TTL s2", "TTL k") == [0, 1, -1, -1]


def test_elements_are_removed_only_from_collections_without_a_ttl(port):
    redis = port.connect()
    assert redis.pipeline("SADD es m", "HSET eh f v", "EXPIRE es 600", "EXPIRE eh 600") == [1] * 4
    with nothing_written(port):
        assert port.http.call("DELETE", "/v1/set/es?member=m").problem == "incomplete"
        patch = b'{"new": 1, "f": null}', {"Content-Type": "application/json"}
        assert port.http.call("PATCH", "/v1/map/eh", *patch).problem == "incomplete"
        for command in ("SREM es m", "HDEL eh f"):
            assert redis(command).startswith("TRYAGAIN")
            assert redis.pipeline("MULTI", "INCR e", command, "EXEC")[-1].startswith("TRYAGAIN")
    assert redis.pipeline("PERSIST es", "PERSIST eh", "HDEL eh f") == [1, 1, 1]
    assert port.http.call("DELETE", "/v1/set/es?member=m").status == 204


def test_info_omits_the_keyspace(port):
    redis = port.connect()
    for info in (redis("INFO"), redis.pipeline("MULTI", "SET i v", "INFO", "EXEC")[-1][1]):
        assert b"data_incomplete:1" in info
        assert b"# Keyspace" not in info


@pytest.mark.parametrize("command", ["DEL k both", "GETDEL both", "RENAME both y"])
def test_a_string_that_shadows_a_hash_is_not_deleted(port, command):
    port.http.put("/v1/kv/both", b"v")
    port.http.put("/v1/map/both?field=f", b"v")
    redis = port.connect()
    with nothing_written(port):
        assert redis(command).startswith("TRYAGAIN")
    assert redis("SET both w") == "OK"


def test_deleting_a_hash_stops_when_the_node_becomes_incomplete(incomplete, monkeypatch):
    write = staging.write

    def write_and_become_incomplete(keyspace, changes, **options):
        results = write(keyspace, changes, **options)
        if any(results):
            incomplete.append(keyspace.caller.node.replica)
        return results

    with redis_port() as port:
        redis = port.connect()
        assert redis("HSET h " + " ".join(f"{field} v" for field in range(600))) == 600
        monkeypatch.setattr(staging, "write", write_and_become_incomplete)
        reply = str(redis("DEL h"))
        assert "partly applied" in reply
        assert REMEDY in reply


@pytest.mark.parametrize("query", ["", "?copies=1"], ids=["fast path", "router"])
def test_a_conditional_write_is_checked_when_it_is_staged(port, monkeypatch, query):
    port.http.put("/v1/kv/queued", b"v")
    batcher = port.node._engine._batcher

    def enqueue_behind_a_delete(*arguments):
        monkeypatch.undo()
        port.node.begin_write(Write(make_key(Kind.KV, b"queued"), None), lambda _: None)
        return batcher.enqueue(*arguments)

    monkeypatch.setattr(batcher, "enqueue", enqueue_behind_a_delete)
    assert port.http.put(f"/v1/kv/queued{query}", b"v", If_None_Match="*").status == 503


@pytest.mark.parametrize("write", ["SET x v EX 0", "INCRBY x one", "MSET x v y"])
def test_a_failed_write_does_not_make_its_key_known_to_a_transaction(port, write):
    with nothing_written(port):
        replies = port.connect().pipeline("MULTI", write, "GET x", "SETNX x v", "EXEC")[-1]
    assert [reply.split()[0] for reply in replies] == ["ERR", "TRYAGAIN", "TRYAGAIN"]


@pytest.mark.parametrize(
    "commands",
    ["INCR h, DEL h", "HSET a f v, INCR a, HGETALL a", "SADD b m, SET b v", "INCR c, SET x v EXAT 1"],
)
def test_a_transaction_is_rejected_if_a_string_write_depends_on_absence(port, commands):
    with nothing_written(port):
        assert port.connect().pipeline("MULTI", *commands.split(", "), "EXEC")[-1].startswith("TRYAGAIN")


def test_a_redis_transaction_runs_entirely_or_not_at_all(port):
    redis = port.connect()
    for command in ("SET x v NX", "DEL h", "GET x", "HGETALL h", "DBSIZE"):
        with nothing_written(port):
            assert redis.pipeline("MULTI", "INCR t", command, "EXEC")[-1].startswith("TRYAGAIN")
    commands = ("HSET th f v", "EXPIRE th 600", "INCR t", "DEL t", "GET t", "GET k")
    assert redis.pipeline("MULTI", *commands, "EXEC")[-1] == [1, 1, 1, 1, None, b"1"]
    assert redis("GET x").startswith("TRYAGAIN")


async def test_an_embedded_node_follows_the_rule(incomplete):
    async with Node(peer_listen="127.0.0.1:0") as node:
        incomplete.append(node._node.replica)
        await node.set("k", 1)
        assert await node.get("k") == 1
        for call in (
            node.get("x"),
            node.set("x", 1, if_absent=True),
            node.count(),
            node.delete_prefix("k", partial_prefix=True),
            node.batch().get("x").run(),
            anext(node.list()),
            anext(node.watch()),
        ):
            with pytest.raises(Unavailable, match=REMEDY):
                await call


def test_becoming_incomplete_ends_watches_and_drops_cached_misses(incomplete):
    with redis_port() as port, urlopen(f"{url_of(port.http)}/v1/kv?watch", timeout=DEADLINE_S) as stream:
        assert json.loads(stream.readline())["event"] == "present"
        until(lambda: port.http.get("/v1/kv/x") and port.node.read_cache.hit_count, "the miss is cached")
        incomplete.append(port.node.replica)
        port.http.put("/v1/kv/k", b"1")
        assert port.http.get("/v1/kv/x").status == 503
        assert port.connect()("GET x").startswith("TRYAGAIN")
        assert [json.loads(line)["problem"]["type"] for line in stream] == ["/problems/incomplete"]


def test_clients_fail_over_to_a_complete_node(port, tmp_path):
    def followed(kv):
        with kv.follow("") as values:
            return values["x"]

    with redis_port("n2") as complete:
        urls = f"{url_of(port.http)},{url_of(complete.http)}"
        complete.http.put("/v1/kv/x", b"1", Content_Type="application/json")
        assert main(["export", "--to", str(tmp_path / "keys"), "--url", urls]) == ExitCode.OK
        assert json.loads((tmp_path / "keys").read_text())["key"] == "x"
        for call in (
            lambda kv: kv.get("x"),
            lambda kv: kv.count(),
            lambda kv: kv.batch().get("x").run()[0],
            followed,
            lambda kv: kv.delete_prefix("x", partial_prefix=True),
        ):
            with Client(urls) as kv:
                assert call(kv) == 1


@pytest.mark.parametrize(
    "command", ["get x", "get --prefix k", "list", "history k", "delete --prefix k/ --yes"]
)
def test_commands_name_the_remedy(port, command, capsys):
    assert main([*command.split(), "--url", url_of(port.http)]) == ExitCode.UNHEALTHY
    assert REMEDY in capsys.readouterr().err


def test_status_says_what_fails_and_names_the_remedy(port, capsys):
    assert main(["status", "--url", url_of(port.http)]) == ExitCode.UNHEALTHY
    output = capsys.readouterr().out
    assert "other keys fail" in output
    assert REMEDY in output


def test_check_fails_although_the_roots_match(port, capsys, monkeypatch):
    monkeypatch.setattr(type(port.node), "has_joined", True)  # as after forgetting the source
    assert port.http.get("/v1/cluster/check").json()["converged"] is False
    assert main(["check", "--url", url_of(port.http)]) == ExitCode.UNHEALTHY
    output = capsys.readouterr()
    assert "incomplete on 1 node" in output.out
    assert REMEDY in output.err


def test_saving_needs_allow_partial_and_comparing_fails(port, tmp_path):
    def run(*words):
        return main([*map(str, words), "--url", url_of(port.http)])

    backup, export = tmp_path / "backup", tmp_path / "export"
    for command in (("backup", backup), ("export", "--to", export)):
        assert (run(*command), run(*command, "--allow-partial")) == (ExitCode.UNHEALTHY, ExitCode.OK)
    assert {json.loads(line)["key"] for line in export.read_text().splitlines()} >= {"k", "h", "s"}
    with nothing_written(port):
        assert run("restore", backup, "--rollback", "--yes", "--allow-partial") == ExitCode.UNHEALTHY
        assert run("diff", export) == ExitCode.UNHEALTHY


@pytest.mark.slow
def test_a_watch_command_waits_until_the_copy_is_declared_complete(tmp_path):
    with redirect_stderr(StringIO()) as stderr, interrupted(tmp_path) as port, ThreadPoolExecutor(1) as pool:
        events = follow(CommandClient(url_of(port.http)), "/v1/kv?watch")
        first = pool.submit(next, events)
        try:
            until(lambda: REMEDY in stderr.getvalue(), "the watch reports the cause")
            assert not first.done()
        finally:
            assert main(["declare-complete", "--url", url_of(port.http)]) == ExitCode.OK
        assert first.result(DEADLINE_S)["key"] == "k"
        events.close()
        assert port.http.call("POST", "/v1/cluster/declare-complete").json()["was_incomplete"] is False
    with redis_port(data_dir=tmp_path) as port:
        assert port.http.get("/v1/kv/x").status == 404


@pytest.mark.slow
def test_serve_incomplete_reports_missing_keys_as_absent(tmp_path):
    with interrupted(tmp_path, serve_incomplete=True) as port:
        assert port.http.get("/v1/kv/x").status == 404
        assert port.http.get("/v1/kv?watch&wait=0").json()["present"]
        assert port.connect().pipeline("GET x", "SETNX x 1", "DBSIZE") == [None, 1, 4]
        assert port.http.get("/v1/backup").problem == "incomplete"
