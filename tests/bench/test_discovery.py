"""The benchmarks of service discovery and of clusters count only complete and correct work."""

import os
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import islice
from random import Random
from types import SimpleNamespace

import pytest

from bench.comparison import cluster, listing_loads, measuring
from bench.comparison.applications import register_instances
from bench.comparison.clients import KvgossipClient, KvgossipWatcher, ResponseError
from bench.comparison.etcd_client import EtcdClient, encode_call
from bench.comparison.generator import generate
from bench.comparison.listing_loads import DiscoveryLoad, ListingLoad
from bench.comparison.measuring import check_stored, measure
from bench.comparison.servers import ETCD, Deployment, is_installed, running
from bench.comparison.watchers import watching
from bench.comparison.workload import Listing, Load, Put, Renew
from bench.reporting.comparisons import CLUSTER_LOADS
from bench.reporting.report import render_page
from tests.api.server import memory_node, serving
from tests.bench.responses import GRPC_TRAILERS, OK, PUT, grpc_response, receive_bytewise

DISCOVERY = DiscoveryLoad("discovery", keys=6, reads=0.7, prefix_keys=3)
needs_etcd = pytest.mark.skipif(not is_installed(ETCD), reason="needs etcd")


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(measuring, "wait_until_idle", lambda *_, **__: None)  # it shares our process
    with serving(memory_node()) as server:
        yield Deployment("kvgossip", [f"127.0.0.1:{server.port}"], [os.getpid()], KvgossipClient, in_flight=8)


@pytest.fixture
def etcd():
    with running(ETCD, is_pinned=False) as server:
        yield server


def http_response(body):
    return OK + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)


def send(server, request):
    generate(server.addresses, server.connect, iter([request]), in_flight=1)


@pytest.mark.parametrize(
    ("connect", "respond"), [(KvgossipClient, http_response), (EtcdClient, grpc_response)]
)
@pytest.mark.parametrize("wrong", [b"[]", b"p/a=1", b"p/a=1 p/b=2 p/c=3", b"p/a=2 p/b=1", b"p/a=1 p/c=2"])
def test_a_listing_must_have_exactly_its_keys_and_values(connect, respond, wrong):
    listing = Listing(b"p/", [b"a", b"b"], [b"1", b"2"])
    receive_bytewise(connect, listing, respond(b"p/a=1 p/b=2"))
    with pytest.raises(ResponseError):
        receive_bytewise(connect, listing, respond(wrong))


def test_a_write_that_misses_its_majority_is_an_error():
    client = KvgossipClient("n:1", waits_for_majority=True)
    client.send(PUT)
    assert client.take_output().startswith(b"PUT /v1/kv/k?copies=majority&")
    with pytest.raises(ResponseError):
        client.receive(b"HTTP/1.1 202 Accepted\r\n\r\n")


def test_a_keep_alive_must_return_its_lease_with_the_full_ttl():
    renewed = grpc_response(b"\0\0\0\0\6\x10\7\x18\x80\xa3\5").removesuffix(GRPC_TRAILERS)
    receive_bytewise(EtcdClient, Renew(b"k", 7), renewed)
    for lease, response in ((8, renewed), (7, grpc_response(b"\0\0\0\0\2\x10\7"))):
        with pytest.raises(ResponseError):
            receive_bytewise(EtcdClient, Renew(b"k", lease), response)
    with pytest.raises(ConnectionResetError):
        receive_bytewise(EtcdClient, Renew(b"k", 7), GRPC_TRAILERS)


def test_keys_with_a_ttl_are_spread_over_many_leases():
    bodies = [encode_call(Put(b"%d" % number, b"value", has_ttl=True))[1] for number in range(100)]
    assert len({body.partition(b"value")[2] for body in bodies}) > 80


def test_a_rejected_watch_is_an_error():
    with pytest.raises(RuntimeError, match="503"):
        KvgossipWatcher("n:1", b"p/").receive(b"HTTP/1.1 503 Service Unavailable\r\n\r\n")


def test_service_discovery_has_the_documented_mix(monkeypatch):
    monkeypatch.setattr(listing_loads, "random", Random(1).random)
    counts = Counter(map(type, islice(DISCOVERY.requests(), 5_000)))
    assert counts == pytest.approx({Listing: 3_500, Renew: 1_450, Put: 50}, rel=0.05)


