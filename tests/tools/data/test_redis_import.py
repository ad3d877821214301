"""``kvgossip import redis://…`` against a real redis-server: what is copied, skipped and reported."""

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
import redis

from kvgossip.cli.main import main
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.formats.text import body_from_json
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE
from kvgossip.service.keyspace.binary_names import escape_name
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.data import key_writer
from kvgossip.tools.data.redis_import import importer, reader, writer
from kvgossip.tools.data.redis_import.connection import RedisConnection
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured, RunWithOutput
from tests.cli.terminal import on_terminal
from tests.node_fixtures import server_per_test
from tests.resp.port import redis_port
from tests.suites import cases
from tests.tools.data.redis_server import running_redis
from tests.waiting import until

Before = Callable[..., None]
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with running_redis(tmp_path_factory.mktemp("redis"), "--databases", "20") as port:
        yield port


@pytest.fixture
def source(port: int) -> Iterator[redis.Redis]:
    with redis.Redis("127.0.0.1", port, protocol=2) as client:
        client.flushall()
        yield client


server = server_per_test


@pytest.fixture
def run(port: int, server: RunningServer, capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> RunWithOutput:
    monkeypatch.delenv("REDISCLI_AUTH", raising=False)

    def run(*flags: str, path: str = "", user: str = "") -> tuple[int, str, str]:
        url = f"redis://{user}127.0.0.1:{port}{path}"
        code = main(["import", url, "--url", url_of(server), *flags])
        return code, *capsys.readouterr()

    return run


@pytest.fixture
def before(monkeypatch: pytest.MonkeyPatch) -> Iterator[Before]:
    """Call an action just before the import sends its nth pipeline with a given command."""
    hooks: list[list] = []
    send = RedisConnection.run

    def intercept(self, commands, **options):
        for hook in hooks:
            if any(command[0] == hook[0] for command in commands):
                hook[2] -= 1
                if hook[2] == 0:
                    hook[1]()
        return send(self, commands, **options)

    monkeypatch.setattr(RedisConnection, "run", intercept)
    yield lambda name, action, nth=1: hooks.append([name, action, nth])
    assert all(remaining <= 0 for *_, remaining in hooks), "an action was never called"


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "SCAN_COUNT", 20)
    monkeypatch.setattr(writer, "BATCH_ROWS_MAX", 20)


def batch(server: RunningServer, **operation: object) -> dict:
    return json.loads(server.call("POST", "/v1/batch", body=json.dumps(operation).encode()).body)


def get(server: RunningServer, key: str, **element: str) -> dict:
    kind = "map" if "field" in element else "set" if element else "kv"
    return batch(server, op="get", kind=kind, key=key, **element)


def count(server: RunningServer, kind: str, key: str) -> int:
    return server.get(f"/v1/{kind}/{quote(key)}?count").json()["count"]


def large_hash(source: redis.Redis, name: str = "large") -> None:
    """Its values are too long for the compact encoding, which HSCAN would return at once."""
    source.hset(name, mapping={f"f{number}": "x" * 100 for number in range(100)})


