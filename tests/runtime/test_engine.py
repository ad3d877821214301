"""The engine: writes share commits, no commit is too large, and a loop that was held reads before it acts."""

import asyncio
import io
import socket
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import cast

import pytest

from kvgossip.errors import KvGossipError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Effect, Now
from kvgossip.node.interface.results import Outcomes, Refusal, Refused, Result, Written
from kvgossip.node.replica import Replica
from kvgossip.node.write_path.operations import Write
from kvgossip.runtime import engine as engine_module
from kvgossip.runtime.disk import commit_delay
from kvgossip.runtime.engine import HELD_S, WRITES_WAITING_MAX, Engine
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.read_cache import ReadCache
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.telemetry.metrics import Measures
from kvgossip.store.interface import Batch
from kvgossip.store.memory import MemoryStore
from tests.runtime.nodes import QUICK, Loopback, cluster, kv, started
from tests.runtime.peers import until


class Listener:
    """What the engine needs of a replica, with one deadline; it writes down what comes in which order."""

    clock_correction_ms = 0
    is_incomplete = False

    def __init__(self, due_ms: int) -> None:
        self.heard: list[str] = []
        self._due_ms = due_ms

    def next_deadline_ms(self) -> int | None:
        return None if "timer" in self.heard else self._due_ms

    def take_effects(self, *, may_commit: bool) -> list[Effect]:
        return []

    def receive(self, sender: Address, data: bytes, now: Now) -> None:
        self.heard.append(data.decode())

    def handle_late(self, now: Now) -> None:
        self.heard.append("late")

    def handle_timer(self, now: Now) -> None:
        self.heard.append("timer")


@pytest.mark.parametrize("run", [run, asyncio.run])
@pytest.mark.parametrize(
    ("due_s", "held_s", "heard"),
    [
        (0.02, 3 * HELD_S, ["late", "frame", "timer"]),
        (0.02, 0.0, ["timer"]),
        (-1_000.0, 0.0, ["timer"]),  # what was due long ago when it was planned is not late
    ],
)
def test_what_came_while_the_loop_was_held_is_read_before_the_timer_is_told(
    monkeypatch: pytest.MonkeyPatch,
    run: Callable[[Coroutine[None, None, None]], None],
    due_s: float,
    held_s: float,
    heard: list[str],
) -> None:
    if not held_s:  # a busy machine must not look like a held loop
        monkeypatch.setattr(engine_module, "HELD_S", 10.0)

    async def main() -> None:
        replica = Listener(due_ms=int((time.monotonic() + due_s) * 1_000))
        engine = Engine(
            cast(Replica, replica),
            MemoryStore(0),
            Log(node="n1", cluster="test", stream=io.StringIO()),
            None,
            Measures(),
            lambda event: None,
            gathered_bytes_max=1,
            read_cache=ReadCache(1),
        )
        near, far = socket.socketpair()

        def read() -> None:  # a WebSocket's reader is woken by what the loop has read, one turn later
            time.sleep(0.02)  # it is not alone
            engine._loop.call_soon(engine.receive, Address("peer"), near.recv(100))

        with near, far:
            engine._loop.add_reader(near, read)
            engine._set_timer()
            if held_s:
                time.sleep(held_s)
                far.send(b"frame")
            await until(lambda: "timer" in replica.heard)
            engine._loop.remove_reader(near)
        assert replica.heard == heard
        await engine.stop(1.0)

    run(main())


def test_no_input_reaches_the_replica_while_the_store_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        replica, store, may_end = Listener(due_ms=0), MemoryStore(0), threading.Event()
        log = Log(node="n1", cluster="test", stream=io.StringIO())
        engine = Engine(
            cast(Replica, replica),
            store,
            log,
            None,
            Measures(),
            print,
            gathered_bytes_max=1,
            read_cache=ReadCache(1),
        )

        def while_closing() -> None:
            engine.receive(Address("peer"), b"frame")
            engine._pump()
            timers.append(engine._timer)
            may_end.set()

        def close() -> None:
            engine._loop.call_soon_threadsafe(while_closing)
            may_end.wait()

        timers: list[asyncio.Handle | None] = []
        monkeypatch.setattr(store, "close", close)
        assert await engine.stop(60.0)
        assert (replica.heard, timers) == ([], [None])

    run(main())


