"""The comparison with other servers counts only requests that succeeded, and reports what it measured."""

import os
from collections.abc import Iterator
from functools import partial

import pytest

from bench.comparison.clients import Client, ConsulClient, KvgossipClient, RedisClient, ResponseError
from bench.comparison.etcd_client import EtcdClient, count_successful_calls, encode_call
from bench.comparison.generator import generate
from bench.comparison.h2load import read_summary
from bench.comparison.measuring import check_stored, fill, in_turns, measure
from bench.comparison.redis import compare, with_pipeline_ratios
from bench.comparison.servers import (
    CONSUL,
    ETCD,
    H2LOAD,
    REDIS,
    Deployment,
    choose_servers,
    is_installed,
    running,
)
from bench.comparison.session import record_headers
from bench.comparison.workload import Get, Load, Put, initial_value, initial_writes
from bench.harness.environment import Figures
from bench.harness.prefilled_store import VALUE_BYTES, name_of
from bench.reporting.comparisons import COMPARISONS, render_comparison
from kvgossip import Client as PythonClient
from tests.api.server import memory_node, serving
from tests.bench.responses import GET, GRPC_TRAILERS, OK, PUT, grpc_response, receive_bytewise

KEYS = 20
RESULT = {
    "command": "python -m bench peers",
    "median": {"get_per_s_kvgossip": 100_040.0, "get_cpu_us_kvgossip": 9.2, "get_per_s_redis": 70_000.0},
    "runs": [{"get_to_redis": ratio} for ratio in (1.0, 1.5, 0.75)],
    "parameters": {"versions": {"redis": "7"}},
}


@pytest.fixture(scope="module")
def node() -> Iterator[Deployment]:
    with serving(memory_node()) as server:
        addresses = [f"127.0.0.1:{server.port}"]
        assert generate(addresses, KvgossipClient, initial_writes(KEYS), in_flight=4).count == KEYS
        yield Deployment("kvgossip", addresses, [os.getpid()], KvgossipClient)


@pytest.mark.parametrize(
    ("connect", "request_", "response"),
    [
        (KvgossipClient, GET, OK + b"Content-Length: 5\r\n\r\nvalue"),
        (KvgossipClient, PUT, b"HTTP/1.1 204 No Content\r\nETag: x\r\n\r\n"),
        (ConsulClient, PUT, OK + b"Transfer-Encoding: chunked\r\n\r\n4\r\ntrue\r\n0\r\n\r\n"),
        (RedisClient, GET, b"$7\r\nvalue\r\n\r\n"),
        (RedisClient, PUT, b"+OK\r\n"),
        (EtcdClient, GET, grpc_response(b"..value..")),
    ],
)
def test_a_request_completes_with_the_last_byte_of_its_response(
    connect: type[Client], request_: Get | Put, response: bytes
) -> None:
    receive_bytewise(connect, request_, response)


