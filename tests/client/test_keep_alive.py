"""``keep_alive`` of both clients and of an embedded node. ``test_keeper.py`` covers failures."""

import asyncio
import os
from uuid import uuid4

import pytest

import kvgossip
from kvgossip.client.keep_alive import keeper
from kvgossip.config import KEY_BYTES_MAX
from kvgossip.lab.local_cluster import free_addresses
from tests.api.server import memory_node, serving
from tests.waiting import DEADLINE_S, until, until_async


@pytest.fixture(autouse=True)
def _frequent_renewals(monkeypatch):
    """Renew a TTL of 1,000 s every 10 ms, and let no time limit pass, however slow the test is."""
    monkeypatch.setattr(keeper, "RENEWALS_PER_TTL", 100_000)
    monkeypatch.setattr(keeper, "WITHDRAWAL_S_MAX", DEADLINE_S)
    monkeypatch.setattr(keeper.Keeper, "_long_timeout_s", DEADLINE_S)


@pytest.fixture
def key():
    return f"services/{uuid4()}"


def test_key_is_renewed_without_events_and_deleted_at_the_end(kv, server, key):
    changes = kv.watch(key, partial_prefix=True)
    with kv.keep_alive(key, {"port": 80}, ttl=1_000):
        assert kv.session
        written = next(changes).entry
        assert written.value == {"port": 80}
        until(lambda: kv.get_entry(key).expires_ms > written.expires_ms)
        assert kv.get_entry(key).etag == written.etag
    assert next(changes).entry is None
    assert server.get(f"/v1/kv/{key}").headers["kv-deleted"]


def test_key_is_written_again_and_a_replacement_stays(kv, key):
    with kv.keep_alive(key, "mine", ttl=1_000) as keep_alive:
        kv.delete(key)
        until(lambda: kv.get(key) == "mine")
        kv.set(key, "theirs")
        until(lambda: keep_alive.is_replaced)
    entry = kv.get_entry(key)
    assert (entry.value, entry.expires_ms) == ("theirs", None)


@pytest.fixture
def _no_rounds(monkeypatch):
    monkeypatch.setattr(keeper, "RENEWALS_PER_TTL", 3)
    monkeypatch.setattr(keeper, "RETRY_S_MAX", 1_000)


@pytest.mark.usefixtures("_no_rounds")
@pytest.mark.parametrize(
    ("older", "newer"), [("a", "a"), (80, 80), ({"port": 80}, "b"), (b"\xff", ""), ("", 1)]
)
def test_newest_holder_hands_the_key_back(kv, key, older, newer):
    with kv.keep_alive(key, older, ttl=1_000):
        with kv.keep_alive(key, newer, ttl=1_000):
            assert kv.get(key) == newer
        assert kv.get(key) == older
        assert list(kv.list(key)) == [key]
    assert kv.get(key) is None


@pytest.mark.usefixtures("_no_rounds")
def test_embedded_node_hands_the_key_back():
    async def main():
        async with kvgossip.Node(peer_listen="127.0.0.1:0") as node:
            async with node.keep_alive("k", "older", ttl=1_000):
                async with node.keep_alive("k", "newer", ttl=1_000):
                    assert await node.get("k") == "newer"
                assert await node.get("k") == "older"
            assert await node.get("k") is None

    asyncio.run(main())


def test_longest_key_needs_no_room_for_claims(kv, key):
    key = key.ljust(KEY_BYTES_MAX, "x")
    with kv.keep_alive(key, "a", ttl=1_000), kv.keep_alive(key, "b", ttl=1_000):
        assert kv.get(key) == "b"


def test_wrong_url_is_an_error(connect, server):
    with pytest.raises(kvgossip.UnreachableError):
        connect(free_addresses(1)[0]).keep_alive("k", "v", ttl=30).__enter__()
    with pytest.raises(kvgossip.SettingError):
        connect(f"http://127.0.0.1:{server.port}/wrong").keep_alive("k", "v", ttl=30).__enter__()


@pytest.mark.parametrize(("key", "ttl"), [("k", None), ("k", 0), ("k", "soon"), ("", 30), (b"k", 30)])
def test_bad_arguments_are_rejected_before_entering(kv, key, ttl):
    with pytest.raises((TypeError, ValueError)):
        kv.keep_alive(key, "v", ttl=ttl)


def test_ttl_that_is_too_short_to_renew_is_rejected(kv, key):
    with pytest.raises(ValueError, match="at least 1s"):
        kv.keep_alive(key, "v", ttl=0.999)
    kv.keep_alive(key, "v", ttl=1)


def test_block_cannot_be_entered_twice(kv, key):
    with kv.keep_alive(key, "v", ttl=1_000) as keep_alive, pytest.raises(RuntimeError, match="only once"):
        keep_alive.__enter__()


def test_leaving_without_a_node_warns(connect, caplog):
    with serving(memory_node()) as server:
        keep_alive = connect(f"127.0.0.1:{server.port}").keep_alive("k", "v", ttl=1_000).__enter__()
    keep_alive.close()
    assert "expires within 1000s" in caplog.text


def test_forked_child_leaves_the_key(server, key):
    with kvgossip.Client(f"127.0.0.1:{server.port}") as kv, kv.keep_alive(key, "v", ttl=1_000) as keep_alive:
        if (pid := os.fork()) == 0:
            try:
                keep_alive.close()
            finally:
                os._exit(0)
        os.waitpid(pid, 0)
        assert kv.get(key) == "v"


def test_canceled_task_deletes_its_key(server, key):
    async def main():
        async def serve():
            async with kv.keep_alive(key, "v", ttl=1_000):
                is_entered.set()
                await asyncio.Event().wait()

        async with kvgossip.AsyncClient(f"127.0.0.1:{server.port}") as kv:
            is_entered, task = asyncio.Event(), asyncio.create_task(serve())
            await is_entered.wait()
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled()
            assert await kv.get(key) is None

    asyncio.run(main())


def test_embedded_node_keeps_a_key_alive():
    async def main():
        async with kvgossip.Node(peer_listen="127.0.0.1:0") as node:
            async with node.keep_alive("k", "mine", ttl=1_000):
                assert await node.get("k") == "mine"
            assert await node.get("k") is None
            async with node.keep_alive("k", "mine", ttl=1_000) as keep_alive:
                await node.delete("k")
                async for _, entry in node.watch("k", partial_prefix=True):
                    if entry is not None:
                        break
                await node.set("k", "theirs")
                await until_async(lambda: keep_alive.is_replaced)
            assert await node.get("k") == "theirs"

    asyncio.run(main())
