"""Compares a node's Redis port with Redis: cached GETs and durable SETs, with and without pipelining.

The method is that of ``python -m bench peers``, and here both servers receive the same bytes. Each turn
measures both servers with and without pipelining, so that every ratio is taken within one turn.
``--report`` also regenerates the tables of the docs.
"""

import os
from dataclasses import replace
from functools import partial

from bench.comparison.clients import RedisClient
from bench.comparison.command import parse_options, save_runs
from bench.comparison.generator import IN_FLIGHT
from bench.comparison.measuring import fill_or_exit, in_turns, measurements, warm_caches
from bench.comparison.servers import (
    GENERATOR_CORE,
    REDIS,
    Deployment,
    choose_servers,
    running,
    start_kvgossip,
)
from bench.comparison.workload import Load
from bench.harness.environment import Figures
from bench.harness.prefilled_store import VALUE_BYTES
from kvgossip.lab.local_cluster import LocalCluster, free_addresses

PIPELINE_DEPTH = 16


def main(arguments: list[str]) -> None:
    options = parse_options("redis", arguments, runs=7, seconds=3.0)
    if not choose_servers(REDIS):
        raise SystemExit("there is nothing to compare with")
    os.sched_setaffinity(0, {GENERATOR_CORE})
    runs = compare(options.keys, turns=options.runs, seconds=options.seconds)
    save_runs(
        "redis",
        options,
        runs,
        [REDIS],
        value_bytes=VALUE_BYTES,
        connections=IN_FLIGHT,
        pipeline_depth=PIPELINE_DEPTH,
    )


def compare(keys: int, *, turns: int, seconds: float) -> list[Figures]:
    """Return the figures of each turn."""
    (address,) = free_addresses(1)
    with (
        LocalCluster(1, flags=("--redis-listen", address)) as cluster,
        running(REDIS, is_pinned=True) as redis,
    ):
        node = start_kvgossip("kvgossip", cluster.nodes, None, is_pinned=True)
        node = replace(node, addresses=[address], connect=RedisClient, batch_keys=redis.batch_keys)
        for server in (node, redis):
            fill_or_exit(server, keys)
        warm_caches(node, keys)
        # Each server runs next to those that it is compared with.
        servers = [redis, node, _pipelined(node), _pipelined(redis)]
        runs: list[Figures] = [{} for _ in range(turns)]
        for load in (Load("get", keys, 1.0), Load("set", keys, 0.0)):
            measured = in_turns(load, measurements(servers, load, h2load=False), turns=turns, seconds=seconds)
            for run, turn in zip(runs, measured, strict=True):
                run |= with_pipeline_ratios(load.name, turn)
        return runs


def with_pipeline_ratios(load: str, turn: Figures) -> Figures:
    """Replace the ratios to pipelined servers with ratios of kvgossip's pipelined rate to the others."""
    kept = {key: figure for key, figure in turn.items() if not ("_to_" in key and key.endswith("_pipelined"))}
    per_s = turn[f"{load}_per_s_kvgossip_pipelined"]
    return kept | {
        f"{load}_pipelined_to_unpipelined": per_s / turn[f"{load}_per_s_kvgossip"],
        f"{load}_pipelined_to_redis": per_s / turn[f"{load}_per_s_redis_pipelined"],
    }


def _pipelined(server: Deployment) -> Deployment:
    """The same server with the same number of connections, each of which carries a pipeline."""
    return replace(
        server,
        name=f"{server.name}_pipelined",
        connect=partial(RedisClient, streams=PIPELINE_DEPTH),
        in_flight=IN_FLIGHT * PIPELINE_DEPTH,
    )