def commit_sizes(node: Loopback, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many rows each commit from now on has."""
    sizes: list[int] = []
    write = node._store.write

    def counted(batch: Batch) -> None:
        sizes.append(len(batch.changes))
        write(batch)

    monkeypatch.setattr(node._store, "write", counted)
    return sizes


def test_writes_of_one_turn_share_a_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("alone")
            await started(stack, node)
            sizes = commit_sizes(node, monkeypatch)
            await asyncio.gather(*(node.write(f"k{number}", "v") for number in range(200)))
            assert sum(sizes) == 200
            assert len(sizes) <= 3

    run(main())


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_clients_that_write_again_at_once_do_not_take_turns_on_the_disk(
    monkeypatch: pytest.MonkeyPatch, run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    """Ten clients begin while the commit of ten others is in flight. From then on all share each commit."""
    monkeypatch.setattr(commit_delay, "DELAY_S_MAX", 60.0)  # a busy machine must not end the wait

    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("alone")
            await started(stack, node)
            sizes = commit_sizes(node, monkeypatch)
            write, gate = node._store.write, threading.Event()
            monkeypatch.setattr(node._store, "write", lambda batch: gate.wait(60) and write(batch))
            engine, told = node._running(), []

            def put(key: str, count: int) -> None:
                def reply(result: Result | KvGossipError) -> None:
                    told.append(result)
                    if count > 1:
                        put(key, count - 1)

                node.begin_put(kv(key), Value(b"v"), reply)

            gate.set()
            await until(lambda: engine.is_quiet)
            gate.clear()
            for number in range(10):
                put(f"first {number}", 6)
            await until(lambda: engine._commits_in_flight > 0)
            for number in range(10):
                put(f"later {number}", 5)
            gate.set()
            await until(lambda: len(told) == 110)
            assert all(isinstance(result, Written) for result in told)
            rows = [size for size in sizes if size]
            assert rows == [10, 20, 20, 20, 20, 20]

    run(main())


def test_the_turns_of_a_wait_stage_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or each would take so long that the next write has come, and a steady flow would wait for the limit."""
    monkeypatch.setattr(commit_delay, "DELAY_S_MAX", 60.0)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("alone")
            await started(stack, node)
            await until(lambda: node._running().is_quiet)
            write, staged, told = node.replica.write, [], []
            monkeypatch.setattr(
                node.replica, "write", lambda writes, now: staged.append(len(writes)) or write(writes, now)
            )

            def put_one_a_turn(count: int) -> None:
                if count > 1:
                    asyncio.get_running_loop().call_soon(put_one_a_turn, count - 1)
                node.begin_put(kv(f"later {count}"), Value(b"v"), told.append)

            first = [Write(kv(f"{number}"), Value(b"v")) for number in range(10)]
            node.begin_writes(first, lambda _: put_one_a_turn(6))
            await until(lambda: len(told) == 6)
            assert staged == [10, 6]

    run(main())


def test_of_very_many_writes_some_wait_and_no_commit_takes_them_all(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or the end of one commit holds the loop for as long as all of them take."""

    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("alone")
            await started(stack, node)
            sizes = commit_sizes(node, monkeypatch)
            told: list[Result | KvGossipError] = []
            for run_number in range(30):
                writes = [Write(kv(f"{run_number} {number}"), Value(b"v")) for number in range(64)]
                node.begin_writes(writes, told.append)
            singles = asyncio.gather(*(node.write(f"single {number}", "v") for number in range(100)))
            assert len({written.dot for written in await singles}) == 100
            assert sum(sizes) == 30 * 64 + 100
            assert max(sizes) < WRITES_WAITING_MAX + 64
            outcomes = [of_each for told_one in told for of_each in cast(Outcomes, told_one).of_each]
            assert len(outcomes) == 30 * 64
            assert all(isinstance(outcome, Written) for outcome in outcomes)

    run(main())


def test_a_disk_that_hangs_refuses_what_nobody_has_room_for(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("alone", tuning=replace(QUICK, staged_bytes_max=1 << 20))
            await started(stack, node)
            gate = threading.Event()
            write = node._store.write

            def hung(batch: Batch) -> None:
                gate.wait()
                write(batch)

            monkeypatch.setattr(node._store, "write", hung)
            told: list[Result | KvGossipError] = []
            for number in range(10_000):
                node.begin_put(kv(f"k{number}"), Value(bytes(1_000)), told.append)
                if number % 100 == 0:
                    await asyncio.sleep(0)
            refused = len(told)
            assert all(isinstance(t, Refused) and t.reason is Refusal.OVERLOADED for t in told)
            assert 10_000 - refused <= 2_300, "what waits to be staged, and what is staged"
            gate.set()
            await until(lambda: len(told) == 10_000)
            assert sum(isinstance(one, Written) for one in told) == 10_000 - refused
            await node.write("later", "goes on")

    run(main())


def test_what_waits_for_rest_is_called_between_two_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("alone")
            await started(stack, node)
            begun, gate = threading.Event(), threading.Event()
            write = node._store.write

            def held(batch: Batch) -> None:
                if batch.changes:
                    begun.set()
                    gate.wait(10)
                write(batch)

            monkeypatch.setattr(node._store, "write", held)
            seen: list[list[str]] = []

            def look() -> None:
                seen.append([name for name in ("first", "second") if node.read(name) is not None])

            first = asyncio.create_task(node.write("first", "v"))
            await until(begun.is_set)
            second = asyncio.create_task(node.write("second", "v"))
            engine = node._running()
            engine.call_at_rest(look)
            await asyncio.sleep(0.05)
            assert not seen
            gate.set()
            await asyncio.gather(first, second)
            assert seen == [["first"]]
            await until(lambda: not engine._commits_in_flight)
            engine.call_at_rest(look)
            assert seen == [["first"], ["first", "second"]]

    run(main())


def test_an_input_that_fails_is_counted_and_the_node_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two = await cluster(stack, 2)

            def fail(sender: Address, data: bytes, now: object) -> None:
                raise ZeroDivisionError

            with monkeypatch.context() as patch:
                patch.setattr(one.replica, "receive", fail)
                await until(lambda: one.counters()["internal_errors"] > 0)
            await two.write("a", "v")
            await until(lambda: one.root == two.root)
            assert "internal-error" in one.logged()

    run(main())
