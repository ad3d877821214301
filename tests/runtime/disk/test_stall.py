"""A commit that does not end: what clients and peers see meanwhile, and how the node recovers."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from dataclasses import replace
from types import SimpleNamespace

import pytest

import kvgossip
from kvgossip.config import Tuning
from kvgossip.errors import StoreError
from kvgossip.model.crdt.value import Value
from kvgossip.replica.interface.results import RejectReason
from kvgossip.replica.membership.member_views import read_zone_map
from kvgossip.runtime.disk import disk_writer
from kvgossip.runtime.disk.disk_writer import PAUSE_S, StoreWriter
from kvgossip.runtime.telemetry.metrics import RuntimeMetrics
from kvgossip.runtime.writes.write_batcher import STAGED_WRITES_MAX
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from kvgossip.store.sqlite import commits, database
from tests.client.conftest import connect, loop  # noqa: F401
from tests.resp.gate import gate_per_test
from tests.resp.port import cluster, encode, redis_port
from tests.runtime.disk.hung_disk import NO_TIMEOUT, hung_disk, recover, stall
from tests.runtime.nodes import FAST_TUNING, LoopbackNode, alive_count, converged, kv, start_node, start_nodes
from tests.store.rows import put
from tests.store.sqlite.model import opened
from tests.waiting import DEADLINE_S, until, until_async


@pytest.fixture
def port():
    with redis_port(tuning=NO_TIMEOUT) as port:
        yield port


gate = gate_per_test


def test_http_rejects_writes_and_serves_reads_until_the_disk_returns(port):
    http = port.http
    http.put("/v1/kv/old", b"1")
    with hung_disk(port.node) as disk, ThreadPoolExecutor() as threads:
        waiting = threads.submit(http.put, "/v1/kv/waiting", b"2")
        disk.time_out()
        assert waiting.result().problem == "outcome-unknown"
        for method, target, body in (
            ("PUT", "/v1/kv/new", b"3"),
            ("PUT", "/v1/kv/new", iter([b"3"])),  # a chunked body bypasses the fast path
            ("PUT", "/v1/mv/new", b"3"),
            ("PUT", "/v1/set/new?member=a", b""),
            ("POST", "/v1/kv/new?add=1", None),
            ("DELETE", "/v1/kv/old", None),
            ("DELETE", "/v1/kv?prefix=o", None),
            ("GET", "/v1/backup", None),
            ("POST", "/v1/compact", None),
            ("GET", "/readyz", None),
        ):
            response = http.call(method, target, body)
            assert (response.status, response.problem) == (503, "disk-stalled"), target
        batch = b'{"op":"put","key":"new","value":"3"}\n{"op":"get","key":"old"}\n'
        response = http.call("POST", "/v1/batch", batch, {"Content-Type": "application/x-ndjson"})
        assert [json.loads(line)["status"] for line in response.body.splitlines()[:2]] == [503, 200]
        assert (http.get("/v1/kv/old").body, http.get("/v1/kv/waiting").status) == (b"1", 404)
        assert http.get("/livez").status == 200
        assert http.get("/v1/status").json()["troubles"] == ["disk-stalled"]
        report = http.get("/v1/cluster/check").json()
        assert (report["converged"], report["members"][0]["troubles"]) == (False, ["disk-stalled"])
        assert b'kvgossip_trouble{kind="disk-stalled"} 1' in http.get("/metrics").body
        recover(port, disk)
    assert http.get("/readyz").body == b"ok\n"
    assert (http.get("/v1/kv/waiting").body, http.get("/v1/kv/new").status) == (b"2", 404)
    assert http.put("/v1/kv/new", b"3").status == 201
    until(lambda: "disk-recovered" in port.log.getvalue(), "the recovery is logged")
    events = [json.loads(line)["event"] for line in port.log.getvalue().splitlines()]
    assert [event for event in events if event.startswith("disk")] == ["disk-stalled", "disk-recovered"]


@pytest.mark.slow
def test_redis_rejects_writes_and_ping_and_serves_reads(port):
    client = port.connect()
    client("set old 1")
    with hung_disk(port.node) as disk:
        stall(port, disk)
        for command in ("ping", "set a 1", "incr a", "del old", "mset a 1 b 2", "hset h a 1", "expire old 9"):
            assert client(command).startswith("READONLY"), command
        rejected, read = client.pipeline("set old 2", "get old")
        assert (rejected.split()[0], read) == ("READONLY", b"1")
        assert client.pipeline("multi", "incr old", "get old", "exec")[-1].startswith("READONLY")
        assert client.pipeline("multi", "get old", "exec")[-1] == [b"1"]
        assert "READONLY" in client("eval", "return redis.call('set', 'a', 1)", 0)
        assert client("eval", "return redis.call('get', 'old')", 0) == b"1"
        recover(port, disk)
    assert client.pipeline("ping", "mget old waiting a", "incr a") == ["PONG", [b"1", b"1", None], 1]


def test_a_transaction_that_the_stall_interrupts_stays_atomic(port, gate):
    first, second = port.connect(), port.connect()
    with hung_disk(port.node) as disk:
        first.sock.sendall(encode("set", "waiting", 1))
        assert disk.is_blocking.wait(DEADLINE_S)
        second.pipeline("multi", "incr a", "gate", "incr b")
        second.sock.sendall(encode("exec"))
        assert gate.is_reached.wait(DEADLINE_S)
        disk.time_out()
        assert first.read().startswith("ERR outcome unknown")
        gate.is_open = True
        assert second.read().startswith("ERR outcome unknown")
        recover(port, disk)
    assert first("mget a b") == [b"1", b"1"]


@pytest.mark.parametrize("recovers", [False, True])
def test_a_long_read_only_transaction_fails_only_if_the_stalled_commit_ends(port, gate, recovers):
    client = port.connect()
    with hung_disk(port.node) as disk:
        stall(port, disk)
        client.pipeline("multi", "gate waiting waiting")
        client.sock.sendall(encode("exec"))
        assert gate.is_reached.wait(DEADLINE_S)
        if recovers:
            disk.release()
            assert client.read().startswith("READONLY")
        else:
            gate.is_open = True
            assert client.read() == [[None, None]]


def test_a_long_read_does_not_see_half_of_a_transaction_that_lands_late(port, gate):
    writer, reader = port.connect(), port.connect()
    with hung_disk(port.node) as disk:
        writer.pipeline("multi", "set a 1", "set b 1")
        writer.sock.sendall(encode("exec"))
        disk.time_out()
        assert writer.read().startswith("ERR outcome unknown")
        torn_reads = port.listener._connections.server.torn_reads
        torn_reads.begin_read(0, [b"b"])
        assert torn_reads.is_torn(0)
        recover(port, disk)
    reader.pipeline("multi", "set c 1", "exec")
    torn_reads.end_read(0)
    torn_reads.begin_read(0, [b"b"])
    assert not torn_reads.is_torn(0)


@pytest.mark.slow
def test_the_client_moves_on_and_counts_an_increment_once(connect, caplog):  # noqa: F811
    with cluster(2, tuning=NO_TIMEOUT) as ports, ThreadPoolExecutor() as threads:
        urls = [f"http://127.0.0.1:{port.http.port}" for port in ports]
        client = connect(urls)

        def add(client):
            return client.counter("n").add(idempotency_key="order-1")

        with hung_disk(ports[0].node) as disk:
            waiting = threads.submit(add, client)
            disk.time_out()
            assert isinstance(waiting.exception(), kvgossip.OutcomeUnknown)
            client.set("moved", "1")
            for retrying in (client, connect(urls)):  # the second knows nothing of the first attempt
                with pytest.raises(kvgossip.OutcomeUnknown):
                    add(retrying)
            connect(urls).set("single", "1")
            with kvgossip.Client(urls) as blocking:  # a batch that is safe to repeat
                blocking.sets["members"].update(["a", "b"])
            assert connect(urls).counter("n").add(10, idempotency_key="order-2") == 10
            recover(ports[0], disk)
        until(lambda: ports[0].http.get("/v1/kv/n").body == b"11", "the first attempt has landed")
        until(lambda: ports[0].http.get("/v1/kv/moved").status == 200, "the node has caught up")
        add(client)
        assert "new session" not in caplog.text
        until(lambda: all(port.http.get("/v1/kv/n").body == b"11" for port in ports), "both count it once")
        assert ports[1].connect()("scard members") == 2


async def test_every_waiting_write_is_answered_and_no_dot_is_reused(stack: AsyncExitStack):
    node = await start_node(stack, "alone", tuning=NO_TIMEOUT)
    disk = stack.enter_context(hung_disk(node))
    names = [f"k{index}" for index in range(STAGED_WRITES_MAX + 5)]
    puts = [asyncio.create_task(node.put(kv(names[0]), Value(b"v")))]
    await until_async(disk.is_blocking.is_set)
    puts += [asyncio.create_task(node.put(kv(name), Value(b"v"))) for name in names[1:]]
    await until_async(lambda: len(disk.engine._batcher.queue) == 5)
    disk.time_out()
    reasons = [result.reason for result in await asyncio.gather(*puts)]
    unknown = [RejectReason.OUTCOME_UNKNOWN] * STAGED_WRITES_MAX
    assert reasons == unknown + [RejectReason.DISK_STALLED] * 5
    node.replica.check_invariants()
    disk.release()
    await until_async(lambda: node.replica.admission.stall is None)
    later = await node.write("later", "v")
    entries = [node.read(name) for name in names]
    assert entries[STAGED_WRITES_MAX:] == [None] * 5
    dots = {dot for entry in entries[:STAGED_WRITES_MAX] for dot in entry.dots()}
    assert len(dots | {later.dot}) == STAGED_WRITES_MAX + 1
    counts = {result: count for result, count in node.measures.writes.items() if count}
    assert counts == {"outcome-unknown": STAGED_WRITES_MAX, "disk-stalled": 5, "written": 1}


@pytest.mark.slow
async def test_a_stalled_gateway_is_replaced_and_stays_a_member(stack: AsyncExitStack):
    tuning = replace(FAST_TUNING, commit_timeout_ms=0, vitals_interval_ms=600_000)
    remote = await start_node(stack, "b1", zone="b", tuning=tuning)
    zone = [LoopbackNode(name, zone="a", seeds=(remote.peer,), tuning=tuning) for name in "xy"]
    await start_nodes(stack, *zone)
    gateway, neighbor = sorted(zone, key=lambda node: node.peer)

    def has_gateway(node):
        zone_map = read_zone_map(remote.replica.peers.membership.table)
        return alive_count(remote) == 3 and zone_map.gateway_of("a").address == node.peer

    await until_async(lambda: has_gateway(gateway) and all(node.is_ready for node in zone))
    disk = stack.enter_context(hung_disk(gateway))
    waiting = asyncio.create_task(gateway.put(kv("waiting"), Value(b"v")))
    await until_async(disk.is_blocking.is_set)
    disk.time_out()
    await waiting
    await until_async(lambda: has_gateway(neighbor))
    await remote.write("in", "v")
    await neighbor.write("out", "v")
    await until_async(lambda: remote.read("out") is not None and neighbor.read("in") is not None)
    disk.release()
    await until_async(lambda: has_gateway(gateway) and converged(gateway, neighbor, remote))
    assert remote.read("waiting") is not None


async def test_an_embedded_node_raises_the_errors_of_the_client():
    async with kvgossip.Node(peer_listen="127.0.0.1:0", tuning=NO_TIMEOUT) as node:
        await node.set("old", "1")
        with hung_disk(node._node) as disk:
            waiting = asyncio.create_task(node.set("waiting", "2"))
            await until_async(disk.is_blocking.is_set)
            disk.time_out()
            with pytest.raises(kvgossip.OutcomeUnknown):
                await waiting
            with pytest.raises(kvgossip.Unavailable) as rejected:
                await node.set("new", "3")
            assert (rejected.value.problem, rejected.value.maybe_applied) == ("disk-stalled", False)
            assert await node.get("old") == "1"


async def test_a_node_whose_first_commit_stalls_finishes_starting(stack: AsyncExitStack, monkeypatch):
    released, write = threading.Event(), MemoryStore.write
    monkeypatch.setattr(
        MemoryStore, "write", lambda store, batch: released.wait(DEADLINE_S) and write(store, batch)
    )
    node = await start_node(stack, "alone", tuning=Tuning(commit_timeout_ms=1))
    stack.callback(released.set)
    assert node.replica.health_problems == ("disk-stalled",)
    released.set()
    await until_async(lambda: not node.replica.health_problems)


class ManualLoop:
    """A clock and timers that the test advances."""

    def __init__(self):
        self.now_s, self.timers = 0.0, []

    def call_later(self, delay_s, *call):
        self.timers.append((self.now_s + delay_s, call))
        return self

    def advance_to(self, now_s):
        self.now_s, timers, self.timers = now_s, self.timers, []
        for due_s, (callback, *arguments) in timers:
            if due_s <= now_s:
                callback(*arguments)
            else:
                self.timers.append((due_s, (callback, *arguments)))


@pytest.mark.parametrize(
    ("timeout_s", "submitted_s", "checked_s", "stalled_s"),
    [
        (10, [0], [9, 10, 30], [10]),
        (10, [0, 4, 8], [10, 17, 18], [18]),  # the limit applies to each commit
        (10, [0], [60, 60 + 3 * PAUSE_S], [60 + 3 * PAUSE_S]),  # the whole process was paused
        (0, [0], [1_000], []),
    ],
)
def test_the_time_of_a_stall(monkeypatch, timeout_s, submitted_s, checked_s, stalled_s):
    manual, reported_s = ManualLoop(), []
    monkeypatch.setattr(disk_writer, "monotonic", lambda: manual.now_s)
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: manual)
    monkeypatch.setattr(StoreWriter, "_run", lambda writer: None)
    writer = StoreWriter(
        MemoryStore(0),
        lambda batch, error: None,
        RuntimeMetrics().commit_duration,
        timeout_s=timeout_s,
        on_stalled=lambda: reported_s.append(manual.now_s),
    )
    for now_s in submitted_s:
        manual.advance_to(now_s)
        writer.submit(CommitBatch([], {}, []))
    assert len(manual.timers) <= 1, "commits share a timer"
    for now_s in checked_s:
        manual.advance_to(now_s)
    assert reported_s == stalled_s


@pytest.mark.parametrize(("is_journal_hung", "stalled_s"), [(False, 34), (True, 11)])
def test_a_commit_that_waits_for_a_fold_stalls_only_when_the_fold_does(
    tmp_path, monkeypatch, is_journal_hung, stalled_s
):
    """The database advances until second 24. That is no excuse for a commit that waits for its own sync."""
    manual, reported_s = ManualLoop(), []
    manual.now_s = 1.0

    def wait(*_):
        writer.submit(CommitBatch([], {}, []))
        for now_s in range(2, 40):
            if now_s <= 25:
                store._database.renew_view()
            manual.advance_to(now_s)
        raise OSError

    with opened(tmp_path) as store, monkeypatch.context() as patch:
        for module in (disk_writer, database):
            patch.setattr(module, "monotonic", lambda: manual.now_s)
        patch.setattr(commits, "time", SimpleNamespace(monotonic=lambda: manual.now_s))
        patch.setattr(asyncio, "get_running_loop", lambda: manual)
        patch.setattr(StoreWriter, "_run", lambda writer: None)
        writer = StoreWriter(
            store,
            lambda batch, error: None,
            RuntimeMetrics().commit_duration,
            timeout_s=10,
            on_stalled=lambda: reported_s.append(manual.now_s),
        )
        put(store, a=b"1")
        patch.setattr(commits, "FOLD_ROWS", 1)
        patch.setattr(
            *((store._log.journal, "append") if is_journal_hung else (store._log, "_make_room")), wait
        )
        patch.setattr(store._log.folder, "start", lambda: None)
        with pytest.raises((OSError, StoreError)):
            put(store, b=b"2")
    assert reported_s == [stalled_s]
