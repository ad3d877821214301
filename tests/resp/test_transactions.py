"""Pipelines and transactions: which commands share a commit, and the replies if that commit fails."""

import threading

import pytest

from kvgossip.config import Tuning
from kvgossip.errors import CommitRefusedError, StoreFullError
from kvgossip.resp import pipeline
from kvgossip.resp.commands import transactions
from tests.resp.port import redis_port
from tests.suites import cases
from tests.waiting import DEADLINE_S


@pytest.fixture
def port():
    with redis_port(redis_flush=True) as port:
        yield port


def intercept(port, monkeypatch, before):
    """Call ``before`` with the keys of each batch that has some, before the store writes it."""
    write = port.node._store.write

    def intercepted(batch):
        if batch.changes:
            before([change.key for change in batch.changes])
        write(batch)

    monkeypatch.setattr(port.node._store, "write", intercepted)


def test_a_pipeline_shares_one_commit_and_sees_its_own_writes(port, monkeypatch):
    batches = []
    intercept(port, monkeypatch, batches.append)
    commands = [*["incr n"] * 16, "get n", "hset h a 1", "hlen h", "keys *", "del h", "exists h"]
    assert port.connect().pipeline(*commands) == [*range(1, 17), b"16", 1, 1, [b"n", b"h"], 1, 0]
    assert len(batches) == 1


def test_a_write_is_neither_acknowledged_nor_visible_before_it_is_durable(port, monkeypatch):
    writer, reader, is_writing, pending = port.connect(), port.connect(), threading.Event(), []
    monkeypatch.setattr(
        port.node._require_engine()._writer, "submit", lambda batch: (pending.append(batch), is_writing.set())
    )
    writer.sock.sendall(b"set k v\r\nget k\r\n")
    assert is_writing.wait(DEADLINE_S)
    assert reader("get k") is None
    writer.sock.setblocking(False)
    with pytest.raises(BlockingIOError):
        writer.sock.recv(1)
    writer.sock.settimeout(DEADLINE_S)
    monkeypatch.undo()
    port.http.loop.call_soon_threadsafe(port.node._require_engine()._writer.submit, pending[0])
    assert [writer.read(), writer.read(), reader("get k")] == ["OK", b"v", b"v"]


@pytest.mark.parametrize(("failure", "code"), [(StoreFullError, "OOM"), (CommitRefusedError, "READONLY")])
def test_a_failed_commit_fails_every_reply_that_depended_on_it(port, monkeypatch, failure, code):
    def fail(_):
        raise failure("no")

    client = port.connect()
    intercept(port, monkeypatch, fail)
    replies = client.pipeline("get k", "set k v", "get k", "echo e", "multi", "incr n", "exec")
    assert [reply.split()[0] if isinstance(reply, str) else reply for reply in replies] == [
        *(None, code, code, b"e", "OK", "QUEUED", code)
    ]
    monkeypatch.undo()
    assert client.pipeline("mget k n", "set k w", "get k") == [[None, None], "OK", b"w"]


@pytest.mark.slow
def test_a_long_command_that_fails_halfway_reports_a_partial_write(port, monkeypatch):
    def fail_second(keys):
        batches.append(keys)
        if len(batches) == 2:
            raise StoreFullError("no")

    batches, client = [], port.connect()
    intercept(port, monkeypatch, fail_second)
    assert client("sadd s", *range(3_000)).startswith("ERR outcome unknown")
    assert client("scard s") == len(batches[0]) >= 1_000


def test_a_full_disk_accepts_deletes_but_not_partial_transactions(port):
    client = port.connect()
    client("mset a 1 b 2")
    port.node._store.full_reason = "it is full"
    assert client.pipeline("multi", "del a", "set c 3", "exec")[-1].startswith("OOM")
    assert client("rename a c").startswith("OOM")
    assert client.pipeline("del b", "mget a b c") == [1, [b"1", None, None]]


