"""The head cache equals the parser, changing values cost no parse, and all read headers are declared."""

import re
from pathlib import Path
from random import Random

import pytest

import kvgossip.api
from kvgossip.api.http.cors import REQUEST_HEADERS
from kvgossip.api.http.headers import READ_HEADERS
from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http_server.head_cache import HeadCache
from kvgossip.api.http_server.head_parser import HEADERS_MAX, HeadParser
from tests.api.fast_path_fuzzing import COMMON_HEADERS, UNUSUAL_HEADERS, VARYING_HEADERS


def block_of(*lines):
    return b"\r\n".join([b"1", b"Host: n", *lines, b"", b""])


def parse(block):
    try:
        return HeadParser().parse(b"PUT /a HTTP/1." + block).head
    except ProblemError:
        return None


def cache_with(*lines):
    cache = HeadCache()
    cache.store(block_of(*lines), parse(block_of(*lines)))
    return cache


@pytest.mark.parametrize(
    "line",
    [
        *(b"X-Request-ID: %d", b"X-%d: a", b"User-Agent: %d", b'If-None-Match: "%d"', b'if-match: "%d"'),
        *(b"Kv-Context: %d", b"Kv-Session: %d", b"Cookie: kv-session=%d", b"Content-Length: %d"),
        *(b"Idempotency-Key: %d", b"Cookie: a=%08000d"),
    ],
)
def test_changing_value_needs_no_parse_and_no_entry(line):
    cache = cache_with(line % 7)
    size = len(cache)
    for number in range(1, 20):  # a length of 0 has an entry of its own
        block = block_of(line % number)
        assert cache.find(block) == parse(block)
        cache.store(block, parse(block))
    assert len(cache) == size


def test_requests_without_a_body_share_one_head_whatever_a_proxy_adds():
    cache = cache_with(b"Content-Length: 8", b"X-Request-ID: 0")
    first, second, third = (block_of(b"Content-Length: 0", b"X-Request-ID: %d" % n) for n in range(3))
    cache.store(first, parse(first))
    assert cache.find(second) == parse(second)
    assert cache.find(second) is cache.find(third)


@pytest.mark.parametrize("line", [b"%cX: 1", b"X%c: 1", b"X:%c", b"X: a%cb", b"Content-Length: 1%c"])
def test_no_byte_is_accepted_where_the_parser_rejects_it(line):
    cache = cache_with(line % b"1")
    for byte in range(256):
        assert cache.find(block_of(line % byte)) in (None, parse(block_of(line % byte)))


def test_unread_headers_count_toward_the_limit():
    cache, lines = cache_with(), [b"X: 1"] * HEADERS_MAX
    assert cache.find(block_of(*lines[1:])) == parse(block_of(*lines[1:])) is not None
    assert cache.find(block_of(*lines)) is parse(block_of(*lines)) is None


def test_cache_equals_parser_on_random_heads():
    rng, cache, hits = Random(0), HeadCache(), 0
    for _ in range(2_000):
        block = block_of(
            *rng.choices(COMMON_HEADERS + VARYING_HEADERS + UNUSUAL_HEADERS, k=rng.randint(1, 2))
        )
        found, parsed = cache.find(block), parse(block)
        assert found in (None, parsed), block
        hits += found is not None
        if parsed is not None:
            cache.store(block, parsed)
    assert hits > 400


def test_every_header_that_the_source_names_is_declared():
    """``conftest.py`` also checks computed names, in each request that a test makes."""
    read = re.compile(
        r'request\.headers(?:\.get\w*\(|\[)\s*"([\w-]+)"|"([\w-]+)" (?:not )?in request\.headers\b'
    )
    source = "".join(path.read_text() for path in Path(kvgossip.api.__file__).parent.rglob("*.py"))
    names = {"".join(groups).lower() for groups in read.findall(source)}
    assert {"accept", "content-range"} < names <= READ_HEADERS
    assert {name.lower() for name in REQUEST_HEADERS} <= READ_HEADERS


def test_reading_an_undeclared_header_fails_in_tests():
    with pytest.raises(AssertionError, match="declare Range"):
        parse(block_of(b"Range: bytes=0-1")).headers.get("Range")
