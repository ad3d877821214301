"""Reads and deletes with ``replicas`` on an embedded node."""

import asyncio

import pytest

from kvgossip import Node, TooFewReplicasError, Unavailable
from kvgossip.replica.interface.status import ReadQuorumReport
from tests.api.server import memory_node, serving
from tests.service.three_nodes import peer_address
from tests.waiting import until_async


@pytest.mark.slow
def test_reads_and_deletes_involve_the_other_node():
    async def main(server):
        async with Node(node="e", peer_listen="127.0.0.1:0", seeds=peer_address(server)) as node:
            await until_async(lambda: node.members.get("n1") == "alive")
            both = node.with_replicas(2, max_wait=30)
            for number in range(20):
                server.put("/v1/kv/k", b"%d" % number)
                assert await both.get("k") == b"%d" % number
                server.put(f"/v1/set/s?member={number}", b"")
                await both.sets["s"].discard(str(number))
                assert server.get(f"/v1/set/s?member={number}").status == 404
            server.put("/v1/map/m?field=f", b"1")
            await both.maps.delete("m")
            assert server.get("/v1/map/m?field=f").status == 404
            assert (await both.batch().delete("k").get("k", 0).run())[1] == 0
            assert server.get("/v1/kv/k").status == 404

    with serving(memory_node()) as server:
        asyncio.run(main(server))


async def test_a_missed_goal_raises_as_it_does_in_a_client():
    async with Node(node="e", peer_listen="127.0.0.1:0") as node:
        both = node.with_replicas(2)
        await node.set("k", 1)
        for read in (
            lambda: node.get("k", replicas=2),
            lambda: both.get("k"),
            lambda: both.count(),
            lambda: both.sets["s"].has("m"),
            lambda: both.batch().get("k").run(),
            lambda: both.history.versions("k"),
        ):
            with pytest.raises(Unavailable) as caught:
                await read()
            assert (caught.value.status, caught.value.problem) == (503, "too-few-replicas")
        assert await node.get("k", replicas="majority") == 1
        for write in (
            lambda: both.sets["s"].discard("m"),
            lambda: both.batch().set("k", 2).run(),
            lambda: both.delete_prefix("k", partial_prefix=True),
        ):
            with pytest.raises(Unavailable, match="nothing was stored"):
                await write()
        assert await node.get("k") == 1


@pytest.mark.parametrize("is_batch", [False, True])
async def test_a_write_fails_if_the_node_stops_during_its_wait(monkeypatch, is_batch):
    async with Node(node="e", peer_listen="127.0.0.1:0") as node:
        find_copies, held = node._node.begin_find_copies, []
        monkeypatch.setattr(node._node, "begin_find_copies", lambda *query: held.append(query))
        view = node.with_replicas("majority", max_wait=30)
        write = asyncio.ensure_future(view.batch().set("k", 1).run() if is_batch else view.set("k", 1))
        await until_async(lambda: held)
    find_copies(*held[0])
    with pytest.raises(TooFewReplicasError, match="stopped during"):
        await asyncio.wait_for(write, 60)


async def test_a_rejection_says_that_the_node_has_not_caught_up(monkeypatch):
    async def catch_up_with(goal, **options):
        return ReadQuorumReport(False, 3, 2, 1, 1, ("b", "c"))

    async with Node(node="e", peer_listen="127.0.0.1:0") as node:
        view = node.with_replicas("majority")
        assert await view.touch("k", 60) is False
        monkeypatch.setattr(node._node, "catch_up_with", catch_up_with)
        with pytest.raises(Unavailable, match="nothing was stored"):
            await view.touch("k", 60)
        with pytest.raises(Unavailable, match="nothing was stored"):
            await view.set("k", 1, if_match='"old"')
