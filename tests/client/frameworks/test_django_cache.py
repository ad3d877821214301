"""Django's cache at one node, beyond what Django's own suite (``tests/clients/frameworks``) covers."""

import asyncio
import pickle
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from http import HTTPStatus

import pytest
from django.core.cache import CacheKeyWarning
from django.core.exceptions import ImproperlyConfigured

from kvgossip import Client
from kvgossip.client.errors import Unavailable, UnreachableError
from kvgossip.django.cache import COUNTER_MAX, Cache
from tests.suites import cases

KEY = "cache/:1:k"
PREFIXED = {"OPTIONS": {"PREFIX": "cache/"}}
PICKLED = "application/x-python-pickle"
TOO_LARGE = b"x" * (3 << 20)


@pytest.fixture
def cache(configure):
    return Cache("cache/", {})


@cases(
    "value",
    [0, -1, COUNTER_MAX, -COUNTER_MAX, 2**59, -(2**70), True, False, HTTPStatus.OK, 1.0, "1", b"1", None],
    ids=repr,
    quick=3,
)
def test_a_value_keeps_its_type_and_only_small_integers_are_counters(cache, store, value):
    cache.set("k", value)
    assert cache.add("added", value)
    assert cache.set_many({"many": value}) == []
    found = [cache.get("k", "missing"), *cache.get_many(["k", "added", "many", "missing"]).values()]
    assert list(map(repr, found)) == [repr(value)] * 4
    assert (store.get_entry(KEY).type != PICKLED) == (type(value) is int and abs(value) < 2**59)


@cases("is_pickled", [False, True], quick=1)
@cases(
    ("value", "delta"),
    [
        *((41, 1), (0, -5), (7, 0), (True, 1), (1, True), (1.5, 1), (1, 0.5), (Decimal(2), 1)),
        *((COUNTER_MAX, 1), (-COUNTER_MAX, -1), (2**59, -1), (2**70, 1), (1, 2**70), (-5, 2**59)),
    ],
    quick=3,
)
def test_incr_adds_as_python_does_and_keeps_the_expiry(cache, store, value, delta, is_pickled):
    if is_pickled:  # as 0.3.0 stores it
        store.set(KEY, pickle.dumps(value), type=PICKLED, ttl=10_000)
    else:
        cache.set("k", value, 10_000)
    expires_ms = store.get_entry(KEY).expires_ms
    assert repr(cache.incr("k", delta)) == repr(cache.get("k")) == repr(value + delta)
    assert cache.decr("k", delta) == cache.get("k") == value
    assert abs(store.get_entry(KEY).expires_ms - expires_ms) < 100_000


@pytest.mark.parametrize("is_pickled", [False, True])
def test_concurrent_increments_all_count(cache, store, is_pickled):
    if is_pickled:
        store.set(KEY, pickle.dumps(0), type=PICKLED)
    else:
        cache.add("k", 0)
    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(lambda _: cache.incr("k"), range(20))) == list(range(1, 21))
    assert store.get(KEY) == 20


def test_a_counter_is_replaced_and_deleted_like_any_value(cache, store):
    cache.set("k", 1, 1_000)
    cache.incr("k")
    cache.set("k", "text", None)
    assert (cache.get("k"), store.get_entry(KEY).expires_ms) == ("text", None)
    with pytest.raises(TypeError):
        cache.incr("k")
    cache.set("k", 5)
    assert cache.incr("k") == 6
    assert cache.delete("k")
    with pytest.raises(ValueError, match="not found"):
        cache.incr("k")
    assert cache.add("k", 0)
    assert cache.incr("k") == 1


@pytest.mark.parametrize("timeout", [0, -1, -0.5, timedelta(0)])
def test_a_non_positive_timeout_stores_nothing_and_add_deletes_nothing(cache, timeout):
    cache.set_many({"k": "kept", "a": 1, "b": 1, "c": 1})
    assert cache.add("k", "other", timeout) is False
    assert cache.add("new", 1, timeout) is True
    cache.set("a", 2, timeout)
    cache.set_many({"b": 2}, timeout)
    assert (cache.touch("c", timeout), cache.touch("c", timeout)) == (True, False)
    assert cache.get_many(["k", "new", "a", "b", "c"]) == {"k": "kept"}


