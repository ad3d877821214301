"""What the clients do at a real node. Every test runs with ``Client`` and with ``AsyncClient``."""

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
    NotReached,
    Refused,
    SettingError,
    TooFewCopies,
    Unavailable,
)
from kvgossip.client import listings
from kvgossip.client.async_client import AsyncMv
from kvgossip.client.client import Mv
from kvgossip.client.http.async_pool import REQUESTS_MAX
from kvgossip.client.web_session import read_for
from tests.api.server import memory_node, serving
from tests.cli.test_several_nodes import NOBODY, hang_up, server
from tests.faults.calls import until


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


def test_conditions_say_that_somebody_was_quicker(kv):
    kv.delete("cas")
    kv.set("cas", 1, if_absent=True)
    with pytest.raises(Conflict) as error:
        kv.set("cas", 2, if_absent=True)
    assert error.value.problem == "precondition-failed"
    seen = kv.get_entry("cas")
    assert isinstance(seen, Entry)
    kv.set("cas", 2, if_match=seen)
    with pytest.raises(Conflict):
        kv.delete("cas", if_match=seen)
    assert kv.get("cas") == 2


def test_what_was_read_is_the_condition_also_if_it_was_nothing(kv):
    kv.delete("count")
    for _ in range(2):
        seen = kv.get_entry("count")
        written = kv.set("count", seen.value + 1 if seen else 1, if_match=seen)
        with pytest.raises(Conflict):
            kv.set("count", 0, if_match=seen)
    assert kv.get("count") == 2
    with pytest.raises(Conflict):
        kv.delete("count", if_match=None)
    assert not kv.set("count", 3, if_match=written).is_new


def test_a_value_may_expire_and_has_a_type(kv):
    kv.set("expires", "<p>", ttl=60, type="text/html")
    entry = kv.get_entry("expires")
    assert entry.type == "text/html"
    assert 0 < entry.expires_ms / 1_000 - time.time() <= 61


def test_copies_that_are_not_there_are_an_error_that_says_how_many_are(kv):
    assert kv.set("copied", 1, copies=1).copies == 1
    with pytest.raises(TooFewCopies) as error:
        kv.set("copied", 2, copies=2)
    assert (error.value.copies, error.value.members) == (1, 1)
    assert kv.get("copied") == 2, "it is stored"


def test_many_keys_come_in_order_page_by_page(kv, monkeypatch):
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
    with pytest.raises(Refused, match="1024"):
        batch.run()
    assert isinstance(batch.run(raise_errors=False)[-1], Refused)


@pytest.mark.long
def test_a_large_batch_needs_no_patience(kv):
    """Neither side may wait until the other one has read."""
    batch = kv.batch()
    for number in range(40):
        batch.set(f"large/{number}", b"\xff" * (1 << 18)).get(f"large/{number}")
    assert [len(value) for value in batch.run()[1::2]] == [1 << 18] * 40
    assert kv.delete_prefix("large/") == 40


def test_concurrent_values_stay_until_somebody_has_seen_them(kv):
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


@pytest.fixture
def own_node():
    """A node that no other test uses, for one that gives it a member."""
    with serving(memory_node()) as served:
        yield served


@pytest.mark.long
def test_own_writes_are_read_at_every_node(connect, own_node):
    """Also by another client that is given the session, as the processes of a web application do."""
    peer = own_node.node.replica.members(own_node.node.now())[0].member.peer
    with serving(memory_node("other", seeds=(peer,))) as other:
        until(lambda: other.node.is_ready and other.node.has_joined, "it has joined")
        clients = [connect(f"http://127.0.0.1:{one.port}") for one in (own_node, other)]
        session = ""
        for number in range(100):
            client = clients[number % 2].resume(session)
            assert client.get("clicks", 0) == number
            client.set("clicks", number + 1)
            session = client.session


@pytest.mark.long
def test_a_browser_whose_last_write_was_lost_sees_what_is_left(served):
    kv = kvgossip.Client(f"http://127.0.0.1:{served.port}")
    kv.set("visitor", 1)
    with serving(memory_node("lost")) as lost:
        browser = kvgossip.Client(f"http://127.0.0.1:{lost.port}")
        browser.set("visitor", 2)
    strict = kvgossip.Client(f"http://127.0.0.1:{served.port}", strict_session=True)
    with pytest.raises(Unavailable) as error:
        strict.resume(browser.session).get("visitor")
    assert kv.resume(browser.session).get("visitor") == 1
    assert error.value.problem == "behind"
    entry, visitor = read_for(strict, browser.session, "visitor")
    assert entry.value == 1
    visitor.set("visitor", 3)
    assert read_for(kv, visitor.session, "visitor")[0].value == 3


