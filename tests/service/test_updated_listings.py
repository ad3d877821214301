"""A change or an expiry updates a cached listing without a scan, within the cache's limits."""

import asyncio
import tracemalloc
from random import Random

import pytest

from kvgossip.errors import StoreError
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.model.tokens.session_token import decode_session
from kvgossip.replica.writes.operations import Increment, Touch, Write
from kvgossip.runtime import listing_index
from kvgossip.runtime.listing_index import CHANGES_MAX, UPDATED_ROWS_MAX, ListingIndex
from tests.service.cached_reads import HOUR_MS, SESSION, body_of, count_hits, each_connection, front_ends, put
from tests.suites import cases

NAMES = ("a", "a/", "a/1", "a/2", "a/3", 'a/", "]', "a/é[", "a0")
QUERIES = ("", "&values", "&keys&reverse", "&count", "&start=a/2&end=a0&values")
PAGES = ("&limit=1", "&values&limit=2", "&limit=3&reverse", "&keys&limit=4")


async def is_hit(ends, *request):
    """Check that a listing and its session token equal uncached ones. Return True if it needed no scan."""
    cache, request = ends.node.read_cache, (*request, "Kv-Session: new")
    hits_before = cache.hit_count
    assert await ends.http(*request) == await ends.uncached(ends.http, *request), ("differs", request)
    cache.check_invariants()
    return cache.hit_count > hits_before


async def warm(ends, *request):
    assert await count_hits(ends, *request, "Kv-Session: new") >= 2


def draw_change(rng, kind, wall_ms):
    key = make_key(kind, rng.choice(NAMES).encode())
    expires_ms = rng.choice((0, wall_ms + HOUR_MS, wall_ms + 3 * HOUR_MS))
    value = Value(b"%d" % rng.randrange(10 ** rng.randint(1, 9)), "", expires_ms)
    if kind is Kind.MV:
        others = [Write(key, value, VersionVector({}))] * 2  # adds a sibling
    else:
        others = [Touch(key, expires_ms), Increment(key, 1, expires_ms)]
    return rng.choice((Write(key, value), Write(key, None), *others))


async def compare(kind, connection, turns):
    """Write, and let time pass. Only a page that a key enters or leaves may need a scan."""
    rng, path = Random(1), f"{kind.name.lower()}?prefix=a/"
    whole = [path + query for query in (*QUERIES, *["&conflicts&values"] * (kind is Kind.MV))]
    async with front_ends() as ends:
        await ends.node.change([Increment(put("n").key, 1)])  # the first counter clears the cache
        for target in whole:
            await warm(ends, target, connection)
        for _ in range(turns):
            for _ in range(rng.randrange(4)):
                await ends.node.change([draw_change(rng, kind, ends.wall_ms)])
            ends.wall_ms += rng.choice((0, 0, HOUR_MS))
            for target in whole:
                assert await is_hit(ends, target, connection), target
            for query in PAGES * 2:
                await is_hit(ends, path + query, connection)


@pytest.mark.slow
@each_connection
@pytest.mark.parametrize("kind", [Kind.KV, Kind.MV])
@cases("turns", [6, pytest.param(100, marks=pytest.mark.slow)], ci=1)
def test_updated_listings_equal_uncached_ones(kind, connection, turns):
    asyncio.run(compare(kind, connection, turns))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "mutant"),
    [
        ("_next_expiry_ms", lambda *_: (1 << 64) - 1),
        (
            "_is_listed",
            lambda _, view: view.entry is not None and view.value is not None and not view.siblings,
        ),
        ("finish", lambda self, scan, real=ListingIndex.finish, **_: real(self, scan, has_next_page=False)),
    ],
)
def test_that_comparison_catches_a_mutant(monkeypatch, name, mutant):
    monkeypatch.setattr(ListingIndex, name, mutant)
    with pytest.raises(AssertionError, match="differs"):
        asyncio.run(compare(Kind.MV, "Connection: keep-alive", 100))


@pytest.mark.parametrize("order", ["", "&reverse"])
async def test_a_page_is_scanned_again_only_if_keys_enter_or_leave_it(order):
    async with front_ends() as ends:
        await ends.node.change([put(f"a/{number}") for number in range(9)])
        first = f"kv?prefix=a/&values&limit=2{order}"
        second = f"{first}&cursor={body_of(await ends.http(first))['cursor']}"
        await warm(ends, first)
        await warm(ends, second)
        for number in range(9):
            await ends.node.change([put(f"a/{number}", b"longer")])
            assert [await is_hit(ends, first), await is_hit(ends, second)] == [True, True]
        await ends.node.change([put("a/8" if order else "a/0", None)])
        assert [await is_hit(ends, first), await is_hit(ends, second)] == [False, True]