@pytest.mark.parametrize("timeout", [20 * 365 * 86_400, 10**30, float("inf"), timedelta(days=9_999)])
def test_a_timeout_beyond_ten_years_is_ten_years(cache, store, timeout):
    cache.set("set", 1, timeout)
    cache.add("add", 1, timeout)
    cache.set_many({"many": 1}, timeout)
    cache.set("touch", 1)
    cache.touch("touch", timeout)
    expiries_s = [store.get_entry(key).expires_ms / 1_000 for key in store.list()]
    assert [round((expiry_s - time.time()) / 86_400) for expiry_s in expiries_s] == [3_650] * 4


def test_a_tiny_timeout_is_accepted(cache):
    cache.set("k", 1, 1e-9)


def test_a_value_that_is_too_large_leaves_no_stale_one(cache, caplog):
    cache.set_many({"a": "old", "b": "old"})
    cache.set("a", TOO_LARGE)
    assert cache.set_many({"b": TOO_LARGE, "c": "new"}) == ["b"]
    assert cache.add("d", TOO_LARGE) is False
    assert cache.get_many("abcd") == {"c": "new"}
    assert "is not cached" in caplog.text


def test_a_rejected_set_leaves_no_stale_value(cache, monkeypatch):
    def reject(*_, **__):
        raise Unavailable("no space", status=507, problem="disk-full")

    cache.set("k", "old")
    monkeypatch.setattr(Client, "set", reject)
    with pytest.raises(Unavailable):
        cache.set("k", "new")
    assert "k" not in cache


def test_a_key_may_be_longer_than_a_node_allows(cache, store):
    first, second = "ä" * 600 + "1", "ä" * 600 + "2"

    def use():
        cache.set_many({first: 1, second: 2})
        return cache.incr(first, 5), cache.get(second)

    with pytest.warns(CacheKeyWarning):
        assert use() == (6, 2)
    cache.clear()
    assert store.count() == 0


def test_location_is_a_prefix_or_urls(configure, store, url, dead_url):
    Cache("pages/", {}).set("k", 1)
    configure(KVGOSSIP={"url": dead_url})
    for number, location in enumerate([url, f"{dead_url},{url}", f"{dead_url}; {url}", [dead_url, url]]):
        Cache(location, PREFIXED).set(number, 1)
    Cache(url, {"OPTIONS": {"PREFIX": "own/"}}).set("k", 1)
    assert list(store.list()) == [*(f"cache/:1:{number}" for number in range(4)), "own/:1:k", "pages/:1:k"]


def test_a_location_meant_for_another_back_end_is_reported():
    with pytest.raises(ImproperlyConfigured, match="key prefix") as raised:
        Cache("redis://:hunter2@127.0.0.1:6379", {})
    assert "hunter2" not in str(raised.value)
    with pytest.raises(ImproperlyConfigured, match="add http://"):
        Cache("127.0.0.1:7700", {})


def test_an_outage_is_an_error_or_by_option_a_miss(configure, dead_url, caplog):
    with pytest.raises(UnreachableError):
        Cache(dead_url, PREFIXED).get("k")
    cache = Cache(dead_url, {"OPTIONS": {"PREFIX": "cache/", "IGNORE_EXCEPTIONS": True}})
    cache.set("k", 1)
    cache.delete_many(["k"])
    cache.clear()
    assert (cache.get("k", "default"), cache.get_or_set("k", 5), cache.get_many(["k"])) == ("default", 5, {})
    assert ["k" in cache, cache.add("k", 1), cache.touch("k"), cache.delete("k")] == [False] * 4
    assert cache.set_many({"k": 1}) == ["k"]
    with pytest.raises(ValueError, match="not found"):
        cache.incr("k")
    assert caplog.text.count("cache is unavailable") == 1


