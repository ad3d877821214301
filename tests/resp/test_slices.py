"""What other clients see while a transaction is suspended, and what happens if it cannot finish."""

import asyncio
import socket
import struct
import threading

import pytest

from kvgossip.errors import CommitRefusedError
from kvgossip.runtime import graceful_leave
from tests.resp.gate import gate_per_test
from tests.resp.port import encode, redis_port
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

gate = gate_per_test


@pytest.fixture
def port(gate):
    with redis_port() as port:
        yield port


def suspend_transaction(port, gate):
    client = port.connect()
    client.pipeline("multi", "incr a", "gate", "incr a", "set b 1")
    client.sock.sendall(encode("exec"))
    assert gate.is_reached.wait(DEADLINE_S)
    return client


def test_reads_proceed_and_writes_wait(port, gate):
    client, reader, writer = suspend_transaction(port, gate), port.connect(), port.connect()
    writer.sock.sendall(encode("incr", "a"))
    until(lambda: port.node._require_engine()._batcher.queue, "the write waits")
    assert reader.pipeline("ping", "mget a b") == ["PONG", [None, None]]
    gate.is_open = True
    assert (client.read(), writer.read()) == ([1, [], 2, "OK"], 3)


def test_a_transaction_completes_after_its_client_has_gone(port, gate):
    client = suspend_transaction(port, gate)
    (state,) = port.listener._connections.server.clients
    client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    until(lambda: state.is_disconnected, "the node notices")
    gate.is_open = True
    assert port.connect().pipeline("incr a", "get b") == [3, b"1"]
    until(lambda: port.listener.connection_count == 1, "the client is released")


def test_a_disk_that_fills_up_does_not_cut_a_transaction(port, gate):
    client = suspend_transaction(port, gate)
    port.connect()("ping")
    port.node._store.full_reason = "it is full"
    gate.is_open = True
    assert client.read() == [1, [], 2, "OK"]


def test_the_failure_of_an_earlier_commit_discards_the_transaction(port, gate, monkeypatch):
    is_writing, write = threading.Event(), port.node._store.write

    def fail_once(batch):
        if not batch.changes or is_writing.is_set():
            return write(batch)
        is_writing.set()
        gate.is_reached.wait(DEADLINE_S)
        raise CommitRefusedError("no")

    monkeypatch.setattr(port.node._store, "write", fail_once)
    port.connect().sock.sendall(encode("set", "a", 10))
    assert is_writing.wait(DEADLINE_S)
    client = suspend_transaction(port, gate)
    assert client.read().startswith("READONLY")
    assert client.pipeline("incr a", "get b") == [1, None]


@pytest.mark.slow
def test_a_shutdown_discards_a_transaction_that_does_not_finish(gate, monkeypatch, tmp_path):
    monkeypatch.setattr(graceful_leave, "PENDING_WRITES_TIMEOUT_S", 0.0)
    with redis_port(data_dir=tmp_path) as port:
        client = suspend_transaction(port, gate)
        port.run(port.node.drain())
        assert client.read().startswith("LOADING")
    with redis_port(data_dir=tmp_path) as port:
        assert port.connect()("mget a b") == [None, None]


def test_a_long_read_never_sees_a_part_of_a_transaction(port, gate):
    reader = port.connect()
    reader.sock.sendall(encode("gate", "a", "b"))
    assert gate.is_reached.wait(DEADLINE_S)
    port.connect().sock.sendall(b"multi\r\nset a 1\r\nset b 1\r\nexec\r\n")
    other = port.connect()
    # A repeated read may share the transaction's commit, which then waits for the gate.
    until(lambda: other("get b") or gate.start_count > 1, "the write is visible, or the read is repeated")
    gate.is_open = True
    assert reader.read() == [b"1", b"1"]


@pytest.mark.slow
def test_a_large_transaction_keeps_the_merkle_tree_right(tmp_path):
    with redis_port(data_dir=tmp_path) as port:
        assert port.connect().pipeline("multi", ("sadd", "s", *range(4_200)), "exec")[-1] == [4_200]

        async def check():
            port.node._store.tree.check_invariants()

        port.run(check())


@cases("command", ["scan 0 match", "hscan h 0 match", "sscan s 0 match", "event"], quick=2)
def test_other_work_runs_between_costly_matches(port, monkeypatch, command):
    client, names = port.connect(), [f"{number:a>900}" for number in range(64)]
    client("sadd", "s", *names)
    client.pipeline(*(("set", name, 1) for name in names), *(("hset", "h", name, 1) for name in names))
    matches, in_this_iteration = [], []

    def match(name):
        asyncio.get_running_loop().call_soon(in_this_iteration.clear)
        in_this_iteration.append(name)
        matches.append(len(in_this_iteration))

    for module in ("arguments", "commands.pubsub"):
        monkeypatch.setattr(f"kvgossip.resp.{module}.compile_glob", lambda _: match)
    if command == "event":
        monkeypatch.setattr("kvgossip.runtime.streams.stream_budget.SLICE_S", 0)
        client("psubscribe", *(f"__key*{name}" for name in names))
        port.connect()("set k 1")
    else:
        client(*command.split(), "*" + "?" * 800)
    until(lambda: len(matches) >= len(names), "all names are matched")
    assert max(matches) <= 16
