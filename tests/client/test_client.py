"""Client behavior against a real node. Every test runs with ``Client`` and with ``AsyncClient``."""

import asyncio
import inspect
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvgossip
from kvgossip import (
    AsyncClient,
    Conflict,
    Entry,
    RejectedError,
    SettingError,
    TooFewReplicasError,
    Unavailable,
    UnreachableError,
)
from kvgossip.client import listings
from kvgossip.client.async_client import AsyncMv
from kvgossip.client.client import Mv
from kvgossip.client.http.async_pool import CONCURRENT_REQUESTS_MAX
from kvgossip.client.web_session import read_with_token
from tests.api.server import memory_node, serving
from tests.api.stub_server import UNREACHABLE_URL, hang_up, stub_server
from tests.node_fixtures import server_per_test
from tests.service.three_nodes import lose_acknowledgments
from tests.waiting import until


def test_a_value_comes_back_as_it_was_set(kv):
    for value in ("text", b"\x00", {"a": [1, None]}, True):
        assert kv.set("one/a", value).etag
        assert kv.get("one/a") == value
    kv.delete("one/a")
    assert kv.get("one/a") is None
    assert kv.get("one/a", "none") == "none"


@pytest.mark.parametrize("key", ["a b", "é/😀", "..", "a//b", "a%2Fb", "?x#y", "\x00"])
def test_any_text_is_a_key(kv, key):
    kv.set(f"names/{key}", key)
    assert kv.get(f"names/{key}") == key
    assert f"names/{key}" in list(kv.list("names/"))


def test_a_failed_precondition_raises_conflict(kv):
    kv.delete("cas")
    kv.set("cas", 1, if_absent=True)
    with pytest.raises(Conflict) as error:
        kv.set("cas", 2, if_absent=True)
    assert error.value.problem == "precondition-failed"
    entry = kv.get_entry("cas")
    assert isinstance(entry, Entry)
    kv.set("cas", 2, if_match=entry)
    with pytest.raises(Conflict):
        kv.delete("cas", if_match=entry)
    assert kv.get("cas") == 2


def test_if_match_accepts_an_entry_a_write_result_or_none(kv):
    kv.delete("count")
    for _ in range(2):
        entry = kv.get_entry("count")
        written = kv.set("count", entry.value + 1 if entry else 1, if_match=entry)
        with pytest.raises(Conflict):
            kv.set("count", 0, if_match=entry)
    assert kv.get("count") == 2
    with pytest.raises(Conflict):
        kv.delete("count", if_match=None)
    assert not kv.set("count", 3, if_match=written).is_new


def test_a_value_may_expire_and_has_a_type(kv):
    kv.set("expires", "<p>", ttl=60, type="text/html")
    entry = kv.get_entry("expires")
    assert entry.type == "text/html"
    assert 0 < entry.expires_ms / 1_000 - time.time() <= 61


def test_too_few_copies_reports_the_acknowledgment_count(kv, server, monkeypatch):
    assert kv.set("copied", 1, replicas=1).replicas == 1
    lose_acknowledgments(server, monkeypatch)
    with pytest.raises(TooFewReplicasError) as error:
        kv.set("copied", 2, replicas=1)
    assert (error.value.replicas, error.value.members) == (1, 1)
    assert kv.get("copied") == 2, "it is stored"


def test_listings_are_sorted_and_paginated(kv, monkeypatch):
    monkeypatch.setattr(listings, "PAGE_MAX", 2)
    names = [f"many/{number}" for number in range(5)]
    kv.batch().set(names[4], 4).set(names[0], 0).run()
    for number, name in enumerate(names):
        kv.set(name, number)
    assert list(kv.list("many/")) == names
    assert list(kv.items("many/")) == list(zip(names, range(5), strict=True))
    assert kv.count("many/") == 5
    assert kv.delete_prefix("many/") == 5
    assert list(kv.list("many/")) == []
    with pytest.raises(ValueError, match="every key"):
        kv.delete_prefix("")


