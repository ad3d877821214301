"""A followed mapping can be iterated while it changes, and an asynchronous one can be entered again."""

import asyncio

import pytest

from kvgossip import AsyncClient, Client, UnreachableError
from tests.api.server import memory_node, serving, url_of
from tests.api.stub_server import UNREACHABLE_URL
from tests.waiting import until, until_async


@pytest.fixture
def writer(server):
    with Client(url_of(server)) as kv:
        kv.delete_prefix("web/")
        kv.batch().set("web/a", 1).set("web/b", 2).run()
        yield kv


def enter(mapping):
    async def main():
        async with mapping:
            return dict(mapping)

    return asyncio.run(main())


def test_a_loop_sees_a_snapshot_and_a_view_stays_live(writer):
    with writer.follow("web/") as web:
        views = web.keys(), web.items(), web.values()
        loops = [iter(view) for view in views]
        assert [next(loop) for loop in loops] == ["a", ("a", 1), 1]
        writer.batch().delete("web/b").set("web/c", 3).run()
        until(lambda: set(web) == {"a", "c"})
        assert [list(loop) for loop in loops] == [["b"], [("b", 2)], [2]]
        assert [list(view) for view in views] == [["a", "c"], [("a", 1), ("c", 3)], [1, 3]]
        assert views[1] & {("c", 3), ("b", 2)} == {("c", 3)}


def test_a_search_of_the_values_survives_a_delete(writer):
    class Deleter:
        def __eq__(self, value):
            writer.delete("web/b")
            until(lambda: "b" not in web)
            return value == 2

        __hash__ = None

    with writer.follow("web/") as web:
        assert Deleter() in web.values()


def test_a_copy_is_an_independent_dict(writer):
    with writer.follow("web/") as web:
        copied = web.copy()
        writer.delete("web/b")
        until(lambda: "b" not in web)
        assert (type(copied), copied) == (dict, {"a": 1, "b": 2})


def test_a_second_block_waits_for_the_keys_and_reports_them(server, writer):
    reported = []
    web = AsyncClient(url_of(server)).follow("web/", on_change=lambda *change: reported.append(change))
    assert enter(web) == {"a": 1, "b": 2}
    writer.batch().delete("web/b").set("web/c", 3).run()
    reported.clear()
    assert enter(web) == {"a": 1, "c": 3}
    assert reported == [("a", 1), ("c", 3), ("b", None)]


def test_overlapping_blocks_share_one_task_until_the_last_ends(server, writer):
    web = AsyncClient(url_of(server)).follow("web/")

    async def read():
        async with web:
            return web.copy()

    async def main():
        assert await asyncio.gather(read(), read()) == [{"a": 1, "b": 2}] * 2
        async with web:
            await read()
            with pytest.raises(RuntimeError, match="another event loop"):
                await asyncio.to_thread(enter, web)
            writer.set("web/c", 3)
            await until_async(lambda: "c" in web)
        await until_async(lambda: len(asyncio.all_tasks()) == 1)

    asyncio.run(main())


def test_a_block_that_is_canceled_while_it_waits_leaves_no_task():
    async def main():
        entering = asyncio.create_task(AsyncClient(UNREACHABLE_URL).follow(wait=None).__aenter__())
        await until_async(lambda: len(asyncio.all_tasks()) > 2)
        entering.cancel()
        await until_async(lambda: len(asyncio.all_tasks()) == 1)

    asyncio.run(main())


def test_a_second_block_that_does_not_wait_starts_empty(server, writer):
    web = AsyncClient(url_of(server)).follow("web/", wait=0)

    async def fill():
        async with web:
            await until_async(lambda: len(web) == 2)

    asyncio.run(fill())
    assert enter(web) == {}


def test_a_second_block_needs_a_node_or_a_cache_file(tmp_path):
    with serving(memory_node()) as server, Client(url_of(server)) as writer:
        writer.set("web/a", 1)
        kv = AsyncClient(url_of(server))
        plain, cached = kv.follow("web/"), kv.follow("web/", cache_file=tmp_path / "web.json")
        assert enter(plain) == enter(cached) == {"a": 1}
    assert enter(cached) == {"a": 1}
    (tmp_path / "web.json").unlink()
    for mapping in plain, cached:
        mapping._wait_s = 0.1
        with pytest.raises(UnreachableError):
            enter(mapping)