def test_strings_hashes_and_sets_keep_their_bytes(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    strings = {
        "a.json": b"{}",
        "binary": b"\xff\0",
        "empty": b"",
        "42": b"42",
        "é/\0": b"\0" * VALUE_BYTES_MAX,
    }
    names = [b"plain", b"", b"\xac\xed\0", escape_name(b"\xff")]
    source.mset(strings)
    source.hset("hash", mapping={name: b"\xfe" + name for name in names})
    source.sadd("set", *names)
    assert run()[:2] == (ExitCode.OK, "copied 7 keys (5 strings, 1 hash, 1 set)\n")
    for key, body in strings.items():
        found = get(server, key)
        assert (body_from_json(found), found["type"], found.get("expires_ms")) == (
            body,
            DEFAULT_CONTENT_TYPE,
            None,
        )
    for name in names:
        found = get(server, "hash", field=escape_name(name).decode())
        assert (body_from_json(found), found["type"]) == (b"\xfe" + name, DEFAULT_CONTENT_TYPE)
        assert get(server, "set", member=escape_name(name).decode())["status"] == 200
    assert count(server, "map", "hash") == count(server, "set", "set") == len(names)


def test_a_ttl_belongs_to_the_whole_collection(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    expires_ms = int(time.time() * 1_000) + HOUR_MS
    source.set("string", "1")
    source.hset("hash", "a", "1")
    source.sadd("set", "a")
    for name in ("string", "hash", "set"):
        source.pexpireat(name, expires_ms)
    source.set("distant", "1", px=1 << 60)
    assert run()[0] == ExitCode.OK
    batch(server, op="put", kind="set", key="set", member="later")
    for found in (get(server, "string"), get(server, "hash", field="a"), get(server, "set", member="later")):
        assert found["expires_ms"] == pytest.approx(expires_ms, abs=HOUR_MS / 10)
    batch(server, op="touch", kind="map", key="hash", ttl="never")
    assert "expires_ms" not in get(server, "hash", field="a")
    assert get(server, "distant")["status"] == 200


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
def test_a_second_run_writes_nothing(
    source: redis.Redis, server: RunningServer, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "EXPIRY_TOLERANCE_MS", HOUR_MS // 10)  # the machine may stall
    source.mset({f"key{number}": number for number in range(50)})
    source.sadd("set", *(f"m{number}" for number in range(200)))
    large_hash(source)
    for name in ("key0", "large"):
        source.pexpire(name, HOUR_MS)
    assert run()[:2] == (ExitCode.OK, "copied 52 keys (50 strings, 1 hash, 1 set)\n")
    assert (count(server, "map", "large"), count(server, "set", "set")) == (100, 200)
    timestamps = get(server, "key0")["stamp"], get(server, "large", field="f0")["stamp"]
    assert run()[:2] == (ExitCode.OK, "copied 0 keys; 52 unchanged\n")
    source.hset("large", "f50", "new")
    assert run()[:2] == (ExitCode.OK, "copied 1 key (1 hash); 51 unchanged\n")
    assert (get(server, "key0")["stamp"], get(server, "large", field="f0")["stamp"]) == timestamps


def test_a_later_run_updates_ttls_and_deletes_nothing(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    source.set("string", "1", px=HOUR_MS)
    for name in ("cleared", "replaced", "extended"):
        source.sadd(name, "a")
        source.pexpire(name, HOUR_MS)
    run()
    source.persist("string")
    source.persist("cleared")
    source.delete("replaced")
    source.sadd("replaced", "b")
    source.pexpire("extended", 3 * HOUR_MS)
    assert run()[1] == "copied 4 keys (1 string, 3 sets)\n"
    for found in (get(server, "string"), *(get(server, key, member="a") for key in ("cleared", "replaced"))):
        assert (found["status"], found.get("expires_ms")) == (200, None)
    assert get(server, "extended", member="a")["expires_ms"] > time.time() * 1_000 + 2 * HOUR_MS


def test_a_field_keeps_its_own_ttl(
    source: redis.Redis, server: RunningServer, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian's Redis has no field TTLs, so this test supplies the replies to HPTTL."""
    send, ttls = RedisConnection.run, {b"short": HOUR_MS, b"lasting": -1, b"vanished": -2}

    def fake_hpttl(self, commands, optional=""):
        if optional == "HPTTL":
            return [[ttls[field] for field in command[4:]] for command in commands]
        return send(self, commands, optional=optional)

    monkeypatch.setattr(RedisConnection, "run", fake_hpttl)
    source.hset("hash", mapping=dict.fromkeys(ttls, "1"))
    assert run()[0] == ExitCode.OK
    short, persistent, vanished = (get(server, "hash", field=field.decode()) for field in ttls)
    assert ("expires_ms" in short, "expires_ms" in persistent) == (True, False)
    assert (persistent["status"], vanished["status"]) == (200, 404)


def test_refused_field_ttls_are_reported(
    source: redis.Redis, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    exchange = RedisConnection._exchange
    refusal = redis.exceptions.NoPermissionError("User reader has no permissions to run the 'hpttl' command")

    def refuse_hpttl(self, commands):
        replies = zip(commands, exchange(self, commands), strict=True)
        return [refusal if command[0] == "HPTTL" else reply for command, reply in replies]

    monkeypatch.setattr(RedisConnection, "_exchange", refuse_hpttl)
    source.hset("tokens", "a", "1")
    code, *output = run()
    assert code == ExitCode.SKIPPED
    assert "own TTLs" in str(output)
    assert "tokens" in str(output)


def test_skipped_data_is_reported_with_reasons(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    too_large = b"x" * (VALUE_BYTES_MAX + 1)
    for number in range(5):
        source.rpush(f"list{number}", "a")
    source.zadd("scores\x1b", {"a": 1})
    source.xadd("events", {"a": 1})
    source.mset({"": "1", "n" * 1_025: "1", "n" * 1_024: "1", "large": too_large})
    source.sadd("set", "a", "m" * 1_021)
    source.hset("hash", mapping={"a": "1", "large": too_large})
    code, out, err = run()
    assert (code, out[:50]) == (ExitCode.SKIPPED, "copied 3 keys (1 string, 1 hash, 1 set); skipped 1")
    assert set(out.split("skipped ")[1].strip().split(", ")) == {"10 keys", "1 field", "1 member"}
    for expected in (
        'skipped 5 keys: lists are not supported\n  "list',
        '" and 2 more\n',
        '1 key: sorted sets are not supported\n  "scores\\x1b"\n',
        '1 key: streams are not supported\n  "events"\n',
        '1 key: the name is empty\n  ""\n',
        f'1 key: the name is longer than 1,024 bytes\n  "{"n" * 40}..."\n',
        '1 key: the value is larger than 1 MiB\n  "large"\n',
        '1 field: the value is larger than 1 MiB\n  "large" in "hash"\n',
        "1 member: the names of the key and the member total more than 1,023 bytes\n",
    ):
        assert expected in err
    assert count(server, "map", "hash") == count(server, "set", "set") == 1


@pytest.mark.slow
def test_a_module_type_is_named(
    source: redis.Redis, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = RedisConnection.run

    def fake_type(self, commands, **options):
        return [b"ReJSON-RL"] if commands == [("TYPE", b"doc")] else send(self, commands, **options)

    monkeypatch.setattr(RedisConnection, "run", fake_type)
    source.set("doc", "1")
    assert "(ReJSON-RL)" in run()[2]


def test_redis_clients_find_each_key_in_its_database(source: redis.Redis, port: int) -> None:
    source.mset({b"\xff": "1", "@kvgossip-db/3/a": "1", "three": "1"})
    source.sadd("zero\0", "a")
    source.move("three", 3)
    with redis_port() as node:
        assert main(["import", f"redis://127.0.0.1:{port}", "--url", url_of(node.http)]) == 0
        first, _, third = node.connect().pipeline("keys *", "select 3", "keys *")
    assert (sorted(first), third) == (sorted(source.keys()), [b"three"])


def test_a_named_database_goes_to_database_0_by_default(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    source.set("a", "1")
    source.move("a", 1)
    assert (run(path="/1")[0], get(server, "a")["status"]) == (ExitCode.OK, 200)


def test_a_database_beyond_15_needs_a_target(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    source.set("a", "1")
    source.move("a", 17)
    code, _, err = run()
    assert (code, "--target-db\n  1 key in database 17\n" in err) == (ExitCode.SKIPPED, True)
    assert run("--target-db", "2", path="/17")[0] == ExitCode.OK
    assert get(server, "@kvgossip-db/2/a")["status"] == 200


def test_databases_are_found_without_info(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    source.set("a", "1")
    source.move("a", 3)
    source.execute_command("ACL", "SETUSER", "ada", "reset", "on", ">pw", "~*", "+@read")
    assert (run(user="ada:pw@")[0], run(user="ada:pw@", path="/0")[0]) == (ExitCode.SKIPPED, ExitCode.OK)
    source.execute_command("ACL", "SETUSER", "ada", "+select")
    assert (run(user="ada:pw@")[0], get(server, "@kvgossip-db/3/a")["status"]) == (ExitCode.OK, 200)


@pytest.mark.usefixtures("small_pages")
def test_a_key_that_another_type_would_hide_is_reported(source: redis.Redis, run: RunWithOutput) -> None:
    source.mset({"large": "1", "zero\0": "1"})
    source.hset("was-hash", "a", "1")
    run()
    source.flushall()
    large_hash(source)
    for name in ("zero\0", "was-hash", "new"):
        source.sadd(name, "a")
    code, out, err = run()
    assert (code, out) == (ExitCode.SKIPPED, "copied 1 key (1 set); skipped 3 keys\n")
    assert "has a string" in err
    assert 'import again\n  "was-hash"' in err


@cases("step", ["SCAN", "TYPE"], quick=1)
@cases(
    ("commands", "expected"),
    [
        (["FLUSHALL"], "2 of 2 keys disappeared"),
        (["DEL a"], "1 of 2 keys disappeared"),
        (["FLUSHDB", "MSET c 1 d 1"], "Redis ran FLUSHDB"),
        (["SWAPDB 0 1"], "Redis ran SWAPDB"),
    ],
    quick=3,
)
def test_keys_that_redis_loses_meanwhile_are_reported(source, run, before, step, commands, expected) -> None:
    source.set("a", "1", px=HOUR_MS)
    source.set("b", "1")
    before(step, lambda: [source.execute_command(*command.split()) for command in commands])
    code, out, err = run()
    assert (code, "incomplete" in out, expected in err) == (ExitCode.SKIPPED, True, True)


def test_a_key_that_expires_meanwhile_is_not_missing(
    source: redis.Redis, run: RunWithOutput, before: Before
) -> None:
    source.set("a", "1", px=HOUR_MS)

    def expire() -> None:
        source.set("a", "1", px=1)
        until(lambda: not source.exists("a"), "the key has expired")

    before("SCAN", expire)
    assert run()[:2] == (ExitCode.OK, "copied 0 keys\n")


@pytest.mark.slow
def test_a_replica_must_be_connected_to_its_primary(
    source: redis.Redis, run: RunWithOutput, before: Before, tmp_path: Path
) -> None:
    def wait_for_link(status: str) -> None:
        until(lambda: source.info()["master_link_status"] == status, f"the link is {status}")

    def cut_link() -> None:
        source.config_set("masterauth", "wrong")  # a missing password would cause a busy reconnect loop
        primary.client_kill_filter(_type="slave")
        wait_for_link("down")

    source.execute_command("ACL", "SETUSER", "ada", "reset", "on", ">pw", "~*", "+@read")
    with (
        running_redis(tmp_path, "--repl-diskless-sync-delay", "0") as port,
        redis.Redis("127.0.0.1", port) as primary,
    ):
        primary.set("a", "1")
        source.replicaof("127.0.0.1", port)
        try:
            wait_for_link("up")
            assert run()[:2] == (ExitCode.OK, "copied 1 key (1 string)\n")
            assert "stale" in run(user="ada:pw@", path="/0")[2]
            before("SCAN", cut_link)
            for code, _, err in (run(), run()):
                assert (code, "without a link" in err) == (ExitCode.SKIPPED, True)
        finally:
            source.replicaof("no", "one")
            source.config_set("masterauth", "")


def test_a_key_is_not_copied_without_its_ttl(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    source.set("token", "1", px=HOUR_MS)
    source.execute_command(
        "ACL", "SETUSER", "ada", "reset", "on", ">pw", "~*", "+@read", "-pttl", "(+pttl ~x)"
    )
    assert (run(user="ada:pw@", path="/0")[0], get(server, "token")["status"]) == (ExitCode.SKIPPED, 404)


def test_a_url_can_name_one_database(source: redis.Redis, server: RunningServer, run: RunWithOutput) -> None:
    source.mset({"zero": "1", "three": "1"})
    source.move("three", 3)
    assert (run("--target-db", "3", path="/3")[0], get(server, "@kvgossip-db/3/three")["status"]) == (
        ExitCode.OK,
        200,
    )
    code, _, err = run("--prefix", "db3/", path="/3")
    assert (code, get(server, "db3/three")["status"], get(server, "db3/zero")["status"]) == (0, 200, 404)
    assert "1 key in database 0" in err
    code, _, err = run(path="/99")
    assert (code, "DB index is out of range" in err) == (ExitCode.FAILURE, True)


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
def test_a_dry_run_lists_each_key_once(
    source: redis.Redis, server: RunningServer, run: RunWithOutput
) -> None:
    large_hash(source)
    code, out, err = run("--dry-run", "--prefix", "app/")
    assert (code, out) == (ExitCode.OK, "put\tmap\tapp/large\n")
    assert err.endswith("would copy 1 key (1 hash)\n")
    assert json.loads(run("--dry-run", "-o", "json")[1]) == [{"op": "put", "kind": "map", "key": "large"}]
    assert count(server, "map", "large") == count(server, "map", "app/large") == 0


@pytest.mark.parametrize("command", ["TYPE", "STRLEN", "GETRANGE"])
def test_keys_may_vanish_or_change_at_any_step(
    source: redis.Redis, server: RunningServer, run: RunWithOutput, before: Before, command: str
) -> None:
    source.mset({"deleted": "1", "to-set": "1", "to-list": "1", "grown": "1"})
    source.hset("to-string", "a", "1")
    source.sadd("emptied", "a")

    def change() -> None:
        source.delete("deleted", "to-set", "to-list", "emptied")
        source.sadd("to-set", "a")
        source.rpush("to-list", "a")
        source.set("to-string", "new")
        source.setrange("grown", 2 * VALUE_BYTES_MAX, "x")

    before(command, change)
    summary = "copied 2 keys (1 string, 1 set); 2 expired or deleted during the import; skipped 2 keys"
    assert run()[:2] == (ExitCode.SKIPPED, f"{summary}; the copy may be incomplete\n")
    assert (body_from_json(get(server, "to-string")), count(server, "set", "to-set")) == (b"new", 1)
    assert {get(server, key)["status"] for key in ("deleted", "to-set", "grown")} == {404}


def test_a_key_that_keeps_changing_is_reported(
    source: redis.Redis, run: RunWithOutput, before: Before
) -> None:
    source.set("restless", "1")
    for nth in range(1, reader.ATTEMPTS_MAX + 1):
        before("TYPE", lambda: source.set("restless", "1"), nth)
        before("GETRANGE", lambda: (source.delete("restless"), source.sadd("restless", "a")), nth)
    code, _, err = run()
    assert (code, "kept changing" in err) == (ExitCode.SKIPPED, True)


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("change", [("DEL", "large"), ("SET", "large", "1")])
def test_a_collection_that_is_removed_halfway_is_reported_and_keeps_its_ttl(
    source: redis.Redis, server: RunningServer, run: RunWithOutput, before: Before, change: tuple[str, ...]
) -> None:
    large_hash(source)
    source.pexpire("large", HOUR_MS)
    before("HSCAN", lambda: source.execute_command(*change), 2)
    code, _, err = run()
    assert (code, "1 incomplete key" in err) == (ExitCode.SKIPPED, True)
    assert 0 < count(server, "map", "large") < 100
    batch(server, op="put", kind="map", key="large", field="later", value="1")
    assert "expires_ms" in get(server, "large", field="later")


@pytest.mark.slow
def test_replies_stay_small_when_values_are_large(
    source: redis.Redis, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit, send, sizes = 50_000, RedisConnection.run, []

    def measure(self, commands, **options):
        replies = send(self, commands, **options)
        sizes.append(len(repr(replies)))
        return replies

    monkeypatch.setattr(reader, "BATCH_BYTES_MAX", limit)
    monkeypatch.setattr(RedisConnection, "run", measure)
    values = {f"name{number}": "x" * 5_000 for number in range(100)}
    source.mset(values)
    source.hset("hash", mapping=values)
    for number in range(50):
        source.hset(f"small{number}", "a", "x" * 10_000)
    assert run()[1] == "copied 151 keys (100 strings, 51 hashes)\n"
    assert limit / 2 < max(sizes) < 3 * limit


def test_the_ttl_is_set_again_after_elements_that_an_overloaded_node_rejected(
    source: redis.Redis, server: RunningServer, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    send_batch, overloaded = (
        key_writer.send_batch,
        [{"status": 503, "problem": {"type": "/problems/overloaded"}}],
    )
    overloaded[0]["problem"] |= {"title": "Overloaded", "detail": "try again"}

    def reject_first_put(client, operations):
        if overloaded:
            return [overloaded.pop(), *send_batch(client, operations[1:])]
        return send_batch(client, operations)

    monkeypatch.setattr(key_writer, "send_batch", reject_first_put)
    monkeypatch.setattr(key_writer, "RETRY_DELAY_S", 0)
    source.sadd("set", "a")
    source.pexpire("set", HOUR_MS)
    assert (run()[0], overloaded) == (ExitCode.OK, [])
    assert "expires_ms" in get(server, "set", member="a")


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
def test_an_import_that_lost_its_connection_can_be_repeated(
    source: redis.Redis, server: RunningServer, run: RunWithOutput, before: Before
) -> None:
    large_hash(source)
    before("HSCAN", lambda: source.client_kill_filter(_type="normal", skipme=True), 3)
    code, out, err = run()
    assert (code, out) == (ExitCode.UNREACHABLE, "")
    assert "connection to redis://" in err.splitlines()[-1]
    assert "run it again" in err
    assert (run()[0], count(server, "map", "large")) == (ExitCode.OK, 100)


def test_a_restricted_redis_user_imports_what_it_may_read(source: redis.Redis, run: RunWithOutput) -> None:
    source.hset("app:a", "a", "1")
    source.set("private", "1")
    source.execute_command("ACL", "SETUSER", "ada", "reset", "on", ">pw", "~app:*", "+@read", "-memory")
    code, out, err = run(user="ada:pw@")
    assert (code, "copied 1 key (1 hash); skipped 1 key" in out) == (ExitCode.SKIPPED, True)
    assert '\n  "private"' in err
    assert "other databases" in err
    source.execute_command("ACL", "SETUSER", "ada", "-hscan")
    code, _, err = run(user="ada:pw@")
    assert (code, "rejected HSCAN" in err, "+@read" in err) == (ExitCode.FAILURE, True, True)


@pytest.mark.slow
def test_a_log_gets_lines_of_progress(
    source: redis.Redis, run: RunWithOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importer, "LINE_INTERVAL_S", 0)
    monkeypatch.setattr(writer, "BATCH_ROWS_MAX", 1)
    source.sadd("set", "a", "b")
    assert "kvgossip: 1 of 1 key, 2 fields and members\n" in run()[2]


@pytest.mark.slow
def test_a_terminal_gets_a_progress_bar(source: redis.Redis, server: RunningServer, port: int) -> None:
    source.set("a", "1")
    argv = ["import", f"redis://127.0.0.1:{port}", "--url", url_of(server)]
    code, output = on_terminal(*argv, env={"TERM": "xterm", "COLUMNS": "80", "REDISCLI_AUTH": ""})
    assert (code, b" of 1 key " in output, output.endswith(b"copied 1 key (1 string)\n")) == (0, True, True)
