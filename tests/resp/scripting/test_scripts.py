"""Scripts are atomic, bounded, and subject to permissions. A script that is stopped changes nothing."""

import sys
from pathlib import Path

import pytest

from kvgossip.config import Tuning
from kvgossip.replica.interface.results import Rejected, RejectReason
from kvgossip.resp.commands import transactions
from kvgossip.resp.scripting import cache, interpreter
from kvgossip.service.keyspace import generic
from tests.resp.port import cluster, encode, redis_port
from tests.security.accounts import token, write_accounts
from tests.service.interrupted_node import interrupted
from tests.suites import cases, slow
from tests.waiting import DEADLINE_S, until

CALL = "return redis.call(unpack(ARGV))"
LOOP = "while true do end"
WRITES = """
    redis.call('set', 'a', 'script') redis.call('incr', 'n') redis.call('del', 'h') redis.call('sadd', 's', 1)
    redis.call('publish', 'news', 'script') redis.call('select', 1) redis.call('set', 'a', 1)
"""
EXHAUST_MEMORY = "local s = ('x'):rep(2^20) s = s" + " .. s" * 70


def server_of(port):
    return port.listener._connections.server


def start_script(port, client, before, after):
    """Send a script, and return once it has executed ``before``."""
    counts = port.node.measures.redis_commands
    echo_count = counts["echo"]
    client.sock.sendall(encode("eval", f"{before} redis.call('echo', 1) {after}", 0))
    until(lambda: counts["echo"] > echo_count, "the script runs")


def test_the_cache_keeps_loaded_scripts_longest(client, monkeypatch):
    monkeypatch.setattr(cache, "CACHE_BYTES_MAX", 2_000)
    client("script flush")
    sha = client("script load", "return {KEYS, ARGV}")
    sources = [b"return %d" % number for number in range(4)] + [b"invalid"]
    client.pipeline(*(["eval", source, 0] for source in sources))
    assert client("script exists", *map(cache.sha1_hex, sources)) == [0, 0, 1, 1, 0]
    assert client("evalsha_ro", sha.upper(), 1, "k", "") == [[b"k"], [b""]]
    assert client.pipeline("script flush", ["evalsha", sha, 0])[1].startswith("NOSCRIPT")


def test_a_script_that_fails_by_itself_keeps_its_writes_and_its_error(client):
    assert client("eval", f"{WRITES} return {{err = 'LIMIT reached'}}", 0) == "LIMIT reached"
    assert client("get a") == b"script"


@pytest.mark.parametrize(
    ("ending", "message"),
    [
        (f"pcall(function() {EXHAUST_MEMORY} end)", "memory limit of 64 MiB"),
        (f"coroutine.wrap(function() {EXHAUST_MEMORY} end)()", "memory limit of 64 MiB"),
        (
            "local t = {('x'):rep(2^20)} for i = 2, 17 do t[i] = t[1] end redis.pcall('del', unpack(t))",
            "16 MiB",
        ),
        slow("local t = {('x'):rep(2^20)} t[2] = t return t", "limit of 64 MiB"),
        slow("for i = 1, 999 do redis.pcall('setrange', i, 10^6, 'x') end", "OOM"),
    ],
    ids=["memory", "coroutine", "command", "reply", "writes"],
)
def test_a_stopped_script_is_undone_within_its_transaction(port, client, ending, message):
    subscriber = port.connect()
    subscriber("subscribe news")
    commands = [
        "set a before",
        "incr n",
        "hset h f 1",
        ["eval", WRITES + ending, 0],
        "incr n",
        "publish news after",
    ]
    *_, error, count, _ = client.pipeline("multi", *commands, "exec")[-1]
    assert message in error
    assert count == 2
    assert client.pipeline("get a", "hget h f", "dbsize", "select 1", "dbsize") == [
        b"before",
        b"1",
        3,
        "OK",
        0,
    ]
    assert subscriber.read()[-1] == b"after"
    assert client("eval", "return 1", 0) == 1


@pytest.mark.parametrize(
    "source",
    [
        f"while true do pcall(function() {LOOP} end) end",
        "return ('a'):rep(1000):find(('.*'):rep(20) .. 'b')",
        "while true do redis.pcall('incr', 'n') end",
    ],
)
def test_the_time_limit_stops_a_script(source):
    with redis_port(tuning=Tuning(script_timeout_ms=100)) as port:
        client = port.connect()
        assert "time limit of 100 ms" in client("eval", source, 0)
        assert client("dbsize") == 0