@pytest.mark.parametrize(
    ("connect", "request_", "response"),
    [
        (KvgossipClient, GET, OK + b"Content-Length: 5\r\n\r\nother"),
        (KvgossipClient, PUT, b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"),
        (ConsulClient, GET, b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"),
        (RedisClient, GET, b"$-1\r\n"),
        (RedisClient, PUT, b"-READONLY\r\n"),
        (EtcdClient, GET, grpc_response(b"no such key")),
        (EtcdClient, PUT, GRPC_TRAILERS),
    ],
)
def test_a_failure_or_a_wrong_value_is_an_error(
    connect: type[Client], request_: Get | Put, response: bytes
) -> None:
    client = connect("n:1")
    client.send(request_)
    with pytest.raises(ResponseError):
        client.receive(response)


def test_a_pipeline_is_sent_at_once_and_completes_in_order_wherever_it_is_split() -> None:
    requests, replies = [GET, PUT, Get(b"j", b"a\r\nb")], b"$5\r\nvalue\r\n+OK\r\n$4\r\na\r\nb\r\n"
    for split in range(len(replies)):
        client = RedisClient("n:1", streams=3)
        for request in requests:
            client.send(request)
        assert client.take_output().count(b"*") == 3
        assert [*client.receive(replies[:split]), *client.receive(replies[split:])] == requests


def test_the_pipelined_rate_is_compared_with_our_unpipelined_one_and_with_pipelined_redis() -> None:
    rates = {
        "get_per_s_kvgossip": 2.0,
        "get_per_s_kvgossip_pipelined": 8.0,
        "get_per_s_redis_pipelined": 16.0,
    }
    ratios = {"get_pipelined_to_unpipelined": 4.0, "get_pipelined_to_redis": 0.5}
    assert with_pipeline_ratios("get", rates | {"get_to_redis_pipelined": 0.125}) == rates | ratios


def test_reads_of_etcd_are_serializable() -> None:
    assert encode_call(GET) == (b"/etcdserverpb.KV/Range", b"\0\0\0\0\5\x0a\1k\x38\1")


@pytest.mark.parametrize("connect", [KvgossipClient, ConsulClient])
def test_http_requests_have_the_headers_of_a_proxy_and_distinct_ids(connect) -> None:
    ids = set()
    for client in (connect("n:1"), connect("n:1")):
        for request in (GET, GET, PUT, PUT):
            client.send(request)
            _, *lines = client.take_output().partition(b"\r\n\r\n")[0].decode().split("\r\n")
            headers = dict(line.split(": ") for line in lines)
            assert {"Host", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP"} <= set(headers)
            ids.add(headers["X-Request-ID"])
    assert len(ids) == 8


def test_responses_to_h2load_must_be_large_enough_for_the_value() -> None:
    output = (
        "requests: 10 total, 74 started, 10 done, 10 succeeded, 0 failed, 0 errored, 0 timeout\n"
        "traffic: 2KB (2000) total, 90B (90) headers (space savings 90%), 300B (300) data\n"
    )
    assert read_summary(PUT, output) == 10
    for request, text in ((GET, output), (PUT, output.replace(" 0 failed", " 1 failed")), (PUT, "")):
        with pytest.raises(RuntimeError, match="empty responses"):
            read_summary(request, text)


def test_the_keys_and_values_are_those_of_a_filled_directory() -> None:
    assert list(initial_writes(2))[1] == Put(name_of(1).encode(), initial_value(1))
    assert len(initial_value(999_999)) == VALUE_BYTES


def test_a_read_of_a_key_that_was_never_written_ends_the_measurement(node: Deployment) -> None:
    with pytest.raises(ResponseError, match="404"):
        generate(node.addresses, node.connect, Load("get", 10**9, 1.0).requests(), in_flight=1)


def test_a_write_that_cannot_be_read_back_ends_the_measurement(node: Deployment) -> None:
    write = next(Load("put", KEYS, 0.0).requests())
    assert isinstance(write, Put)
    with pytest.raises(RuntimeError, match="lost a write"):
        check_stored(node, [write])
    outcome = generate(node.addresses, node.connect, iter([write]), in_flight=1)
    assert outcome.last_writes == [write]
    check_stored(node, outcome.last_writes)


def test_the_recorded_headers_have_the_token_and_a_session_that_covers_the_keys(node: Deployment) -> None:
    (address,) = node.addresses
    with pytest.raises(RuntimeError, match="does not cover"):
        record_headers(address, "secret", "")
    with PythonClient(f"http://{address}") as client:
        dict(client.items("k/"))
        headers = record_headers(address, "secret", client.session)
        expected = {f"Host: {address}", "Authorization: Bearer secret", f"Kv-Session: {client.session}"}
    assert expected <= set(headers.decode().split("\r\n"))
    reads = (Get(name_of(number).encode(), initial_value(number)[:50]) for number in range(KEYS))
    assert generate([address], partial(KvgossipClient, headers=headers), reads, in_flight=1).count == KEYS


def test_turns_alternate_and_a_ratio_is_taken_within_one_turn() -> None:
    order: list[str] = []

    def measure_fake(name: str, seconds: float) -> Figures:
        order.append(name)
        return {"per_s": len(order), "cpu_us": 1 / len(order)}

    named = {name: partial(measure_fake, name) for name in ("kvgossip", "redis")}
    runs = in_turns(Load("get", KEYS, 1.0), named, turns=2, seconds=1.0)
    assert order[2:] == ["kvgossip", "redis", "redis", "kvgossip"]  # after the warm-up
    assert [run["get_to_redis"] for run in runs] == [3 / 4, 6 / 5]
    assert runs[0]["get_cpu_to_redis"] == pytest.approx(4 / 3)


def test_a_table_has_paired_ratios_and_names_protocols_versions_and_command() -> None:
    assert render_comparison(COMPARISONS["peers"], RESULT).splitlines() == [
        "| kvgossip over HTTP, one node | requests/s | ratio to Redis 7 (RESP) | "
        "CPU µs per request: kvgossip / Redis |",
        "|---|--:|--:|--:|",
        "| cached GET | 100,000 | **1.00** (0.75 to 1.50) | 9.2 / – |",
        "| uncached GET | – | – | – / – |",
        "| durable PUT | – | – | – / – |",
        "",
        "`python -m bench peers`",
    ]


@pytest.mark.parametrize(
    ("ours", "theirs", "cells"),
    [
        (0.9, 0.9, "| ≥ 100,000 | – |"),
        (0.9, 0.2, "| ≥ 100,000 | ≥ **1.00**"),
        (0.2, 0.9, "| 100,000 | ≤ **1.00**"),
    ],
)
def test_a_rate_that_the_generator_limited_is_a_bound(ours: float, theirs: float, cells: str) -> None:
    shares = {"get_generator_share_kvgossip": ours, "get_generator_share_redis": theirs}
    assert cells in render_comparison(COMPARISONS["peers"], RESULT | {"median": RESULT["median"] | shares})


def test_an_unknown_server_is_rejected() -> None:
    with pytest.raises(SystemExit, match=r"'etcd_v2'.* kvgossip, redis, etcd, consul"):
        choose_servers("kvgossip,etcd_v2")


@pytest.mark.slow
@pytest.mark.parametrize("name", [REDIS, ETCD, CONSUL])
def test_a_real_server_is_filled_written_and_read(name: str) -> None:
    if not is_installed(name):
        pytest.skip(f"{name} is not installed")
    with running(name, is_pinned=False) as server:
        first_pids = list(server.pids)
        assert fill(server, KEYS)
        assert (server.pids != first_pids) is (name == ETCD)  # its reads would stay slow after batches
        assert measure(server, Load("mixed", KEYS, 0.5), 0.05)["per_s"] > 0
        with pytest.raises(ResponseError):
            generate(server.addresses, server.connect, iter([Get(b"absent", b"value")]), in_flight=1)


@pytest.mark.slow
@pytest.mark.skipif(not (is_installed(ETCD) and is_installed(H2LOAD)), reason="needs etcd and h2load")
def test_a_grpc_call_that_etcd_rejects_is_no_success() -> None:
    with running(ETCD, is_pinned=False) as etcd:
        assert measure(etcd, Load("put", KEYS, 0.0), 1.0, h2load=True)["per_s"] > 0
        with pytest.raises(RuntimeError, match="empty responses"):
            measure(etcd, Load("get", 10**9, 1.0), 0.1, h2load=True)
    with running(ETCD, is_pinned=False) as etcd:
        successes = count_successful_calls(etcd.addresses)
        with pytest.raises(ResponseError):
            generate(etcd.addresses, etcd.connect, iter([Put(b"", b"no key")]), in_flight=1)
        assert count_successful_calls(etcd.addresses) == successes > 0


@pytest.mark.slow
@pytest.mark.skipif(not is_installed(REDIS), reason="needs redis-server")
def test_the_redis_benchmark_measures_every_figure_of_its_table() -> None:
    (run,) = compare(KEYS, turns=1, seconds=0.01)
    assert all(run[f"{row.load}{row.variant}_to_redis"] > 0 for row in COMPARISONS["redis"].rows)
