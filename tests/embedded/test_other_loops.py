"""A call to an embedded node from another event loop completes, or raises an error that names the loop."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, aclosing, contextmanager

import pytest

from kvgossip import Node, UnreachableError
from kvgossip.embedded import node_loop
from kvgossip.service import operations, ranges
from kvgossip.service.caller import Caller
from kvgossip.service.watch import Watcher
from tests.suites import cases
from tests.waiting import DEADLINE_S, until_async


def run(coroutine):
    """Run a coroutine in a new loop. Its only timer is the deadline, so no other one can wake it."""

    async def main():
        async with asyncio.timeout(DEADLINE_S):
            return await coroutine

    return asyncio.run(main())


@pytest.fixture
def home():
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


@pytest.fixture
def node(home):
    node = home.run_until_complete(Node(peer_listen="127.0.0.1:0").__aenter__())
    home.run_until_complete(node.set("flags/a", 1))
    yield node
    home.run_until_complete(node.close())


@contextmanager
def running(loop):
    thread, has_started = threading.Thread(target=loop.run_forever), threading.Event()
    loop.call_soon(has_started.set)
    thread.start()
    try:
        assert has_started.wait(DEADLINE_S)
        yield
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(DEADLINE_S)


@pytest.fixture(params=["not running", "blocked"])
def stall(request, home, node):
    """Keep the node's loop from responding, and return the words by which an error describes that."""
    if request.param == "not running":
        yield request.param
        return
    is_released = threading.Event()
    with running(home):
        home.call_soon_threadsafe(is_released.wait)
        yield request.param
        is_released.set()


@pytest.fixture
def short_timeouts(monkeypatch):
    monkeypatch.setattr(node_loop, "TIMEOUT_S", 0.1)
    monkeypatch.setattr(node_loop, "START_TIMEOUT_S", 0.1)


def test_calls_complete_while_the_loop_of_the_node_runs(home, node):
    async def main():
        assert (await node.set("b", 2)).is_new
        assert (await node.batch().set("c", 3).get("b").run())[1] == 2
        assert await node.with_replicas("all").get("c") == 3
        async with node.keep_alive("alive", 1, ttl=60):
            assert await node.get("alive") == 1
        async with aclosing(node.watch("flags/")) as changes:
            assert (await anext(changes)).key == "flags/a"
            home.call_soon_threadsafe(home.create_task, node.set("flags/b", 2))
            assert (await anext(changes)).key == "flags/b"
        assert await node.delete_prefix("flags/") == 2
        await node.close()
        with pytest.raises(RuntimeError, match="not running"):
            await node.set("b", 3)

    with running(home):
        run(main())


def test_only_the_loop_of_the_node_touches_its_state(home, node, monkeypatch):
    loops = {}

    def record(owner, name):
        original = getattr(owner, name)

        def recording(*args, **kwargs):
            loops.setdefault(name, set()).add(asyncio.get_running_loop())
            return original(*args, **kwargs)

        monkeypatch.setattr(owner, name, recording)

    methods = {
        operations: ["read"],
        ranges: ["count", "read_page"],
        Watcher: ["__init__", "next_events_or_heartbeat", "close"],
        Caller: ["token"],
        Node: ["_new_caller"],
        type(node._node.replica): ["members"],
    }
    for owner, names in methods.items():
        for name in names:
            record(owner, name)

    async def main():
        assert await node.get("flags/a") == await node.get("flags/a", max_staleness=5) == 1
        assert await node.count() == await node.resume(node.session).count() == 1
        assert [key async for key in node.list()] == ["flags/a"]
        assert (await node.batch().get("flags/a").run())[0] == 1
        assert list(node.members.values()) == ["alive"]
        async with node.follow("flags/") as flags:
            await node.set("flags/b", 2)
            await until_async(lambda: flags.copy() == {"a": 1, "b": 2})
        await until_async(lambda: "close" in loops)

    home.set_debug(True)  # rejects a wake-up from another thread
    with running(home):
        run(main())
    assert loops == {name: {home} for names in methods.values() for name in names}


def test_properties_work_between_two_runs_of_the_loop_but_only_in_its_thread(node, short_timeouts):
    assert node.resume(node.session).members
    with ThreadPoolExecutor(1) as thread, pytest.raises(UnreachableError, match="not running"):
        thread.submit(lambda: node.members).result()


def test_a_running_node_cannot_be_entered_again(home, node):
    with pytest.raises(RuntimeError, match="already running"):
        home.run_until_complete(node.__aenter__())


@cases(
    "call",
    [
        lambda node: node.set("b", 2),
        lambda node: node.batch().get("b").set("b", 2).run(),
        lambda node: node.keep_alive("b", 2, ttl=60).__aenter__(),
        lambda node: node.close(),
        lambda node: node.get("b", replicas="all"),
        lambda node: node.delete_prefix("flags/"),
        lambda node: node.get("flags/a"),
        lambda node: node.count(),
    ],
    ids=["set", "batch", "keep_alive", "close", "replicas", "delete_prefix", "get", "count"],
    quick=2,
)
def test_a_call_that_needs_a_stalled_loop_raises(node, stall, short_timeouts, call):
    with pytest.raises(UnreachableError, match=f"this node is {stall}") as caught:
        run(call(node))
    assert not caught.value.maybe_applied


def test_a_refused_write_is_not_applied_when_the_loop_resumes(home, node, short_timeouts):
    with pytest.raises(RuntimeError, match="event loop"):
        run(node.set("b", 2))
    assert home.run_until_complete(node.set("b", 3, if_absent=True)).is_new


@pytest.mark.slow
def test_a_write_raises_if_the_loop_stops_in_the_middle(home, node, monkeypatch):
    async def stop_the_loop(*_):
        home.stop()
        await asyncio.Event().wait()

    monkeypatch.setattr(node_loop, "TIMEOUT_S", 2)
    monkeypatch.setattr("kvgossip.embedded.node.execute", stop_the_loop)
    with running(home), pytest.raises(UnreachableError, match="event loop") as caught:
        run(node.set("b", 2))
    assert caught.value.maybe_applied
    home.run_forever()  # consumes the request to stop that ``running`` has left


def test_a_watch_raises_at_a_stalled_loop(node, stall, short_timeouts):
    with pytest.raises(RuntimeError, match=f"this node is {stall}"):
        run(anext(node.watch("flags/")))


def test_a_follower_keeps_its_values_while_the_loop_is_stalled_and_then_resumes(home, node, monkeypatch):
    async def main():
        async with AsyncExitStack() as stack:
            with running(home):
                flags = await stack.enter_async_context(node.follow("flags/"))
            monkeypatch.setattr(node_loop, "START_TIMEOUT_S", 0.1)
            with monkeypatch.context() as patch:
                patch.setattr(node_loop, "TIMEOUT_S", 0.1)
                with running(home):  # ends the wait that began with the longer timeout
                    home.call_soon_threadsafe(home.create_task, node.set("flags/a", 2))
                    await until_async(lambda: flags["a"] == 2)
                await until_async(lambda: flags._last_error is not None)
            assert flags["a"] == 2
            with running(home):
                await node.set("flags/a", 3)
                await until_async(lambda: flags["a"] == 3)

    run(main())
