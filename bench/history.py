"""What history costs: PUTs of keys with and without it, and reading one key's history in a growing store.

The method is that of ``python -m bench peers``. One node records all keys of the load, one has a policy for
another prefix, and one has none. ``--before DIR`` adds the kvgossip of another checkout. The recorded keys
have reached their limit of versions before the turns begin, so every PUT also pays for trimming.
"""

import argparse
import os
import time
from itertools import islice
from pathlib import Path
from statistics import median
from urllib.request import Request, urlopen

from bench.comparison.generator import generate
from bench.comparison.measuring import fill, in_turns, measurements, wait_until_idle
from bench.comparison.workload import Load, initial_writes
from bench.environment import Figures, write_result
from bench.filled import VALUE_BYTES, name_of
from bench.peer_servers import GENERATOR_CORE, Deployment, start_kvgossip
from kvgossip.cli.demo.local_cluster import LocalCluster
from kvgossip.model.history.policy import VERSIONS_DEFAULT

TARGETS_MIN = {"put_recorded_to_plain": 0.3, "put_other_prefix_to_plain": 0.97, "put_to_before": 0.97}
READS = 25


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench history")
    parser.add_argument("--keys", type=int, default=500, help="that are written (default 500)")
    parser.add_argument("--more-keys", type=int, default=100_000, help="by which the store then grows")
    parser.add_argument("--runs", type=int, default=15, help="turns (default 15)")
    parser.add_argument("--seconds", type=float, default=0.5, help="of each measurement (default 0.5)")
    parser.add_argument("--before", type=Path, metavar="DIR", help="a checkout to compare with")
    options = parser.parse_args(arguments)
    checkouts = {"before": options.before} if options.before else {}
    checkouts |= dict.fromkeys(("kvgossip", "other_prefix", "recorded"))
    os.sched_setaffinity(0, {GENERATOR_CORE})
    with LocalCluster(len(checkouts), joined=False) as cluster:
        named = zip(checkouts.items(), cluster.nodes, strict=True)
        nodes = [start_kvgossip(name, [node], checkout, is_pinned=True) for (name, checkout), node in named]
        *_, other, recorded = nodes
        _request(other, "PUT", "kv?prefix=config/&keep=30d")
        _request(recorded, "PUT", "kv?prefix=&keep=30d")
        for node in nodes:
            fill(node, options.keys)
        for _ in range(VERSIONS_DEFAULT):
            _request(recorded, "PUT", "", path=f"/v1/kv/{name_of(0)}")
        small_ms = [_read_ms(recorded) for _ in range(options.runs)]
        load = Load("put", options.keys, 0.0)
        generate(
            recorded.addresses, recorded.connect, islice(load.requests(), options.keys * VERSIONS_DEFAULT)
        )
        wait_until_idle(recorded, window_s=0.3)
        runs = in_turns(
            load, measurements(nodes, load, h2load=False), turns=options.runs, seconds=options.seconds
        )
        more = islice(initial_writes(options.keys + options.more_keys, batch_keys=1), options.keys, None)
        generate(recorded.addresses, recorded.connect, more)
        wait_until_idle(recorded, window_s=0.3)
        for run, read_ms in zip(runs, small_ms, strict=True):
            run |= _with_ratios(run) | {"read_small_ms": read_ms, "read_large_ms": _read_ms(recorded)}
    parameters: dict[str, object] = {
        "keys": options.keys,
        "more_keys": options.more_keys,
        "value_bytes": VALUE_BYTES,
        "seconds": options.seconds,
    }
    write_result("history", parameters, runs, {}, targets_min=TARGETS_MIN)


def _with_ratios(run: Figures) -> Figures:
    return {f"put_{name}_to_plain": 1 / run.pop(f"put_to_{name}") for name in ("recorded", "other_prefix")}


def _read_ms(node: Deployment) -> float:
    """The median time to read the history of a key that has its limit of versions."""
    times_ms = []
    for _ in range(READS):
        began_s = time.perf_counter()
        body = _request(node, "GET", f"kv/{name_of(0)}")
        times_ms.append((time.perf_counter() - began_s) * 1_000)
        assert body.count(b'"version"') == VERSIONS_DEFAULT
    return median(times_ms)


def _request(node: Deployment, method: str, target: str, *, path: str = "/v1/history/") -> bytes:
    body = b"v" * VALUE_BYTES if method == "PUT" and not target else None
    with urlopen(
        Request(f"http://{node.addresses[0]}{path}{target}", body, method=method), timeout=30
    ) as response:
        content: bytes = response.read()
    return content
