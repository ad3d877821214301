"""``kvgossip.Node``: the calls of ``AsyncClient``, on a node in the same process."""

import asyncio
import threading

import pytest

import kvgossip
from kvgossip import Client, Conflict, Node
from kvgossip.cli.local_cluster import free_addresses
from kvgossip.embedded import node as embedded
from kvgossip.service import version_check as release
from tests.runtime.peers import until


def test_it_has_the_calls_of_the_client():
    async def main():
        async with Node(node="a", peer_listen="127.0.0.1:0") as node:
            written = await node.set("a", {"b": 1}, ttl=60)
            assert written.is_new
            assert await node.get("a") == {"b": 1}
            assert (await node.get_entry("a")).expires_ms
            with pytest.raises(Conflict):
                await node.set("a", 2, if_absent=True)
            assert await node.batch().set("b", "x" * 100_000).get("b").delete("a").run()
            assert [key async for key in node.list()] == ["b"]
            assert [key async for key, _ in node.items("b")] == ["b"]
            await node.mv.set("m", 1)
            assert (await node.mv.get("m")).values == (1,)
            assert await node.delete_prefix("b") == 1
            assert await node.count() == 0
        for ask in (lambda: node.get("a"), lambda: Node().get("a")):
            with pytest.raises(RuntimeError, match="not running"):
                await ask()

    asyncio.run(main())


@pytest.mark.long
def test_the_processes_of_a_service_find_each_other_by_the_usual_port():
    """Whoever comes first has it, and the others find that one. It may go, and another one take its place."""

    async def main():
        async with Node(node="a", seeds="127.0.0.1") as one, Node(node="b", seeds="127.0.0.1") as other:
            await one.set("flags/a", 1)
            async with other.follow("flags/") as flags:
                await until(lambda: flags.get("a") == 1)
            await one.close()
            async with Node(node="c", seeds="127.0.0.1") as third:
                await until(lambda: other.members.get("c") == third.members.get("b") == "alive")
                assert await third.get("flags/a") == 1

    asyncio.run(main())


def test_nothing_of_it_is_left_also_if_its_start_was_broken_off(monkeypatch):
    async def main():
        async with Node(node="a", peer_listen="127.0.0.1:0", listen="127.0.0.1:0"):
            pass
        monkeypatch.setattr(embedded, "wait_until_ready", lambda _: asyncio.Event().wait())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5), Node(node="b", peer_listen="127.0.0.1:0", listen="127.0.0.1:0"):
                pass
        return asyncio.all_tasks() - {asyncio.current_task()}

    before = set(threading.enumerate())
    assert asyncio.run(main()) == set()
    assert set(threading.enumerate()) <= before


def test_clients_reach_it_if_it_listens_for_them():
    async def main():
        (place,) = free_addresses(1)
        async with Node(listen=place, peer_listen="127.0.0.1:0") as node:
            client = Client(f"http://{place}")
            await asyncio.to_thread(client.set, "a", 1)
            assert await node.get("a") == 1

    asyncio.run(main())


def test_a_client_of_another_release_beside_it_is_named(monkeypatch):
    assert kvgossip.__version__ == release.RELEASE
    monkeypatch.setattr(kvgossip, "__version__", "9.0")
    with pytest.raises(ImportError, match=r"kvgossip-client 9.0 was installed over kvgossip 0.*uninstall"):
        Node()
