"""redis-benchmark, and the modes of redis-cli that do more than send one command."""

import csv
import re

import pytest

from tests.faults.conftest import need
from tests.redis_suites.servers import Server

pytestmark = [pytest.mark.slow, pytest.mark.programs]

KEYS = [f"key:{number}" for number in range(500)]


@pytest.fixture
def filled(server: Server) -> Server:
    """A server with many small strings, and a small and a large key of each type."""
    server.call("MSET", *(word for key in KEYS for word in (key, "v")))
    for name, size in (("small", 2), ("large", 100)):
        elements = [f"element-{number}" for number in range(size)]
        server.call("SET", f"{name}-string", "x" * 100 * size)
        server.call("SADD", f"{name}-set", *elements)
        server.call("HSET", f"{name}-hash", *(word for field in elements for word in (field, "v")))
    return server


def biggest(lines: list[str]) -> dict[str, tuple[str, int]]:
    """The name and size of the biggest key of each type, from the summary that redis-cli prints."""
    assert f"Sampled {len(KEYS) + 6} keys in the keyspace!" in lines
    found = re.findall(r"^Biggest +(\w+) found ['\"]+(.+?)['\"]+ has (\d+) ", "\n".join(lines), re.MULTILINE)
    return {kind: (name, int(size)) for kind, name, size in found}


def test_redis_benchmark_runs_pipelines_without_errors(server: Server) -> None:
    need("redis-benchmark")
    options = ("-t", "ping,set,get,incr,sadd,hset,mset", "-n", "4000", "-r", "1000", "-P", "16", "--csv")
    rows = csv.DictReader(server.run("redis-benchmark", *options))
    finished = [row["test"].split()[0] for row in rows]
    assert finished == ["PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "SADD", "HSET", "MSET"]
    assert sum(map(int, server.call("MGET", *server.call("KEYS", "counter:*")))) == 4_000


def test_bigkeys_finds_the_longest_key_of_each_type(filled: Server) -> None:
    assert biggest(filled.call("--bigkeys")) == {
        "string": ("large-string", 10_000),
        "set": ("large-set", 100),
        "hash": ("large-hash", 100),
    }


def test_memkeys_finds_the_largest_key_of_each_type(filled: Server) -> None:
    found = biggest(filled.call("--memkeys"))
    assert {name for name, _ in found.values()} == {"large-string", "large-set", "large-hash"}
    assert found["string"][1] >= 10_000


def test_scan_lists_the_keys_that_match(filled: Server) -> None:
    matches = {"key:*": KEYS, "*-set": ["small-set", "large-set"], "key:4[0-2]": KEYS[40:43]}
    for pattern, expected in matches.items():
        assert set(filled.call("--scan", "--pattern", pattern)) == set(expected), pattern


def test_latency_takes_samples(server: Server) -> None:
    (line,) = server.call("--latency")  # without a terminal, it samples for one second
    _minimum, _maximum, _mean, samples = line.split()
    assert int(samples) > 0