def test_a_changed_listing_follows_a_write_under_its_prefix():
    load = ListingLoad("list_changed", keys=6, reads=0.5, prefix_keys=3)
    requests = list(islice(load.requests(), 8))
    for put, listing in zip(requests[::2], requests[1::2], strict=True):
        assert put.key.startswith(listing.prefix)
    assert set(map(type, islice(replace(load, reads=1.0).requests(), 8))) == {Listing}


@pytest.mark.linux
@pytest.mark.parametrize("name", ["node", pytest.param("etcd", marks=[pytest.mark.slow, needs_etcd])])
def test_service_discovery_needs_its_instances_and_every_event(name, request):
    server = request.getfixturevalue(name)
    listing, (change, other, *_) = DISCOVERY.listings()[0], DISCOVERY.initial_writes()
    renewal = Renew(change.key, change.lease)
    for premature in (listing, renewal):
        with pytest.raises(ResponseError):
            send(server, premature)
    register_instances(server, DISCOVERY)
    send(server, renewal)
    assert measure(server, DISCOVERY, 0.01)["per_s"] > 0
    with watching(server, [listing.prefix] * 2) as watchers:
        send(server, change)
        watchers.wait_for([change])
        for unsent in (other, Put(other.key, change.value)):
            with pytest.raises(RuntimeError, match="missed the change"):
                watchers.wait_for([unsent], timeout_s=0)


@pytest.mark.linux
def test_a_write_is_read_back_from_every_node(node):
    send(node, PUT)
    with serving(memory_node()) as empty, pytest.raises(RuntimeError, match="lost a write"):
        check_stored(replace(node, addresses=[*node.addresses, f"127.0.0.1:{empty.port}"]), [PUT])


@pytest.mark.linux
def test_a_replication_backlog_lowers_the_rate(node, monkeypatch):
    times_s = [0]
    monkeypatch.setattr(measuring, "time", SimpleNamespace(monotonic=lambda: times_s[-1]))
    lagging = replace(node, wait_until_replicated=partial(times_s.append, 1_000))
    assert measure(lagging, Load("put", keys=5, reads=0.0), 0.0)["per_s"] < node.in_flight / 1_000


def test_nodes_that_stay_different_are_an_error(monkeypatch):
    monkeypatch.setattr(cluster, "REPLICATION_TIMEOUT_S", 0)
    cluster.wait_until_equal(str.lower, ["a", "A", "a"])
    with pytest.raises(RuntimeError, match="still differ"):
        cluster.wait_until_equal(str.lower, ["a", "a", "b"])


def test_the_cluster_table_has_rates_cpu_times_and_the_version_of_etcd():
    rates = {"put_per_s_kvgossip": 440, "put_per_s_etcd": 1_760, "put_to_etcd": 0.25}
    run = rates | {"put_cpu_us_kvgossip": 1_200, "put_cpu_us_etcd": 300}
    result = {"command": "", "parameters": {"versions": {"etcd": "3.5"}}, "runs": [run], "median": run}
    result["environment"] = {"mechanism": "rumors"}
    blocks = "<!-- bench cluster -->\n<!-- end -->"
    page = render_page(blocks, {"cluster": result})
    assert "| writes | 440 | **0.25** (0.25 to 0.25) | 1200.0 / 300.0 |" in page
    assert "etcd 3.5" in page


@pytest.mark.slow
@needs_etcd
def test_the_cluster_benchmark_measures_every_row_of_its_table():
    (run,) = cluster.compare(cluster.LISTED_KEYS, list(CLUSTER_LOADS), turns=1, seconds=0.01)
    assert all(run[f"{load}_to_etcd"] > 0 for load in CLUSTER_LOADS)


def test_all_ways_of_writing_share_their_turns_and_one_measurement_of_etcd(monkeypatch):
    order, rates = [], {"log": 300, "rumors": 200, "etcd": 400}

    def measure_fake(server, load, seconds):
        order.append(server)
        return {"per_s": rates[server], "cpu_us": 1}

    monkeypatch.setattr(cluster, "measure", measure_fake)
    runs = cluster.compare_writes({"put": "log", "gossip": "rumors"}, "etcd", keys=5, turns=2, seconds=1)
    assert order[3:] == ["log", "rumors", "etcd", "etcd", "rumors", "log"]  # after the warm-up
    assert [(run["put_to_etcd"], run["gossip_to_etcd"]) for run in runs] == [(0.75, 0.5)] * 2
