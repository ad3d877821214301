"""Measures the cost of version history: PUTs with and without it, and history reads in a growing store.

The method is that of ``python -m bench peers``. One node records all keys, one has a policy for another
prefix, and one has none. ``--before DIR`` adds the kvgossip of another checkout. The nodes that record
nothing are compared first, while the recording one has no background work that could disturb them. The last
load writes few keys that have reached their limit of versions, so every PUT also pays for trimming.
"""

import argparse
import os
import time
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from statistics import median
from urllib.request import Request, urlopen

from bench.comparison import workload
from bench.comparison.generator import generate
from bench.comparison.measuring import fill, in_turns, measurements, wait_until_idle
from bench.comparison.servers import GENERATOR_CORE, Deployment, start_kvgossip
from bench.comparison.workload import Load, initial_writes
from bench.harness.environment import Figures, write_result
from bench.harness.prefilled_store import VALUE_BYTES, name_of
from kvgossip.lab.local_cluster import LocalCluster
from kvgossip.model.history.policy import VERSIONS_DEFAULT

HOT_KEYS = 500
READS = 9


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench history")
    parser.add_argument("--keys", type=int, default=10_000, help="that are written (default 10,000)")
    parser.add_argument("--more-keys", type=int, default=100_000, help="by which the store then grows")
    parser.add_argument("--runs", type=int, default=7, help="turns (default 7)")
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement (default 3)")
    parser.add_argument("--before", type=Path, metavar="DIR", help="a checkout to compare with")
    options = parser.parse_args(arguments)
    checkouts = {"before": options.before} if options.before else {}
    checkouts |= dict.fromkeys(("kvgossip", "other", "recorded"))
    runs: list[Figures] = [{} for _ in range(options.runs)]

    def compare(load: Load, nodes: Sequence[Deployment], name: str) -> None:
        """Add the figures of a load, and as ``NAME_to_plain`` the ratio of the last node's rate."""
        named = measurements(nodes, load, h2load=False)
        for run, turn in zip(
            runs, in_turns(load, named, turns=len(runs), seconds=options.seconds), strict=True
        ):
            run[f"{name}_to_plain"] = 1 / turn.pop(f"{load.name}_to_{nodes[-1].name}")
            run |= turn

    os.sched_setaffinity(0, {GENERATOR_CORE})
    with LocalCluster(len(checkouts), joined=False) as cluster:
        named = zip(checkouts.items(), cluster.nodes, strict=True)
        nodes = [start_kvgossip(name, [node], checkout, is_pinned=True) for (name, checkout), node in named]
        *_, plain, other, recorded = nodes
        _set_policy(other, "config/")
        for node in nodes[:-1]:
            fill(node, options.keys)
        compare(Load("put", options.keys, 0.0), nodes[:-1], "other")
        _set_policy(recorded, "")
        _write(recorded, Load("one", 1, 0.0).requests(), VERSIONS_DEFAULT)
        for run in runs:
            run["read_small_ms"] = _read_ms(recorded)
        fill(recorded, options.keys)
        compare(Load("recorded", options.keys, 0.0), [plain, recorded], "recorded")
        hot = Load("trimmed", HOT_KEYS, 0.0)
        _write(recorded, hot.requests(), HOT_KEYS * VERSIONS_DEFAULT)
        compare(hot, [plain, recorded], "trimmed")
        more = initial_writes(options.keys + options.more_keys, batch_keys=1)
        _write(recorded, islice(more, options.keys, None), options.more_keys)
        for run in runs:
            run["read_large_ms"] = _read_ms(recorded)
    parameters: dict[str, object] = {
        "keys": options.keys,
        "more_keys": options.more_keys,
        "value_bytes": VALUE_BYTES,
        "seconds": options.seconds,
    }
    write_result("history", parameters, runs)


def _set_policy(node: Deployment, prefix: str) -> None:
    _request(node, "PUT", f"kv?prefix={prefix}&keep=30d")


def _write(node: Deployment, writes: Iterator[workload.Request], count: int) -> None:
    generate(node.addresses, node.connect, islice(writes, count))
    wait_until_idle(node, window_s=0.3)


def _read_ms(node: Deployment) -> float:
    """The median time to read the history of a key that has its limit of versions."""
    times_ms = []
    for _ in range(READS):
        started_s = time.perf_counter()
        body = _request(node, "GET", f"kv/{name_of(0)}")
        times_ms.append((time.perf_counter() - started_s) * 1_000)
        assert body.count(b'"version"') == VERSIONS_DEFAULT
    return median(times_ms)


def _request(node: Deployment, method: str, target: str) -> bytes:
    request = Request(f"http://{node.addresses[0]}/v1/history/{target}", method=method)
    with urlopen(request, timeout=30) as response:
        content: bytes = response.read()
    return content
