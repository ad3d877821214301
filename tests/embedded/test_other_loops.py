"""A call to an embedded node from another event loop completes, or raises an error that names the loop."""

import asyncio
import threading
from contextlib import aclosing, contextmanager

import pytest

from kvgossip import Node, UnreachableError
from kvgossip.embedded import node_loop
from tests.waiting import DEADLINE_S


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
        with pytest.raises(RuntimeError, match="the node is not running"):
            await node.set("b", 3)

    with running(home):
        run(main())


def test_reads_need_no_response_from_the_loop_of_the_node(node, stall):
    async def main():
        assert await node.get("flags/a") == await node.get("flags/a", max_staleness=5) == 1
        assert await node.delete_prefix("none/") == 0
        assert [key async for key in node.list()] == ["flags/a"]
        assert (await node.batch().get("flags/a").run())[0] == 1
        async with node.follow("flags/") as flags:
            assert dict(flags) == {"a": 1}

    run(main())


@pytest.mark.parametrize(
    "call",
    [
        lambda node: node.set("b", 2),
        lambda node: node.batch().get("b").set("b", 2).run(),
        lambda node: node.keep_alive("b", 2, ttl=60).__aenter__(),
        lambda node: node.close(),
        lambda node: node.get("b", replicas="all"),
        lambda node: node.delete_prefix("flags/"),
    ],
    ids=["set", "batch", "keep_alive", "close", "replicas", "delete_prefix"],
)
def test_a_call_that_needs_a_stalled_loop_raises(node, stall, short_timeouts, call):
    with pytest.raises(UnreachableError, match=f"the event loop that started this node is {stall}") as caught:
        run(call(node))
    assert not caught.value.maybe_applied


def test_a_refused_write_is_not_applied_when_the_loop_resumes(home, node, short_timeouts):
    with pytest.raises(RuntimeError, match="event loop"):
        run(node.set("b", 2))
    assert home.run_until_complete(node.set("b", 3, if_absent=True)).is_new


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


def test_a_watch_raises_at_a_stalled_loop_but_a_follower_keeps_its_values(node, stall, short_timeouts):
    async def main():
        async with node.follow("flags/") as flags:
            for _ in range(2):  # outlasts the follower's own timeout
                with pytest.raises(RuntimeError, match=f"started this node is {stall}"):
                    await anext(node.watch("flags/", only_new=True))
            assert flags["a"] == 1

    run(main())
