"""``kvgossip.Node``: the calls of ``AsyncClient``, on a node in the same process."""

import asyncio
import threading
from contextlib import aclosing

import pytest

import kvgossip
from kvgossip import Client, Conflict, Node
from kvgossip.embedded import node
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.runtime.transport import link_opener
from kvgossip.service import version_check
from tests.waiting import until_async


async def test_an_embedded_node_supports_the_client_api():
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
        assert await node.delete_prefix("b", partial_prefix=True) == 1
        assert await node.count() == 0
    for read in (lambda: node.get("a"), lambda: Node().get("a")):
        with pytest.raises(RuntimeError, match="not running"):
            await read()


@pytest.mark.slow
async def test_embedded_nodes_discover_each_other_through_the_default_ports():
    """The first node binds the first port. After it stops, a new node can take over that port."""
    async with (
        Node(node="a", cluster="app", seeds="127.0.0.1") as first,
        Node(node="b", cluster="app", seeds="127.0.0.1") as second,
    ):
        await first.set("flags/a", 1)
        async with second.follow("flags/") as flags:
            await until_async(lambda: flags.get("a") == 1)
        await first.close()
        async with Node(node="c", cluster="app", seeds="127.0.0.1") as third:
            await until_async(lambda: second.members.get("c") == third.members.get("b") == "alive")
            assert await third.get("flags/a") == 1


def test_no_task_or_thread_leaks_even_if_startup_is_canceled(monkeypatch):
    async def main():
        async with Node(node="a", peer_listen="127.0.0.1:0", listen="127.0.0.1:0"):
            pass
        timeout = asyncio.timeout(None)

        async def hang_and_expire(*_):
            timeout.reschedule(0)
            await asyncio.Event().wait()

        monkeypatch.setattr(node, "wait_until", hang_and_expire)
        with pytest.raises(TimeoutError):
            async with timeout, Node(node="b", peer_listen="127.0.0.1:0", listen="127.0.0.1:0"):
                pass
        return asyncio.all_tasks() - {asyncio.current_task()}

    before = set(threading.enumerate())
    assert asyncio.run(main()) == set()
    assert set(threading.enumerate()) <= before


async def test_an_embedded_node_serves_http_clients_if_listen_is_set():
    (address,) = free_addresses(1)
    async with Node(listen=address, peer_listen="127.0.0.1:0") as node:
        client = Client(f"http://{address}")
        await asyncio.to_thread(client.set, "a", 1)
        assert await node.get("a") == 1


def test_a_client_package_from_another_release_is_reported(monkeypatch):
    assert kvgossip.__version__ == version_check.RELEASE
    monkeypatch.setattr(kvgossip, "__version__", "9.0")
    with pytest.raises(ImportError, match=r"kvgossip-client 9.0.*kvgossip 0.*uninstall"):
        Node()


@pytest.mark.slow
async def test_a_node_whose_seed_is_down_raises_instead_of_serving(monkeypatch):
    monkeypatch.setattr(node, "STUCK_S_MAX", 0.0)
    (seed,) = free_addresses(1)
    with pytest.raises(kvgossip.UnreachableError, match=f"no response from {seed}: start a seed"):
        async with Node(peer_listen="127.0.0.1:0", seeds=seed):
            pass


@pytest.mark.slow
async def test_a_default_peer_port_rejects_public_peers(monkeypatch, caplog):
    monkeypatch.setattr(node, "DISCOVERY_PORTS", ())
    monkeypatch.setattr(link_opener, "is_public_address", lambda _: True)
    async with Node(node="a") as first:
        await first.set("private", 1)
        bound = first._node.peer_bound
        assert first._node.settings.peer_address(bound) == str(bound)
        async with Node(node="b", peer_listen="127.0.0.1:0", seeds=str(bound), wait_for_seeds=0) as second:
            assert not second._node.has_joined
            await until_async(lambda: "peer-refused" in caplog.text)


async def test_a_prefix_needs_a_separator_and_a_choice_of_types():
    async with Node(peer_listen="127.0.0.1:0") as node:
        await node.set("u/name", 1)
        await node.mv.set("u/cart", 1)
        await node.sets["u/roles"].add("admin")
        await node.maps["u/profile"].set("email", "x")
        for call in (node.watch, node.follow):
            with pytest.raises(ValueError, match="partial_prefix"):
                call("u")
        async with aclosing(node.watch("u", partial_prefix=True)) as changes:
            assert (await anext(changes)).key == "u/name"
        with pytest.raises(Conflict, match="types="):
            await node.delete_prefix("u/")
        assert [await node.delete_prefix("u/", types="all") for _ in range(2)] == [4, 0]
