"""Cached listings of keys equal uncached ones, and give sessions and accounts the same guarantees."""

import asyncio
import json
from random import Random

import pytest

from kvgossip.api.keys.items import encode_json
from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.model.permissions import Permission
from kvgossip.model.tokens.session_token import decode_session
from kvgossip.replica.reads import scan
from kvgossip.replica.writes.operations import Increment, Touch, Write
from kvgossip.runtime import listing_index
from kvgossip.runtime.read_cache import LISTING_BYTES_MAX, CachedResponse, PrefixTree
from kvgossip.service import ranges, read_recorder
from tests.api.fake_authenticator import TrustingAuthenticator
from tests.api.server import memory_node
from tests.runtime.nodes import peer_of
from tests.service.cached_reads import (
    CONNECTIONS,
    HOUR_MS,
    SESSION,
    body_of,
    count_hits,
    each_connection,
    front_ends,
    put,
)
from tests.suites import cases

NAMES = ("a", "a/", "a/1", "a/2", "a/b/1", "a0", "b/1", "é +/1")
PREFIXES = ("", "a", "a/", "a%2Fb/", "b/", "%C3%A9+%2B")
FORMATS = ("", "&values", "&keys", "&count", "&keys&separator=/", "&values&limit=1", "&limit=3")
RANGES = ("", "", "&reverse", "&start=a/1&end=a0", "&end=b%00", "&start=a/2&reverse")
GRANTS = ("read", "read", "read a/", "read a/1", "read b")


async def wait_for(condition):
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0)


def draw_change(rng, start_ms):
    kind = rng.choice((Kind.KV, Kind.KV, Kind.MV))
    key = make_key(kind, rng.choice(NAMES).encode())
    expires_ms = rng.choice((0, start_ms + HOUR_MS, start_ms + 2 * HOUR_MS))
    write = Write(key, Value(b"%d" % rng.randrange(200), "", expires_ms))
    others = (Touch(key, expires_ms), Increment(key, 1, expires_ms)) if kind is Kind.KV else ()
    return rng.choice((write, write, Write(key, None), *others))


def draw_requests(rng):
    requests = []
    for prefix in PREFIXES * 2:
        target = f"{rng.choice(('kv', 'kv', 'mv'))}?prefix={prefix}{rng.choice(FORMATS)}{rng.choice(RANGES)}"
        for account in ("read one", "read two"):
            for connection in CONNECTIONS:
                session = ["Kv-Session: new"] * rng.randrange(2)
                requests.append((target, f"Authorization: Bearer {account}", connection, *session))
    return requests


async def compare(seed):
    """Change keys on a node and its peer, the time and the permissions. Return the number of hits."""
    rng, guard = Random(seed), TrustingAuthenticator()
    async with front_ends(guard) as ends:
        node, requests = ends.node, draw_requests(rng)
        seeds = (peer_of(node),)
        peer = memory_node("n2", seeds=seeds, tuning=Tuning(frontier_interval_ms=HOUR_MS))
        await peer.start()
        try:
            await wait_for(lambda: peer.is_ready and node.is_ready)
            for turn in range(15):
                for _ in range(rng.choice((0, 1, 4)) if turn else 20):
                    await rng.choice((node, peer)).change([draw_change(rng, ends.start_ms)])
                await wait_for(lambda: node.replica.status().root == peer.replica.status().root)
                ends.wall_ms = ends.start_ms + rng.choice((0, 0, HOUR_MS - 1, HOUR_MS, 2 * HOUR_MS))
                for name in ("read one", "read two"):
                    guard.replace_permissions(f"Bearer {name}", Permission.parse(rng.choice(GRANTS)))
                for request in requests:
                    state = node.replica.horizon_state.effective, node.replica.group_commit.committed_clock
                    expected = await ends.uncached(ends.http, *request)
                    for _ in range(2):
                        got = await ends.http(*request)
                        has_changed = state != (
                            node.replica.horizon_state.effective,
                            node.replica.group_commit.committed_clock,
                        )
                        assert got == expected or has_changed, ("differs", request)
                node.read_cache.check_invariants()
        finally:
            await peer.stop()
        return node.read_cache.hit_count


@pytest.mark.slow
@cases("seed", range(3), ci=2)
def test_cached_listings_equal_uncached_ones(seed):
    assert asyncio.run(compare(seed)) > 100


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "api.cached_gets.accept_hit",
        "service.cached_reads.accept_hit",
        "service.read_recorder.ReadRecorder.discard",
        "service.read_recorder.ReadRecorder.record_dots",
        "service.read_recorder.ReadRecorder._record_range",
        "service.read_recorder.ReadRecorder._record_expiry",
        "runtime.listing_index.ListingIndex.note_changes",
        "runtime.listing_index.ListingIndex._replace_row",
        "runtime.read_cache.ReadCache._invalidate_prefix",
    ],
)
def test_that_comparison_catches_a_skipped_step(monkeypatch, name):
    async def main():
        for seed in range(3):
            await compare(seed)

    monkeypatch.setattr(f"kvgossip.{name}", lambda *_: True)
    with pytest.raises(AssertionError, match="differs"):
        asyncio.run(main())


