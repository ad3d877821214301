"""The read cache stays within its budget, and cold keys do not displace hot ones."""

from random import Random

import pytest

from kvgossip.runtime.read_cache import (
    KEY_OVERHEAD_BYTES,
    OVERHEAD_BYTES,
    RECENT_MAX,
    RESPONSES_PER_KEY_MAX,
    CachedResponse,
    ReadCache,
)
from kvgossip.store.interface import RowChange


def read(cache: ReadCache, key: bytes, size: int = 100, request: bytes = b"") -> bool:
    """Read through the cache as a front end does. Return True for a hit."""
    cached = cache.find(request + key)
    if cached is not None:
        cached.is_used = True
    elif key in cache.record_misses([key]):
        cache.store(request + key, CachedResponse((key,), bytes(size), keys=(key,)))
    return cached is not None


def test_key_is_cached_on_its_second_miss_and_invalidated_for_all_requests() -> None:
    cache = ReadCache(1 << 20)
    assert [read(cache, b"a") for _ in range(3)] == [False, False, True]
    assert [read(cache, b"a", request=b"other ") for _ in range(2)] == [False, True]
    cache.invalidate([RowChange(b"a", 0, None, None, None)])
    assert (cache.find(b"a"), cache.find(b"other a"), cache.size_bytes) == (None, None, 0)


@pytest.mark.slow
def test_cold_keys_do_not_evict_hot_ones() -> None:
    rng, hot = Random(1), [b"hot %d" % index for index in range(100)]
    cache = ReadCache(3 * len(hot) * (OVERHEAD_BYTES + KEY_OVERHEAD_BYTES + 120))
    for key in hot * 3:
        read(cache, key)
    for index in range(2 * RECENT_MAX):
        read(cache, b"scan %d" % index)
    assert cache.size_bytes < cache.bytes_max / 2
    for index in range(50_000):
        read(cache, b"cold %d" % rng.randrange(1_000_000))
        assert index % 10 or read(cache, hot[index // 10 % len(hot)])
    assert cache.size_bytes > 0.9 * cache.bytes_max
    assert len(cache._recent_misses) <= RECENT_MAX


def test_the_budget_holds_for_any_sizes() -> None:
    rng, cache = Random(2), ReadCache(10_000)
    for _ in range(5_000):
        key = b"%d" % rng.randrange(30)
        if rng.random() < 0.1:
            cache.invalidate([RowChange(key, 0, None, None, None)])
        read(cache, key, rng.choice((0, 100, 3_000, 20_000)), rng.choice((b"", b"other ")))
        cache.check_invariants()


@pytest.mark.slow
def test_the_responses_that_one_write_invalidates_are_bounded() -> None:
    cache = ReadCache(64 << 20)
    for index in range(RESPONSES_PER_KEY_MAX + 10):
        read(cache, b"set", request=b"%d " % index)
    assert len(cache._by_request) == RESPONSES_PER_KEY_MAX