@cases(
    ("method", "call", "result"),
    [
        ("PUT", lambda cache: cache.add("new", 1), True),
        ("PUT", lambda cache: cache.add("k", 1), False),
        ("PUT", lambda cache: cache.set("k", 2), None),
        ("DELETE", lambda cache: cache.delete("k"), True),
        ("DELETE", lambda cache: cache.clear(), None),
        ("POST", lambda cache: cache.touch("k"), True),
        ("POST", lambda cache: cache.get_many(["k"]), {"k": 1}),
        ("POST", lambda cache: cache.set_many({"k": 2}), []),
        ("POST", lambda cache: cache.delete_many(["k"]), None),
    ],
    quick=3,
)
def test_a_lost_response_changes_no_result(configure, proxy, method, call, result):
    cache = Cache(proxy.urls, PREFIXED)
    cache.add("k", 1)
    proxy.lose(method)
    assert call(cache) == result


def test_an_increment_whose_response_is_lost_is_not_repeated(configure, proxy):
    cache = Cache(proxy.urls, PREFIXED)
    cache.set("k", 1)
    proxy.lose("POST")
    with pytest.raises(UnreachableError):
        cache.incr("k")
    assert cache.get("k") == 2


def test_incr_works_behind_a_proxy_that_weakens_etags(configure, proxy):
    cache = Cache(proxy.urls, PREFIXED)
    cache.set("k", 2**70)
    assert cache.incr("k") == 2**70 + 1


def test_the_async_methods_work(cache):
    async def use():
        assert await cache.aset_many({"a": 1, "b": None, "c": TOO_LARGE}) == ["c"]
        assert sorted(await asyncio.gather(*(cache.aincr("a") for _ in range(5)))) == [2, 3, 4, 5, 6]
        assert await cache.adecr("a") == 5
        assert await cache.aget_many("abc") == {"a": 5, "b": None}
        await cache.adelete_many("a")
        assert [await cache.ahas_key(key) for key in "ab"] == [False, True]

    asyncio.run(use())


@pytest.mark.parametrize("location", [None, [None], 7_700])
def test_a_location_that_is_not_text_is_named_with_its_remedy(location):
    with pytest.raises(ImproperlyConfigured, match=r"LOCATION .* key prefix"):
        Cache(location, {})


@pytest.mark.parametrize("location", ["", "http://n1:7700"])
def test_a_prefix_is_required_and_the_error_names_the_old_default(location):
    with pytest.raises(ImproperlyConfigured, match="'cache/' keeps"):
        Cache(location, {})


@pytest.mark.parametrize("prefix", ["cache", "cache-", "shop/cache"])
def test_a_prefix_without_a_separator_is_refused(prefix):
    for arguments in ((prefix, {}), ("http://n1:7700", {"OPTIONS": {"PREFIX": prefix}})):
        with pytest.raises(ImproperlyConfigured, match=f"'{prefix}/'"):
            Cache(*arguments)


@pytest.mark.parametrize("key_prefix", ["", "site"])
def test_the_advice_for_such_a_prefix_keeps_the_entries(configure, store, key_prefix):
    store.batch().set(f"cache{key_prefix}:1:k", 7).set("cache-settings/theme", "dark").run()
    with pytest.raises(ImproperlyConfigured) as raised:
        Cache("cache", {"KEY_PREFIX": key_prefix})
    prefix, function = map(eval, str(raised.value).rpartition(" use ")[2].split(" with the KEY_FUNCTION "))
    cache = Cache(prefix, {"KEY_PREFIX": key_prefix, "KEY_FUNCTION": function})
    assert cache.get("k") == 7
    cache.clear()
    assert list(store.list()) == ["cache-settings/theme"]


def test_a_key_that_climbs_out_of_the_path_is_cached(cache):
    cache.set(key := "/../../../billing", 1)
    assert (cache.get(key), cache.get_many([key]), cache.delete(key)) == (1, {key: 1}, True)
