"""Tests the engine: group commit, bounded commit sizes, and recovery from loop stalls."""

import asyncio
import io
import socket
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import pytest

from kvgossip.config import Tuning
from kvgossip.errors import KvGossipError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Done, Effect, Now, Send
from kvgossip.replica.interface.results import (
    NoChange,
    Rejected,
    RejectReason,
    Result,
    Ticket,
    WriteOutcomes,
    Written,
)
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.operations import Write
from kvgossip.runtime import replica_timer
from kvgossip.runtime.disk import commit_delay
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.pause_detector import PauseDetector
from kvgossip.runtime.read_cache import ReadCache
from kvgossip.runtime.replica_timer import STALL_THRESHOLD_S, ReplicaTimer
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.telemetry.metrics import RuntimeMetrics
from kvgossip.runtime.telemetry.replica_reporter import ReplicaReporter
from kvgossip.runtime.transport.transport import Transport
from kvgossip.runtime.writes.abandoned_writes import AbandonedWrites
from kvgossip.runtime.writes.write_batcher import STAGED_WRITES_MAX
from kvgossip.store.interface import CommitBatch, RowChange
from kvgossip.store.memory import MemoryStore
from kvgossip.wire.handling import Lane
from tests.runtime.nodes import (
    FAST_TUNING,
    LoopbackNode,
    converged,
    kv,
    start_cluster,
    start_node,
)
from tests.runtime.peers import NEVER_S
from tests.waiting import DEADLINE_S, until_async


class StubReplica:
    """A minimal replica with one deadline, which records the order of its inputs."""

    local_member = SimpleNamespace(account_mode=None)
    catch_up = SimpleNamespace(clock_step=None)
    can_ingest_snapshot = False
    wall_clock = SimpleNamespace(offsets=SimpleNamespace(correction_ms=0))
    bootstrap = SimpleNamespace(is_incomplete=False)
    group_commit = SimpleNamespace(formats=SimpleNamespace(has_extended_types=False))

    def __init__(self, due_ms: int) -> None:
        self.calls: list[str] = []
        self._due_ms = due_ms

    def next_deadline_ms(self) -> int | None:
        return None if "timer" in self.calls else self._due_ms

    def take_effects(self, *, may_commit: bool) -> list[Effect]:
        return []

    def receive(self, sender: Address, data: bytes, now: Now) -> None:
        self.calls.append(data.decode())

    def handle_stall(self, now: Now) -> None:
        self.calls.append("late")

    def handle_timer(self, now: Now) -> None:
        self.calls.append("timer")


def make_engine(replica: StubReplica, store: MemoryStore) -> Engine:
    log, metrics = Log(node="n1", cluster="test", stream=io.StringIO()), RuntimeMetrics()
    reporter = ReplicaReporter(log, metrics, on_member_event=lambda event: None)
    return Engine(
        cast(Replica, replica),
        store,
        log,
        metrics,
        reporter,
        Tuning(commit_timeout_ms=0),
        read_cache=ReadCache(1),
        abandoned_writes=AbandonedWrites(PauseDetector()),
    )


@pytest.mark.parametrize("run", [run, asyncio.run])
@pytest.mark.parametrize(
    ("due_s", "stall_s", "calls"),
    [
        (0.02, 3 * STALL_THRESHOLD_S, ["late", "frame", "timer"]),
        (0.02, 0.0, ["timer"]),
        (-1_000.0, 0.0, ["timer"]),  # a deadline that had already passed is not a stall
    ],
)
async def test_frames_received_during_a_stall_are_handled_before_the_timer(
    monkeypatch: pytest.MonkeyPatch,
    run: Callable[[Coroutine[None, None, None]], None],
    due_s: float,
    stall_s: float,
    calls: list[str],
) -> None:
    if not stall_s:  # a busy host must not look like a stall
        monkeypatch.setattr(replica_timer, "STALL_THRESHOLD_S", DEADLINE_S)
    replica = StubReplica(due_ms=int((time.monotonic() + due_s) * 1_000))
    engine = make_engine(replica, MemoryStore(0))
    local, remote = socket.socketpair()

    def read() -> None:  # like a WebSocket, delivers one loop iteration after the read
        time.sleep(0.02)  # simulates other work
        engine._loop.call_soon(engine.receive, Address("peer"), local.recv(100))

    with local, remote:
        engine._loop.add_reader(local, read)
        engine._pump()  # sets the timer
        if stall_s:
            time.sleep(stall_s)
            remote.send(b"frame")
        await until_async(lambda: "timer" in replica.calls)
        engine._loop.remove_reader(local)
    assert replica.calls == calls
    await engine.stop(DEADLINE_S)


