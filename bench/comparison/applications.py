"""Compares both ports of a node with Redis and etcd on the request mixes of applications.

They are sessions, a cache, a rate limiter and YCSB's A and B (``application_loads.py``), and service
discovery (``listing_loads.py``). The method is that of ``python -m bench peers``, except that every
connection carries one request at a time, also to etcd. ``--report`` also regenerates the docs' tables.
"""

import os
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from bench.comparison.application_loads import CacheLoad, RateLimitLoad, ZipfianLoad
from bench.comparison.clients import RedisClient
from bench.comparison.command import parse_options, save_runs
from bench.comparison.etcd_client import SHARED_LEASES, EtcdClient
from bench.comparison.generator import Connect, generate
from bench.comparison.listing_loads import DiscoveryLoad
from bench.comparison.measuring import fill_or_exit, in_turns, measurements, warm_caches
from bench.comparison.redis_type_clients import RedisCounterClient, RedisHashClient
from bench.comparison.servers import (
    ETCD,
    GENERATOR_CORE,
    REDIS,
    Deployment,
    choose_servers,
    running,
    start_kvgossip,
)
from bench.comparison.workload import GrantLease, Load
from bench.harness.environment import Figures
from bench.reporting.comparisons import WORKLOADS
from kvgossip.lab.local_cluster import LocalCluster, free_addresses

CONNECTIONS = (1, 8, 64)
KEYS_PER_USER = 10
"""Sessions and rate limits have a tenth as many keys as the other workloads."""
SERVICES_MAX = 50
INSTANCES_PER_SERVICE = 20
WARM_UP_SHARE = 0.2


def main(arguments: list[str]) -> None:
    options = parse_options(
        "workloads",
        arguments,
        runs=3,
        seconds=3.0,
        keys_min=KEYS_PER_USER,
        loads=list(WORKLOADS),
        connections=CONNECTIONS,
    )
    others = choose_servers(f"{REDIS},{ETCD}")
    os.sched_setaffinity(0, {GENERATOR_CORE})
    runs = compare(
        others,
        options.keys,
        turns=options.runs,
        seconds=options.seconds,
        connections=options.connections,
        loads=options.loads,
    )
    save_runs("workloads", options, runs, others, connections=options.connections)


def compare(
    others: Sequence[str],
    keys: int,
    *,
    turns: int,
    seconds: float,
    connections: Sequence[int] = CONNECTIONS,
    loads: Sequence[str] = tuple(WORKLOADS),
) -> list[Figures]:
    """Return the figures of each turn, with names such as ``cache_8_per_s_redis`` for 8 connections."""
    runs: list[Figures] = [{} for _ in range(turns)]
    with ExitStack() as cleanup:
        for load, servers in _prepare_loads(_start_servers(others, keys, cleanup), keys):
            if load.name not in loads:
                continue
            if isinstance(load, DiscoveryLoad):
                for server in servers:
                    register_instances(server, load)
            for count in connections:
                named = replace(load, name=f"{load.name}_{count}")
                by_server = measurements(
                    [replace(server, in_flight=count) for server in servers], named, h2load=False
                )
                measured = in_turns(
                    named, by_server, turns=turns, seconds=seconds, warm_up_share=WARM_UP_SHARE
                )
                runs = [run | turn for run, turn in zip(runs, measured, strict=True)]
    return runs


def register_instances(server: Deployment, load: DiscoveryLoad) -> None:
    if server.name == ETCD:
        generate(server.addresses, server.connect, map(GrantLease, load.leases))
    generate(server.addresses, server.connect, load.initial_writes())


def _start_servers(others: Sequence[str], keys: int, cleanup: ExitStack) -> list[Deployment]:
    """Start and fill the servers. The two ports of one node count as two servers."""
    (address,) = free_addresses(1)
    cluster = cleanup.enter_context(LocalCluster(1, flags=("--redis-listen", address)))
    http = start_kvgossip("kvgossip_http", cluster.nodes, None, is_pinned=True)
    resp = replace(http, name="kvgossip_resp", addresses=[address], connect=RedisClient)
    fill_or_exit(http, keys)
    servers = [http, resp]
    for port in servers:
        warm_caches(port, keys)
    for name in others:
        server = cleanup.enter_context(running(name, is_pinned=True))
        fill_or_exit(server, keys)
        if name == ETCD:
            generate(server.addresses, server.connect, map(GrantLease, SHARED_LEASES))
            server = replace(server, connect=partial(EtcdClient, streams=1))
        servers.append(server)
    return servers


def _prepare_loads(servers: list[Deployment], keys: int) -> list[tuple[Load, list[Deployment]]]:
    """Pair each load with the servers that run it. Sessions come last, because they give keys a TTL."""
    users = keys // KEYS_PER_USER
    instances = INSTANCES_PER_SERVICE * min(max(users // INSTANCES_PER_SERVICE, 1), SERVICES_MAX)
    resp_servers = [server for server in servers if server.connect is RedisClient]
    other_servers = [server for server in servers if server.connect is not RedisClient]
    hash_servers = _with_client(resp_servers, RedisHashClient)
    for server in hash_servers:
        fill_or_exit(server, users)
    return [
        (ZipfianLoad("ycsb_b", keys, reads=0.95), servers),
        (ZipfianLoad("ycsb_a", keys, reads=0.5), servers),
        (CacheLoad("cache", keys, reads=0.9), servers),
        (
            RateLimitLoad("rate_limit", users, reads=0.0),
            _with_client(resp_servers, RedisCounterClient) + other_servers,
        ),
        (DiscoveryLoad("discovery", instances, reads=0.7, prefix_keys=INSTANCES_PER_SERVICE), other_servers),
        (ZipfianLoad("sessions", users, reads=0.8, has_ttl=True), servers),
        (ZipfianLoad("hash_sessions", users, reads=0.8, has_ttl=True), hash_servers),
    ]


def _with_client(servers: list[Deployment], connect: Connect) -> list[Deployment]:
    return [replace(server, connect=connect, batch_keys=1) for server in servers]