@cases(
    "write",
    ["redis.pcall('setrange', i, 10^5, 'x')", "redis.pcall('sadd', i, unpack(ARGV))"],
    ids=["large values", "many rows"],
    quick=1,
)
def test_the_writes_of_a_script_follow_the_memory_limit(port, client, monkeypatch, write):
    monkeypatch.setattr(port.node.streams, "bytes_max", 1 << 20)
    members = range(100)
    assert "more than 1 MiB" in client("eval", f"for i = 1, 20 do {write} end", 0, *members)
    assert client("dbsize") == 0
    assert client("eval", f"local i = 1 for _ = 1, 20 do {write} end", 0, *members) is None


@pytest.mark.parametrize("cause", ["SCRIPT KILL", "ended unexpectedly"])
def test_reads_continue_and_writes_wait_until_a_script_is_stopped(port, client, cause):
    reader, writer, loader = port.connect(), port.connect(), port.connect()
    start_script(port, client, WRITES, LOOP)
    writer.sock.sendall(encode("incr", "n"))
    loader.sock.sendall(encode("script", "load", f"return '{cause}'"))
    assert reader.pipeline("ping", "get a", "get n") == ["PONG", None, None]
    assert port.http.get("/v1/kv/a").status == 404
    if cause == "SCRIPT KILL":
        assert reader("script kill") == "OK"
    else:
        server_of(port).interpreter._process.kill()
    assert cause in client.read()
    assert writer.read() == 1
    assert reader("evalsha", loader.read(), 0) == cause.encode()
    assert reader("script kill").startswith("NOTBUSY")


def test_the_next_script_runs_after_a_transaction_was_discarded(port, client):
    async def discard():
        rejection = Rejected(RejectReason.DISK_FAILED, "injected")
        port.node._engine._feed(port.node.replica.abort_transaction, rejection, port.node.now())

    waiting = port.connect()
    counts = port.node.measures.redis_commands
    start_script(port, client, WRITES, LOOP)
    eval_count = counts["eval"]
    waiting.sock.sendall(encode("eval", CALL, 0, "incr", "n"))
    until(lambda: counts["eval"] > eval_count, "the second script waits")
    port.run(discard())
    assert "injected" in client.read()
    assert waiting.read() == 1


def test_a_script_finishes_after_its_client_has_gone(port, client):
    start_script(port, client, "", "for i = 1, 500 do redis.call('incr', 'n') end")
    client.close()
    assert port.connect()("incr n") == 501


def test_the_budget_of_a_transaction_runs_out_only_between_scripts(client, monkeypatch):
    monkeypatch.setattr(transactions, "EXEC_COST_MAX", 5)
    script = ["eval", "for i = 1, 100 do redis.call('incr', 'n') end", 0]
    assert "too much" in client.pipeline("multi", script, script, "exec")[-1][1]
    assert client("get n") == b"100"


@pytest.mark.slow
def test_only_the_effects_of_finished_scripts_replicate():
    with cluster(2) as ports:
        first, second = (port.connect() for port in ports)
        ports[0].http.call("PUT", "/v1/history/kv?prefix=&keep=1d")
        first("incr n")
        assert "changed nothing" in first("eval", WRITES + EXHAUST_MEMORY, 0)
        assert ports[0].node.replaced_collections.log.is_empty
        assert first("eval", WRITES, 0) is None
        assert not ports[0].node.replaced_collections.log.is_empty
        assert first("wait 1 0") == 1
        assert second.pipeline("get n", "select 1", "get a") == [b"2", "OK", b"1"]
        assert server_of(ports[1]).interpreter._process is None


@pytest.mark.slow
def test_a_script_can_be_retried_after_an_incomplete_node_has_rejected_it(tmp_path):
    with interrupted(tmp_path) as port:
        client = port.connect()
        assert client("eval", "redis.call('incr', 'k') redis.pcall('get', 'absent')", 0).startswith(
            "TRYAGAIN"
        )
        assert client("eval", CALL, 0, "get", "k") == b"1"


def pretend_remote(port, client):
    client_id = client("client id")
    (state,) = (state for state in server_of(port).clients if state.id == client_id)
    state.address = ("192.0.2.1", 1)


def test_a_script_has_the_permissions_of_its_account(tmp_path):
    accounts = write_accounts(tmp_path / "accounts", app=[token("t" * 40), "write app/", "read flags/"])
    with redis_port(accounts=accounts) as port:
        app = port.connect()
        assert app("eval", "return 1", 0).startswith("NOAUTH")
        app("auth", "t" * 40)
        pretend_remote(port, app)
        for command, is_allowed in [
            ("incr app/a", True),
            ("get secret", False),
            ("del flags/a", False),
            ("publish secret 1", False),
        ]:
            reply = app("eval", CALL, 0, *command.split())
            assert reply == 1 if is_allowed else reply.startswith("NOPERM")
            assert (
                bool(app("eval", "return redis.acl_check_cmd(unpack(ARGV))", 0, *command.split()))
                == is_allowed
            )
        assert {reply[:6] for reply in app.pipeline("script flush", "script kill")} == {"NOPERM"}


