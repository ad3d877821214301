"""The application workloads have the documented mix, reject wrong responses, and fill their tables."""

from collections import Counter
from itertools import islice
from random import Random

import pytest

from bench.comparison import application_loads
from bench.comparison.application_loads import RateLimitLoad, zipfian
from bench.comparison.clients import KvgossipClient, RedisClient, ResponseError
from bench.comparison.etcd_client import EtcdClient
from bench.comparison.generator import generate
from bench.comparison.redis_type_clients import FIELDS, RedisCounterClient, RedisHashClient
from bench.comparison.workload import Get, Increment, Miss, Put
from bench.reporting.comparisons import render_workloads
from bench.reporting.soak_table import render_soak
from bench.storage.soak import soak
from tests.api.server import memory_node, serving
from tests.bench.responses import OK, grpc_response, receive_bytewise

VALUE = b"\r\n" * 50
PUT = Put(b"k", VALUE, has_ttl=True)
MISS = Miss(b"k", fill=PUT)
HASH = b"*10\r\n" + b"".join(b"$1\r\n%b\r\n$20\r\n%b\r\n" % (name, VALUE[:20]) for name in FIELDS)
ETCD_NO_KEY = grpc_response(b"\0\0\0\0\2\x0a\0")
ETCD_VERSION_299 = grpc_response(b"\0\0\0\0\7\x0a\0\x12\3\x20\xab\2")


@pytest.mark.parametrize(
    ("connect", "request_", "right", "wrong"),
    [
        (KvgossipClient, MISS, b"HTTP/1.1 404 Not Found\r\n\r\n", OK + b"\r\n"),
        (RedisClient, MISS, b"$-1\r\n", b"$1\r\nv\r\n"),
        (EtcdClient, MISS, ETCD_NO_KEY, ETCD_VERSION_299),
        (RedisHashClient, Get(b"k", VALUE), HASH, b"*0\r\n"),
        (RedisHashClient, Get(b"k", VALUE), HASH, HASH[:-3] + b"x\r\n"),
        (RedisHashClient, PUT, b":5\r\n:1\r\n", b":5\r\n:0\r\n"),
        (RedisCounterClient, Increment(b"k"), b":1\r\n:1\r\n", b":1\r\n-ERR\r\n"),
    ],
)
def test_only_the_right_response_is_accepted(connect, request_, right, wrong):
    receive_bytewise(connect, request_, right)
    with pytest.raises(ResponseError):
        receive_bytewise(connect, request_, wrong)


@pytest.mark.parametrize(
    ("connect", "response"),
    [
        (KvgossipClient, OK + b"Content-Length: 4\r\n\r\n300\n"),
        (RedisCounterClient, b":300\r\n:0\r\n"),
        (EtcdClient, ETCD_VERSION_299),
    ],
)
def test_an_increment_records_the_new_count(connect, response):
    increment = Increment(b"k")
    receive_bytewise(connect, increment, response)
    assert increment.count == 300


def test_a_lost_increment_is_an_error():
    load = RateLimitLoad("rate_limit", keys=1, reads=0.0)
    first, second = islice(load.requests(), 2)
    first.count, second.count = 2, 1
    load.check_responses()
    first.count = 1
    with pytest.raises(RuntimeError, match=r"returned \[1, 1\]"):
        load.check_responses()


def test_the_most_popular_key_is_drawn_about_ten_times_as_often_as_the_tenth(monkeypatch):
    monkeypatch.setattr(application_loads, "choices", Random(1).choices)
    counts = [count for _, count in Counter(islice(zipfian(100), 50_000)).most_common()]
    assert counts[0] / counts[9] == pytest.approx(10**0.99, rel=0.1)


@pytest.mark.linux
def test_a_miss_is_followed_by_its_fill():
    with serving(memory_node()) as server:
        requests = iter([MISS, Get(b"k", VALUE)])
        outcome = generate([f"127.0.0.1:{server.port}"], KvgossipClient, requests, in_flight=1)
    assert (outcome.count, outcome.last_writes) == (3, [PUT])


def test_a_workload_row_has_ratios_within_each_turn():
    rates = [(100, 200), (300, 100), (200, 800)]
    result = {
        "command": "python -m bench workloads",
        "parameters": {"connections": [8], "versions": {"redis": "7", "etcd": "3"}},
        "median": {"cache_8_per_s_kvgossip_resp": 200, "cache_8_p99_ms_kvgossip_resp": 1.5},
        "runs": [
            {"cache_8_per_s_kvgossip_resp": ours, "cache_8_per_s_redis": theirs} for ours, theirs in rates
        ],
    }
    assert "| cache | 8 | 200 | 1.5 | **0.50** (0.25 to 3.00) | – |" in render_workloads(result)


@pytest.mark.slow
@pytest.mark.linux
def test_the_soak_benchmark_samples_every_column_and_its_table_shows_the_peaks():
    sample = soak(seconds=1, keys_per_s=5)[1]
    assert sample["rows"] >= 5
    series = {name: [[0, 1], [30, 3], [600, 2], [630, 9]] for name in sample}
    result = {"command": "", "parameters": {"minutes": 60}, "environment": {"mechanism": "rumors"}}
    table = render_soak(result | {"series": series})
    assert "| 0 to 10 | 3.0 | 3 | 3.0 |" in table