async def test_an_expired_key_reappears_if_the_clock_is_set_back():
    async with front_ends() as ends:
        await ends.node.change([put("a/1", expires_ms=ends.wall_ms + HOUR_MS)])
        await warm(ends, "kv?prefix=a/")
        ends.wall_ms += HOUR_MS
        assert await is_hit(ends, "kv?prefix=a/")
        ends.wall_ms -= 1
        assert not await is_hit(ends, "kv?prefix=a/")


async def test_a_collected_tombstone_leaves_the_index(monkeypatch):
    async with front_ends() as ends:
        await ends.node.change([put("a/1"), put("a/2"), put("a/3")])
        await warm(ends, "kv?prefix=a/&keys")
        cache, read, key = ends.node.read_cache, ends.node.replica.rows.read, put("a/2").key
        size_before = cache.size_bytes
        await ends.node.change([put("a/2", None)])
        monkeypatch.setattr(ends.node.replica.rows, "read", lambda each: None if each == key else read(each))
        assert body_of(await ends.http("kv?prefix=a/&keys", "Kv-Session: new"))["keys"] == ["a/1", "a/3"]
        cache.check_invariants()
        assert cache.size_bytes < size_before - listing_index.ROW_BYTES - listing_index.DOT_BYTES


async def test_a_listing_with_more_tombstones_than_the_index_holds_is_updated(monkeypatch):
    monkeypatch.setattr(listing_index, "ROWS_MAX", 10)
    async with front_ends() as ends:
        node, deletes = ends.node, [put(f"a/{number}", None) for number in range(100)]
        await node.change([put(f"a/{number}") for number in range(100)])
        await node.change(deletes)
        await warm(ends, "kv?prefix=a/&keys")
        await node.change([put("a/5")])
        hits_before = node.read_cache.hit_count
        response = await ends.http("kv?prefix=a/&keys", "Kv-Session: new")
        assert (body_of(response)["keys"], node.read_cache.hit_count) == (["a/5"], hits_before + 1)
        observed = decode_session(node.secret, SESSION.search(response)[0].decode()).observed
        assert all(observed.covers(node.replica.rows.get(delete.key).dot) for delete in deletes)


async def test_too_many_changes_or_a_failed_read_lead_to_a_scan(monkeypatch):
    def fail(_):
        raise StoreError("unreadable")

    async with front_ends() as ends:
        node, target = ends.node, "kv?prefix=a/&count"
        for count in (UPDATED_ROWS_MAX, UPDATED_ROWS_MAX + 1):
            await warm(ends, target)
            await node.change([put(f"a/{number}") for number in range(count)])
            assert await is_hit(ends, target) == (count == UPDATED_ROWS_MAX)
        await warm(ends, target)
        await node.change([put(f"a/{number}") for number in range(CHANGES_MAX + 1)])
        assert node.read_cache.size_bytes == 0
        await warm(ends, target)
        await node.change([put("a/new")])
        monkeypatch.setattr(node.replica.rows, "read", fail)
        assert not await is_hit(ends, target)


async def test_growing_listings_stay_within_the_memory_limit():
    async with front_ends() as ends:
        cache, targets = ends.node.read_cache, [f"kv?prefix=a/{query}" for query in QUERIES]
        for target in targets:
            await warm(ends, target)
        cache.bytes_max = cache.size_bytes + 1_000
        for number in range(12):
            await ends.node.change([put(f"a/{number:0200}", b"v" * 500)])
            cache.check_invariants()
            for target in targets:
                await is_hit(ends, target)


@pytest.mark.slow
async def test_a_listing_is_charged_for_the_memory_that_it_holds():
    async with front_ends() as ends:
        node, keys = ends.node, [put(f"a/{number}", b"v" * 100) for number in range(500)]
        await node.change(keys)
        await node.change([Touch(each.key, ends.wall_ms + HOUR_MS) for each in keys])
        tracemalloc.start()
        try:
            await warm(ends, "kv?prefix=a/&values&limit=1000")
            await node.change([keys[0]])
            assert await is_hit(ends, "kv?prefix=a/&values&limit=1000")
            charged, before = node.read_cache.size_bytes, tracemalloc.get_traced_memory()[0]
            node.read_cache.clear()
            freed = before - tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        assert charged / 2 < freed <= charged