@pytest.mark.parametrize(("setting", "allowed"), [("auto", [1, 0]), ("always", [1, 1]), ("never", [0, 0])])
def test_the_setting_decides_for_anonymous_clients(setting, allowed):
    with redis_port(redis_scripts=setting) as port:
        local, remote = port.connect(), port.connect()
        pretend_remote(port, remote)
        for client, is_allowed in zip((local, remote), allowed, strict=True):
            for reply in client.pipeline("eval return 0", "evalsha_ro x 0", "script load return"):
                assert ("--redis-scripts" not in str(reply)) == is_allowed
        until(lambda: port.log.getvalue().count("script-refused") == (0 in allowed), "it is logged once")
        process = server_of(port).interpreter._process
    assert process is None if setting == "never" else process.returncode is not None


@cases(
    "source",
    [
        "for _, k in ipairs(redis.call('KEYS', 'c:*')) do redis.call('DEL', k) end",
        "for _, k in ipairs(redis.call('scan', 0, 'match', 'c:*')[2]) do redis.call('unlink', k) end",
        "local k = redis.call('keys', 'c:*') for i = 1, #k, 5 do redis.call('del', unpack(k, i, i + 4)) end",
    ],
    quick=1,
)
def test_clearing_a_cache_takes_few_round_trips_and_is_not_timed(port, client, monkeypatch, source):
    client("mset", "other", 1, *(word for number in range(1_499) for word in (f"c:{number}", 1)))
    client("hset c:7h f 1")
    delete_many, batch_sizes, elapsed_s = generic.delete_many, [], [0]

    def delete_slowly(keyspace, names):
        batch_sizes.append(len(names))
        elapsed_s[0] += 1_000
        return delete_many(keyspace, names)

    monkeypatch.setattr(generic, "delete_many", delete_slowly)
    monkeypatch.setattr(interpreter, "monotonic", lambda: elapsed_s[0])
    assert client.pipeline(("eval", source, 0), "keys *") == [None, [b"other"]]
    assert len(batch_sizes) == 2


def test_a_listed_key_is_deleted_only_with_permission(tmp_path):
    source = "redis.call('keys', '*') return {redis.pcall('del', 'a').err}"
    accounts = write_accounts(tmp_path / "a", app=[token("t" * 40), "write"], ro=[token("r" * 40), "read"])
    with redis_port(accounts=accounts) as port:
        client = port.connect()
        client.pipeline(("auth", "t" * 40), "set a 1")
        assert b"read-only" in client("eval_ro", source, 0)[0]
        client("auth", "r" * 40)
        assert client("eval", source, 0)[0].startswith(b"NOPERM")
        assert client("get a") == b"1"


def test_a_node_inside_an_application_server_finds_python_or_logs_why_not(monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "executable", str(tmp_path / "uwsgi_python3"))
    Path(sys.executable).touch()
    with redis_port() as port:
        client = port.connect()
        with monkeypatch.context() as patch:
            for name in ("exec_prefix", "base_exec_prefix"):
                patch.setattr(sys, name, str(tmp_path))
            assert "set sys.executable" in client("eval", "return 1", 0)
        until(lambda: "set sys.executable" in port.log.getvalue(), "it is logged")
        assert client("eval", "return 1", 0) == 1


def test_a_script_can_write_to_the_log(port, client):
    assert client("eval", "redis.log(redis.LOG_WARNING, 'attempt', 7)", 0) is None
    until(lambda: "attempt 7" in port.log.getvalue(), "it is logged")


@pytest.mark.linux
def test_the_process_inherits_nothing_and_ends_with_its_parent():
    with interpreter._spawn() as process:
        try:
            process.stdin.write(b"*4\r\n$3\r\nrun\r\n$1\r\nx\r\n:2\r\n:0\r\n$17\r\n%b\r\n" % LOOP.encode())
            assert [process.stdout.readline() for _ in range(2)] == [b"ready\n", b"source\n"]
            directory = Path(f"/proc/{process.pid}")
            assert {path.name for path in (directory / "fd").iterdir()} == {"0", "1", "2"}
            variables = (directory / "environ").read_text().split("\0")
            assert {variable.partition("=")[0] for variable in variables} <= {"", "LD_LIBRARY_PATH"}
            process.stdin.close()  # as the kernel does when the node is killed
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()