def test_a_batch_has_a_result_for_each_operation(kv):
    batch = kv.batch()
    batch.set("b/1", "x", ttl=60).get("b/1").get("b/none", 7).set("b/2", b"\xff").get("b/2").delete("b/1")
    first, *found, last = batch.run()
    assert first.is_new
    assert found == ["x", 7, found[2], b"\xff"]
    assert last.etag
    batch.set("k" * 2_000, 1)
    with pytest.raises(RejectedError, match="1024"):
        batch.run()
    assert isinstance(batch.run(raise_errors=False)[-1], RejectedError)


@pytest.mark.slow
def test_a_large_batch_does_not_deadlock(kv):
    """Neither side may wait until the other one has read."""
    batch = kv.batch()
    for number in range(40):
        batch.set(f"large/{number}", b"\xff" * (1 << 18)).get(f"large/{number}")
    assert [len(value) for value in batch.run()[1::2]] == [1 << 18] * 40
    assert kv.delete_prefix("large/") == 40


def test_siblings_are_kept_until_a_write_with_their_context(kv):
    kv.mv.delete("cart")
    kv.mv.set("cart", "milk")
    kv.mv.set("cart", "eggs")
    cart = kv.mv.get("cart")
    assert sorted(cart.values) == ["eggs", "milk"]
    assert [found.values for key, found in kv.mv.items() if key == "cart"] == [cart.values]
    written = kv.mv.set("cart", ["eggs", "milk"], context=cart.context)
    assert kv.mv.get("cart").values == (["eggs", "milk"],)
    kv.mv.delete("cart", context=written.context)
    assert kv.mv.get("cart").values == ()
    assert "cart" not in list(kv.mv.list())


dedicated_node = server_per_test
"""A separate node, for a test that changes the cluster's membership."""


@pytest.mark.slow
def test_read_your_writes_holds_on_every_node(connect, dedicated_node):
    """The session passes between clients, as it does between the processes of a web application."""
    peer = dedicated_node.node.replica.members(dedicated_node.node.now())[0].member.peer
    with serving(memory_node("other", seeds=(peer,))) as other:
        until(lambda: other.node.is_ready and other.node.has_joined, "it has joined")
        clients = [connect(f"http://127.0.0.1:{member.port}") for member in (dedicated_node, other)]
        session = ""
        for number in range(100):
            client = clients[number % 2].resume(session)
            assert client.get("clicks", 0) == number
            client.set("clicks", number + 1)
            session = client.session


@pytest.mark.slow
def test_a_browser_whose_last_write_was_lost_reads_the_surviving_value(server):
    kv = kvgossip.Client(f"http://127.0.0.1:{server.port}")
    kv.set("visitor", 1)
    with serving(memory_node("lost")) as lost:
        browser = kvgossip.Client(f"http://127.0.0.1:{lost.port}")
        browser.set("visitor", 2)
    strict = kvgossip.Client(f"http://127.0.0.1:{server.port}", strict_session=True)
    with pytest.raises(Unavailable) as error:
        strict.resume(browser.session).get("visitor")
    assert kv.resume(browser.session).get("visitor") == 1
    assert error.value.problem == "behind"
    entry, visitor = read_with_token(strict, browser.session, "visitor")
    assert entry.value == 1
    visitor.set("visitor", 3)
    assert read_with_token(kv, visitor.session, "visitor")[0].value == 3


def test_a_malformed_session_token_starts_a_new_session(kv):
    """It may come from the cookie of a browser."""
    kv.set("a", 1)
    for text in ("no token", "line\nbreak", "\u1234", "eyJ2IjoxfQ.Zx.c2ln"):
        assert kv.resume(text).get("a") == 1


def test_a_wrong_url_path_raises_instead_of_reporting_a_missing_key(connect, server):
    wrong = connect(f"http://127.0.0.1:{server.port}/v1")
    with pytest.raises(SettingError, match="remove /v1"):
        wrong.get("a")