async def test_no_input_reaches_the_replica_while_the_store_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica, store, may_end = StubReplica(due_ms=0), MemoryStore(0), threading.Event()
    engine = make_engine(replica, store)

    def while_closing() -> None:
        engine.receive(Address("peer"), b"frame")
        engine._pump()
        timers.append(engine._timer._handle)
        may_end.set()

    def close() -> None:
        engine._loop.call_soon_threadsafe(while_closing)
        may_end.wait()

    timers: list[asyncio.Handle | None] = []
    monkeypatch.setattr(store, "close", close)
    assert await engine.stop(DEADLINE_S)
    assert (replica.calls, timers) == ([], [None])


@pytest.mark.parametrize("run", [run, asyncio.run])
async def test_frames_are_written_after_responses_and_before_all_other_work(
    monkeypatch: pytest.MonkeyPatch, run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    replica, call_soon = StubReplica(due_ms=0), asyncio.get_running_loop().call_soon
    engine, record = make_engine(replica, MemoryStore(0)), replica.calls.append
    effects = iter([[Done(Ticket(1), NoChange()), Send(Address("peer"), b"frame", Lane.WRITES)]])
    monkeypatch.setattr(replica, "take_effects", lambda may_commit: next(effects, []))
    monkeypatch.setattr(replica, "next_deadline_ms", lambda: record("deadline"))
    engine.attach(cast(Transport, SimpleNamespace(send=lambda *_: call_soon(record, "frame"))))

    def reply(result: Result | KvGossipError) -> None:
        record("response")
        call_soon(record, "follow-up")

    engine._register_reply(Ticket(1), reply)
    await until_async(lambda: len(replica.calls) == 4)
    assert replica.calls == ["response", "frame", "follow-up", "deadline"]
    await engine.stop(DEADLINE_S)


async def test_replica_is_not_woken_for_a_deadline_that_has_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_timer, "STALL_THRESHOLD_S", DEADLINE_S)
    calls: list[str] = []
    timer = ReplicaTimer(on_due=lambda: calls.append("due"), on_stall=lambda: calls.append("stall"))
    later_ms = int((time.monotonic() + NEVER_S) * 1_000)
    timer.set(0)
    timer.set(later_ms)
    await until_async(lambda: bool(calls) or timer._due_ms == later_ms)
    assert calls == []

    timer.set(0)
    await until_async(lambda: calls == ["due"])