@each_connection
async def test_only_local_listings_within_the_size_limit_are_cached(connection):
    async with front_ends() as ends:
        await ends.node.change(
            [put("fits", b"x" * (LISTING_BYTES_MAX - 300)), put("large", b"x" * LISTING_BYTES_MAX)]
        )
        for target in ("kv", "mv?conflicts", "kv?prefix=fits&values", "kv?count&max-wait=1"):
            assert await count_hits(ends, target, connection) == 2, target
        for query in ("prefix=large&values", "copies=majority", "replicas=1", "max-staleness=60"):
            assert await count_hits(ends, f"kv?{query}", connection) == 0, query
        await ends.node.change([put("fit"), put("fitt")])
        assert await count_hits(ends, "kv?prefix=fits&values", connection) == 4
        await ends.node.change([put("fits too", b"x" * 300)])
        assert await count_hits(ends, "kv?prefix=fits&values", connection) == 0


@each_connection
@pytest.mark.parametrize("dots_max", [1, 100], ids=["unindexed", "indexed"])
async def test_a_key_that_appears_behind_a_scan_is_in_the_next_listing(monkeypatch, connection, dots_max):
    monkeypatch.setattr(listing_index, "DOTS_MAX", dots_max)
    async with front_ends() as ends:
        await ends.node.change([put("a/1", None), put("a/2", None)])
        await ends.http("kv?prefix=a/&keys", connection)
        read_page_steps, changes = ranges.read_page_steps, [put("a/new")]

        async def read_and_write(*arguments, **keywords):
            page = await read_page_steps(*arguments, **keywords)
            if changes:
                await ends.node.change([changes.pop()])
            return page

        monkeypatch.setattr(ranges, "read_page_steps", read_and_write)
        for keys in ([], ["a/new"]):
            assert body_of(await ends.http("kv?prefix=a/&keys", connection))["keys"] == keys


@pytest.mark.parametrize("is_in_clock", [True, False])
async def test_a_session_gets_all_deletes_of_a_listing_with_many_tombstones(monkeypatch, is_in_clock):
    summarize = read_recorder.ReadRecorder._summarize_dots

    def summarize_without_clock(recorder):
        with monkeypatch.context() as patch:
            patch.setattr(recorder._node.replica.group_commit, "committed_clock", NodeClock({}))
            summarize(recorder)

    async with front_ends() as ends:
        node, deletes = ends.node, [put(f"a/{number}", None) for number in range(200)]
        await node.change([put(f"a/{number}") for number in range(200)])
        await node.change([*deletes, put("a/expired", expires_ms=ends.start_ms + HOUR_MS)])
        ends.wall_ms += HOUR_MS
        with monkeypatch.context() as patch:
            patch.setattr(read_recorder, "DOTS_MAX", 50)
            patch.setattr(scan, "view_of", None)  # none of these rows needs a view
            patch.setattr(scan, "View", None)
            if not is_in_clock:
                patch.setattr(read_recorder.ReadRecorder, "_summarize_dots", summarize_without_clock)
            assert await count_hits(ends, "kv?prefix=a/") == (2 if is_in_clock else 0)
            token = SESSION.search(await ends.http("kv?prefix=a/", "Kv-Session: new"))[0]
        observed = decode_session(node.secret, token.decode()).observed.join(
            node.replica.horizon_state.effective.seen
        )
        assert all(observed.covers(node.replica.rows.get(delete.key).dot) for delete in deletes)


async def test_garbage_collection_invalidates_a_listing():
    node = memory_node(tuning=Tuning(frontier_interval_ms=50))
    await node.start()
    try:
        key = put("a/1").key
        await node.change([put("a/1")])
        await node.change([put("a/1", None)])
        recorder = read_recorder.ReadRecorder(node, 0)
        assert scan.Scan(make_key(Kind.KV, b"a/")).step(recorder, 0).dots
        recorder.store(b"listing", CachedResponse(()))
        assert node.read_cache.find(b"listing") is not None
        await wait_for(lambda: node.replica.rows.get(key) is None)
        assert node.read_cache.find(b"listing") is None
    finally:
        await node.stop()


def test_the_prefix_tree_equals_a_linear_search():
    rng, tree, prefixes = Random(1), PrefixTree(), set()
    for _ in range(2_000):
        prefix, key = (bytes(rng.choices(b"\0a\xff", k=rng.randint(1, 4))) for _ in range(2))
        (tree.remove if prefix in prefixes else tree.add)(prefix)
        prefixes ^= {prefix}
        assert tree.prefixes_of([key]) == {other for other in prefixes if key.startswith(other)}


def test_items_are_encoded_as_by_the_standard_library():
    for text in (*map(chr, range(0x100)), "", "\u2028", "😀", '", "a": [{', "\\\\"):
        document = [{"key": text, "size": 1 << 62, "values": [{text: None}, {}, [], True]}, text]
        assert encode_json(document) == json.dumps(document).encode()