@pytest.mark.slow
def test_concurrent_tasks_share_a_bounded_number_of_connections(server):
    connection_count = 0

    async def main():
        nonlocal connection_count
        async with AsyncClient(f"http://127.0.0.1:{server.port}") as kv:
            loop = asyncio.get_running_loop()
            connect = loop.create_connection
            monkey = pytest.MonkeyPatch()

            async def counting_connect(*args, **kwargs):
                nonlocal connection_count
                connection_count += 1
                return await connect(*args, **kwargs)

            with monkey.context() as patched:
                patched.setattr(loop, "create_connection", counting_connect)
                return await asyncio.gather(*[kv.get("none", number) for number in range(300)])

    assert asyncio.run(main()) == list(range(300))
    assert 0 < connection_count <= CONCURRENT_REQUESTS_MAX


def test_a_client_outlives_an_event_loop(server):
    kv = AsyncClient(f"http://127.0.0.1:{server.port}")

    async def get():
        return await kv.get("none", "nothing")

    assert asyncio.run(get()) == asyncio.run(get()) == "nothing"
    asyncio.run(kv.close())


@pytest.mark.slow
def test_threads_share_a_client(server):
    with kvgossip.Client(f"http://127.0.0.1:{server.port}") as kv, ThreadPoolExecutor(8) as threads:

        def count(name):
            for number in range(20):
                kv.set(f"threads/{name}", number)
                assert kv.get(f"threads/{name}") == number
            return True

        assert all(threads.map(count, range(8)))
        (idle,) = kv._pool._idle.values()
        assert 0 < len(idle) <= 8


def test_requests_fail_over_from_an_unreachable_node(connect, server):
    kv = connect([UNREACHABLE_URL, f"http://127.0.0.1:{server.port}"])
    kv.set("next", 1)
    assert kv.get("next") == 1
    with stub_server(hang_up) as broken:
        kv = connect(f"{broken.url},http://127.0.0.1:{server.port}")
        with pytest.raises(UnreachableError) as error:
            kv.set("next", 2)
        assert error.value.maybe_applied
        kv.set("next", 3)
        assert kv.get("next") == 3
        kv = connect(f"{broken.url},http://127.0.0.1:{server.port}")
        kv.set("next", 4, retry=True)
        assert kv.get("next") == 4


def test_settings_come_from_environment_variables(connect, server, monkeypatch, tmp_path):
    monkeypatch.setenv("KVGOSSIP_URL", f"127.0.0.1:{server.port}")
    connect().set("by-variable", 1)
    monkeypatch.setenv("KVGOSSIP_CA_FILE", str(tmp_path / "none.pem"))
    with pytest.raises(SettingError, match="cannot be read"):
        connect().get("by-variable")
    for bad in ("ftp://a", "http://a b", ""):
        with pytest.raises(SettingError):
            connect(bad)
    with pytest.raises(SettingError, match="one word"):
        connect(token="two words")


def test_invalid_keys_and_values_raise_descriptive_errors(kv):
    with pytest.raises(TypeError, match=r"^odd: .*JSON"):
        kv.set("odd", object())
    with pytest.raises(ValueError, match=r"^odd: .*surrogates"):
        kv.set("odd", "\ud800")
    with pytest.raises(ValueError, match="empty"):
        kv.get("")
    with pytest.raises(TypeError, match=r"key .* string.* int"):
        kv.get(1)
    with pytest.raises(RejectedError) as error:
        kv.set("large", b"x" * ((1 << 20) + 1))
    assert (error.value.status, error.value.problem) == (413, "value-too-large")


@pytest.mark.parametrize("kinds", [(kvgossip.Client, kvgossip.AsyncClient), (Mv, AsyncMv)])
def test_both_clients_have_the_same_method_signatures(kinds):
    sync_methods, async_methods = (
        {
            name: [
                (argument.name, argument.default)
                for argument in inspect.signature(method).parameters.values()
            ]
            for name, method in vars(kind).items()
            if inspect.isfunction(method) and not name.startswith("__")
        }
        for kind in kinds
    )
    assert sync_methods == async_methods
    assert all(getattr(kinds[0], name).__doc__ for name in sync_methods if not name.startswith("_"))


def test_every_name_of_the_package_can_be_imported():
    for name in kvgossip.__all__:
        assert getattr(kvgossip, name)
    assert set(kvgossip.__all__) <= set(dir(kvgossip))
    with pytest.raises(AttributeError, match="no attribute 'Cleint'"):
        _ = kvgossip.Cleint