def commit_sizes(node: LoopbackNode, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that receives the row count of every further commit."""
    sizes: list[int] = []
    write = node._store.write

    def counting_write(batch: CommitBatch) -> None:
        sizes.append(len(batch.changes))
        write(batch)

    monkeypatch.setattr(node._store, "write", counting_write)
    return sizes


async def test_writes_of_one_loop_iteration_share_a_commit(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start_node(stack, "alone")
    sizes = commit_sizes(node, monkeypatch)
    await asyncio.gather(*(node.write(f"k{index}", "v") for index in range(200)))
    assert sum(sizes) == 200
    assert len(sizes) <= 3


@pytest.mark.parametrize("run", [run, asyncio.run])
async def test_closed_loop_clients_converge_on_shared_commits(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch, run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    """Ten clients begin while the commit of ten others is in flight. From then on all share each commit."""
    monkeypatch.setattr(commit_delay, "DELAY_S_MAX", NEVER_S)  # a busy machine must not end the wait
    node = await start_node(stack, "alone")
    sizes = commit_sizes(node, monkeypatch)
    write, gate = node._store.write, threading.Event()
    monkeypatch.setattr(node._store, "write", lambda batch: gate.wait(DEADLINE_S) and write(batch))
    engine, results = node._require_engine(), []

    def put(key: str, count: int) -> None:
        def reply(result: Result | KvGossipError) -> None:
            results.append(result)
            if count > 1:
                put(key, count - 1)

        node.begin_write(Write(kv(key), Value(b"v")), reply)

    gate.set()
    await until_async(lambda: engine.is_idle)
    gate.clear()
    engine._commit_delay._do_clients_return = True  # as an earlier group has shown
    for index in range(10):
        put(f"first {index}", 6)
    await until_async(lambda: engine._commits_in_flight > 0)
    for index in range(10):
        put(f"later {index}", 5)
    gate.set()
    await until_async(lambda: len(results) == 110)
    assert all(isinstance(result, Written) for result in results)
    rows = [size for size in sizes if size]
    assert rows == [10, 20, 20, 20, 20, 20]


async def test_nothing_is_staged_during_the_commit_delay(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The writes are staged together after it, which costs less."""
    monkeypatch.setattr(commit_delay, "DELAY_S_MAX", NEVER_S)
    node = await start_node(stack, "alone")
    await until_async(lambda: node._require_engine().is_idle)
    write, staged, results = node.replica.write, [], []
    monkeypatch.setattr(
        node.replica, "write", lambda writes, now: staged.append(len(writes)) or write(writes, now)
    )

    def put_one_per_iteration(count: int) -> None:
        if count > 1:
            asyncio.get_running_loop().call_soon(put_one_per_iteration, count - 1)
        node.begin_write(Write(kv(f"later {count}"), Value(b"v")), results.append)

    node._require_engine()._commit_delay._do_clients_return = True
    for index in range(5):
        node.begin_write(Write(kv(f"{index}"), Value(b"v")), lambda _: None)
    node.begin_write(Write(kv("last"), Value(b"v")), lambda _: put_one_per_iteration(6))
    await until_async(lambda: len(results) == 6)
    assert staged == [6, 6]


@pytest.mark.parametrize("run", [run, asyncio.run])
async def test_timer_ends_the_commit_delay_if_the_clients_stay_away(
    stack: AsyncExitStack,
    run: Callable[[Coroutine[None, None, None]], None],
) -> None:
    node = await start_node(stack, "alone")
    engine, results = node._require_engine(), []
    await until_async(lambda: engine.is_idle)
    engine._commit_delay._do_clients_return = True
    engine._commit_delay.record_answered(10)
    node.begin_write(Write(kv("k"), Value(b"v")), results.append)
    await asyncio.sleep(0)
    assert engine._delay_timer is not None
    await until_async(lambda: results)


@pytest.mark.slow
async def test_plain_write_does_not_wait_for_writes_that_wait_for_their_copies(
    stack: AsyncExitStack,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(commit_delay, "DELAY_S_MAX", NEVER_S)
    node = await start_node(stack, "alone")
    engine, results, tickets = node._require_engine(), [], iter(range(-10, 0))
    await until_async(lambda: engine.is_idle)
    engine._commit_delay._do_clients_return = True
    monkeypatch.setattr(node.replica, "find_copies", lambda *_, **__: next(tickets))  # never answered

    def wait_for_copies(written: Written) -> None:
        node.begin_find_copies(written.dot, AckGoal(2), 1_000, lambda _: None)
        results.append(written)

    for index in range(10):
        node.begin_write(Write(kv(f"{index}"), Value(b"v")), wait_for_copies)
    await until_async(lambda: len(results) == 10)
    node.begin_write(Write(kv("plain"), Value(b"v")), results.append)
    await until_async(lambda: len(results) == 11)


def test_burst_of_writes_is_split_across_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Completing a single huge commit would stall the loop."""

    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = await start_node(stack, "alone")
            sizes = commit_sizes(node, monkeypatch)
            results: list[Result | KvGossipError] = []
            for run_number in range(30):
                writes = [Write(kv(f"{run_number} {index}"), Value(b"v")) for index in range(64)]
                node.begin_writes(writes, results.append)
            singles = asyncio.gather(*(node.write(f"single {index}", "v") for index in range(100)))
            assert len({written.dot for written in await singles}) == 100
            assert sum(sizes) == 30 * 64 + 100
            assert max(sizes) < STAGED_WRITES_MAX + 64
            outcomes = [outcome for result in results for outcome in cast(WriteOutcomes, result).per_change]
            assert len(outcomes) == 30 * 64
            assert all(isinstance(outcome, Written) for outcome in outcomes)

    run(main())


async def test_burst_of_large_values_is_split_across_commits(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each commit is copied on its way to the disk."""
    node = await start_node(stack, "alone")
    sizes = commit_sizes(node, monkeypatch)
    results: list[Result | KvGossipError] = []
    for index in range(18):
        node.begin_write(Write(kv(f"{index}"), Value(bytes(1 << 20))), results.append)
    await until_async(lambda: len(results) == 18)
    assert all(isinstance(result, Written) for result in results)
    assert max(sizes) <= 4


async def test_writes_are_rejected_when_a_hung_disk_fills_the_queue(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start_node(stack, "alone", tuning=replace(FAST_TUNING, staged_bytes_max=1 << 20))
    gate = threading.Event()
    write = node._store.write

    def hung(batch: CommitBatch) -> None:
        gate.wait()
        write(batch)

    monkeypatch.setattr(node._store, "write", hung)
    results: list[Result | KvGossipError] = []
    for index in range(10_000):
        node.begin_write(Write(kv(f"k{index}"), Value(bytes(1_000))), results.append)
        if index % 100 == 0:
            await asyncio.sleep(0)
    rejected_count = len(results)
    assert all(
        isinstance(result, Rejected) and result.reason is RejectReason.OVERLOADED for result in results
    )
    assert 10_000 - rejected_count <= 2_300, "what waits to be staged, and what is staged"
    gate.set()
    await until_async(lambda: len(results) == 10_000)
    assert sum(isinstance(result, Written) for result in results) == 10_000 - rejected_count
    await node.write("later", "goes on")


async def test_deferred_callback_runs_between_two_commits(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start_node(stack, "alone")
    commit_started, gate = threading.Event(), threading.Event()
    write = node._store.write

    def blocked_write(batch: CommitBatch) -> None:
        if batch.changes:
            commit_started.set()
            gate.wait(DEADLINE_S)
        write(batch)

    monkeypatch.setattr(node._store, "write", blocked_write)
    seen: list[list[str]] = []

    def record_visible_keys() -> None:
        seen.append([name for name in ("first", "second") if node.read(name) is not None])

    first = asyncio.create_task(node.write("first", "v"))
    await until_async(commit_started.is_set)
    second = asyncio.create_task(node.write("second", "v"))
    engine = node._require_engine()
    engine.call_between_commits(record_visible_keys)
    await asyncio.sleep(0)  # submits the second write
    await until_async(lambda: not engine._is_pump_scheduled)
    assert not seen
    gate.set()
    await asyncio.gather(first, second)
    assert seen == [["first"]]
    await until_async(lambda: not engine._commits_in_flight)
    engine.call_between_commits(record_visible_keys)
    assert seen == [["first"], ["first", "second"]]


async def test_exception_in_an_input_is_counted_and_the_node_continues(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await start_cluster(stack, 2)

    def fail(sender: Address, data: bytes, now: object) -> None:
        raise ZeroDivisionError

    with monkeypatch.context() as patch:
        patch.setattr(first.replica, "receive", fail)
        await until_async(lambda: first.counters()["internal_errors"] > 0)
    await second.write("a", "v")
    await until_async(lambda: converged(first, second))
    assert "internal-error" in first.logged()


async def test_each_subscriber_gets_a_commit_once_even_if_another_raises(stack: AsyncExitStack) -> None:
    calls: list[str] = []

    def failing(rows: Sequence[RowChange]) -> None:
        if rows:
            calls.append("failing")
            raise RuntimeError("a bug in a subscriber")

    def working(rows: Sequence[RowChange]) -> None:
        if rows:
            calls.append("working")

    node = await start_node(stack, "alone")
    engine = node._require_engine()
    for subscriber in (failing, working, working):
        engine.subscribe_to_commits(subscriber)
    node.begin_write(Write(kv("k"), Value(b"v")), lambda result: calls.append(type(result).__name__))
    await until_async(lambda: "Written" in calls)
    assert calls == ["failing", "working", "Written"]
    assert engine.internal_errors == 1
    engine.internal_errors = 0