@pytest.mark.slow
def test_commands_give_the_same_results_when_they_are_interrupted_at_every_step(port, monkeypatch):
    monkeypatch.setattr(pipeline, "RUN_COST", 1)
    monkeypatch.setattr(pipeline, "ATOMIC_COST", 1)
    monkeypatch.setattr(pipeline, "ATOMIC_READ_COST", 1)
    pairs = [word for n in range(300) for word in (f"k{n}", n)]
    commands = [
        ("mset", *pairs),
        ("hset", "h", *pairs),
        "rename h g",
        "hlen g",
        "dbsize",
        "set g 1",
        "flushdb",
    ]
    assert port.connect().pipeline(*commands, "keys *") == ["OK", 300, "OK", 300, 301, "OK", "OK", []]


@pytest.mark.slow
def test_a_transaction_is_one_commit_however_large_and_has_a_limit(port, monkeypatch):
    batches, client = [], port.connect()
    intercept(port, monkeypatch, batches.append)
    assert client.pipeline("multi", *[f"set k{n} v" for n in range(2_500)], "exec")[-1] == ["OK"] * 2_500
    assert [len(batch) for batch in batches] == [2_500]
    monkeypatch.setattr(transactions, "QUEUED_ARGUMENTS_MAX", 5)
    _, _, rejected, aborted = client.pipeline("multi", "set a 1", "set b 2", "exec")
    assert "transaction=False" in rejected
    assert aborted.startswith("EXECABORT")


@cases(
    ("before", "change", "is_aborted"),
    [
        ("set k 1", ["set k 1"], True),
        ("set k 1", ["incr k"], True),
        ("set k 1", ["expire k 100"], True),
        ("set j 1", ["set k 1", "del k"], True),
        ("hset k a 1", ["hset k b 2"], True),
        ("hset k a 1", ["expire k 100"], True),
        ("sadd k a b", ["srem k a"], True),
        ("sadd k a", ["srem k b", "set kk 1", "sadd kk2 a"], False),
    ],
    quick=3,
)
def test_watch_notices_every_change_of_its_key(port, before, change, is_aborted):
    client = port.connect()
    client.pipeline(before, "watch k")
    port.connect().pipeline(*change)
    assert client.pipeline("multi", "set done 1", "exec")[-1] == (None if is_aborted else ["OK"])


@pytest.mark.slow
def test_a_scan_returns_each_name_once_and_survives_the_deletion_of_what_it_returned(port):
    client = port.connect()
    client.pipeline(*[f"set k{n} v" for n in range(300)], *[f"sadd s{n} a b" for n in range(200)])
    client("hset h", *[word for n in range(400) for word in (n, n)])
    for command, step, remove, count in (("hscan h", 2, "hdel h", 400), ("scan", 1, "del", 500)):
        cursor, found = 0, []
        while cursor != b"0":
            cursor, page = client(command, cursor)
            assert int(cursor) < 2**53
            found += page[::step]
            client(remove, *page[::step])
        assert len(found) == len(set(found)) == count


@pytest.mark.parametrize("command", ["del h", "set h 1", "expire h 0", "copy h g", "flushall", "set  bad"])
def test_a_transaction_that_cannot_complete_is_aborted_before_its_first_write(port, monkeypatch, command):
    monkeypatch.setattr(transactions, "REPLACED_ELEMENTS_MAX", 2)
    client = port.connect()
    client("hset h a 1 b 2 c 3")
    assert client.pipeline("multi", "set k 1", command.split(" "), "exec")[-1].startswith("EXECABORT")
    assert client.pipeline("multi", "hlen h", "hset h d 4", "expire h 9", "get k", "exec")[-1] == [
        3,
        1,
        1,
        None,
    ]


def test_expensive_reads_do_not_make_the_writes_of_a_transaction_fail(port, monkeypatch):
    monkeypatch.setattr(transactions, "EXEC_COST_MAX", 100)
    client = port.connect()
    client("sadd s", *range(200))
    read, written = client.pipeline("multi", "smembers s", "set k 1", "exec")[-1]
    assert (read.split()[0], written) == ("ERR", "OK")


def test_a_transaction_that_has_begun_is_not_cut_when_the_write_queue_fills():
    with redis_port(tuning=Tuning(staged_bytes_max=4 << 20)) as port:
        commands = [f"setrange k{n} 1000000 x" for n in range(6)]
        assert port.connect().pipeline("multi", *commands, "exec")[-1] == [1_000_001] * 6