def test_what_is_no_session_begins_a_new_one(kv):
    """It may come from the cookie of a browser."""
    kv.set("a", 1)
    for text in ("no token", "line\nbreak", "\u1234", "eyJ2IjoxfQ.Zx.c2ln"):
        assert kv.resume(text).get("a") == 1


def test_a_path_that_is_not_the_nodes_hides_no_value(connect, served):
    wrong = connect(f"http://127.0.0.1:{served.port}/v1")
    with pytest.raises(SettingError, match="remove /v1 from the URL"):
        wrong.get("a")


@pytest.mark.long
def test_many_tasks_share_some_connections(served):
    most = 0

    async def main():
        nonlocal most
        async with AsyncClient(f"http://127.0.0.1:{served.port}") as kv:
            loop = asyncio.get_running_loop()
            connect = loop.create_connection
            monkey = pytest.MonkeyPatch()

            async def counted(*args, **named):
                nonlocal most
                most += 1
                return await connect(*args, **named)

            with monkey.context() as patched:
                patched.setattr(loop, "create_connection", counted)
                return await asyncio.gather(*[kv.get("none", number) for number in range(300)])

    assert asyncio.run(main()) == list(range(300))
    assert 0 < most <= REQUESTS_MAX


def test_a_client_outlives_an_event_loop(served):
    kv = AsyncClient(f"http://127.0.0.1:{served.port}")

    async def get():
        return await kv.get("none", "nothing")

    assert asyncio.run(get()) == asyncio.run(get()) == "nothing"
    asyncio.run(kv.close())


@pytest.mark.long
def test_threads_share_a_client(served):
    with kvgossip.Client(f"http://127.0.0.1:{served.port}") as kv, ThreadPoolExecutor(8) as threads:

        def count(name):
            for number in range(20):
                kv.set(f"threads/{name}", number)
                assert kv.get(f"threads/{name}") == number
            return True

        assert all(threads.map(count, range(8)))
        (idle,) = kv._asker._idle.values()
        assert 0 < len(idle) <= 8


def test_the_next_node_answers_in_place_of_one_that_is_gone(connect, served):
    kv = connect([NOBODY, f"http://127.0.0.1:{served.port}"])
    kv.set("next", 1)
    assert kv.get("next") == 1
    with server(hang_up) as broken:
        kv = connect(f"{broken.url},http://127.0.0.1:{served.port}")
        with pytest.raises(NotReached, match="may have been applied") as error:
            kv.set("next", 2)
        assert error.value.may_be_done
        kv.set("next", 3)
        assert kv.get("next") == 3
        kv = connect(f"{broken.url},http://127.0.0.1:{served.port}")
        kv.set("next", 4, repeat=True)
        assert kv.get("next") == 4


def test_settings_come_from_the_variables_of_the_command_line(connect, served, monkeypatch, tmp_path):
    monkeypatch.setenv("KVGOSSIP_URL", f"127.0.0.1:{served.port}")
    connect().set("by-variable", 1)
    monkeypatch.setenv("KVGOSSIP_CA_FILE", str(tmp_path / "none.pem"))
    with pytest.raises(SettingError, match="cannot be read"):
        connect().get("by-variable")
    for bad in ("ftp://a", "http://a b", ""):
        with pytest.raises(SettingError):
            connect(bad)
    with pytest.raises(SettingError, match="more than one word"):
        connect(token="two words")


def test_a_value_that_cannot_be_stored_is_named(kv):
    with pytest.raises(TypeError, match=r"^odd: .*a string, bytes or JSON-serializable"):
        kv.set("odd", object())
    with pytest.raises(ValueError, match=r"^odd: .*surrogates not allowed; a value must be a string"):
        kv.set("odd", "\ud800")
    with pytest.raises(ValueError, match="must not be empty"):
        kv.get("")
    with pytest.raises(TypeError, match="a key must be a string, not int"):
        kv.get(1)
    with pytest.raises(Refused) as error:
        kv.set("large", b"x" * ((1 << 20) + 1))
    assert (error.value.status, error.value.problem) == (413, "value-too-large")


@pytest.mark.parametrize("kinds", [(kvgossip.Client, kvgossip.AsyncClient), (Mv, AsyncMv)])
def test_both_clients_have_the_same_calls(kinds):
    one, other = (
        {
            name: [
                (argument.name, argument.default) for argument in inspect.signature(found).parameters.values()
            ]
            for name, found in vars(kind).items()
            if inspect.isfunction(found) and not name.startswith("__")
        }
        for kind in kinds
    )
    assert one == other
    assert all(getattr(kinds[0], name).__doc__ for name in one if not name.startswith("_"))


def test_every_name_of_the_package_can_be_imported():
    for name in kvgossip.__all__:
        assert getattr(kvgossip, name)
    assert set(kvgossip.__all__) <= set(dir(kvgossip))
    with pytest.raises(AttributeError, match="no attribute 'Cleint'"):
        _ = kvgossip.Cleint
